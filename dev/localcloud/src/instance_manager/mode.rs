//! Modes: how an instance is started, found again and killed. The instance manager decides when; a
//! mode does not use the control API.
//!
//! ```text
//! manager --boot, terminate--> Mode --> Processes: PID 1 in its own namespaces and cgroup
//!                              └─> Machines: systemd-nspawn, with their own root and address
//! ```

use std::path::Path;

use super::disk::Disk;
use super::launcher::Listed;

/// Implementation of instances.
///
/// A mode has no state in memory. The record on disk identifies the instance's PID 1, and SIGKILL
/// to PID 1 ends its whole PID namespace. So a restarted instance manager finds all instances, and
/// `region::down` can end them without it.
pub trait Mode {
    /// Address and port of the instance's metadata service, which starts before the instance.
    fn metadata(&self, instance: &Listed) -> String;

    /// Boots an instance for the first time. It runs no binary before its disk has the record, and
    /// none at all if another process wrote the record first.
    ///
    /// # Errors
    /// If the disk has the record, the instance stays dead. Otherwise it may be booted again.
    async fn boot(&self, disk: &Disk, instance: &Listed) -> anyhow::Result<()>;

    /// Gives an instance these volumes of the region in `state`, and takes all others from it.
    async fn set_volumes(&self, state: &Path, disk: &Disk, ids: &[String]) -> anyhow::Result<()> {
        disk.link_volumes(state, ids)
    }

    /// Applies a script for nft to the network of an instance, if it has one of its own.
    async fn set_firewall(&self, _: &Disk, _script: &str) -> anyhow::Result<()> {
        Ok(())
    }

    /// Kills a booted instance and cleans up. Returns only when no process of it is left; may be
    /// called again.
    ///
    /// # Errors
    /// Some of its processes may still run.
    async fn terminate(&self, disk: &Disk, instance: &Listed) -> anyhow::Result<()>;
}
