//! Volumes as block devices, on the machines of a strict region. The agent finds, formats and
//! mounts them as it does on EC2.
//!
//! ```text
//! volumes/VOL                                the data: a sparse file, which a loop device serves
//! instances/ID/block/loop-VOL/device/serial  the machine sees this directory as /sys/block
//! /dev/loop-VOL in the machine               that loop device
//! ```

use std::fs::{self, File};
use std::io::ErrorKind;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use nix::sys::stat::{Mode, SFlag, mknod};
use tokio::process::Command;

use super::disk::Disk;
use crate::process;

/// Of every volume, whatever its size in EC2. Less than 2 GiB of free space would raise an alarm.
const BYTES: u64 = 4 << 30;
/// kubelet ignores the devices whose names begin so.
const PREFIX: &str = "loop-";

/// Adds and removes the devices of a machine. A machine that is not booted yet gets none.
///
/// # Errors
/// A volume that is to be removed is mounted. It stays then, and EC2 shows it as `detaching`.
pub async fn reconcile(state: &Path, disk: &Disk, attached: &[String]) -> anyhow::Result<()> {
    let init = disk.init()?.filter(process::alive);
    let nodes = init.map(|init| PathBuf::from(format!("/proc/{}/root/dev", init.pid)));
    let names = fs::read_dir(disk.block_devices()).into_iter().flatten().flatten();
    let present: Vec<String> = names
        .filter_map(|entry| Some(entry.file_name().to_str()?.strip_prefix(PREFIX)?.to_owned()))
        .collect();
    let device = |volume: &String| {
        let name = format!("{PREFIX}{volume}");
        Device {
            serial: volume.replace('-', ""),
            data: state.join("volumes").join(volume),
            description: disk.block_devices().join(&name),
            node: nodes.as_ref().map(|nodes| nodes.join(&name)),
        }
    };
    for volume in attached.iter().filter(|volume| !present.contains(volume)) {
        device(volume).add().await.with_context(|| format!("attaching {volume}"))?;
    }
    for volume in present.iter().filter(|volume| !attached.contains(volume)) {
        device(volume).remove().await.with_context(|| format!("detaching {volume}"))?;
    }
    Ok(())
}

/// Frees the loop devices of a region whose machines have ended.
pub async fn release_all(state: &Path) -> anyhow::Result<()> {
    let volumes = fs::read_dir(state.join("volumes")).into_iter().flatten().flatten();
    for data in volumes.map(|entry| entry.path()).filter(|path| path.is_file()) {
        if let Some(device) = loop_device(&data).await? {
            losetup("--detach", &device).await?;
        }
    }
    Ok(())
}

struct Device {
    serial: String,
    data: PathBuf,
    /// Its directory in the machine's `/sys/block`. Created last and removed last, so that an
    /// interrupted change is repeated.
    description: PathBuf,
    /// `None`: the machine does not run.
    node: Option<PathBuf>,
}

impl Device {
    async fn add(&self) -> anyhow::Result<()> {
        let Some(node) = &self.node else { return Ok(()) };
        File::options().create(true).append(true).open(&self.data)?.set_len(BYTES)?;
        let device = losetup("--find --show --nooverlap", &self.data).await?;
        let _ = fs::remove_file(node);
        mknod(node, SFlag::S_IFBLK, Mode::S_IRUSR | Mode::S_IWUSR, fs::metadata(device)?.rdev())?;
        let fresh = self.data.with_extension("new");
        fs::create_dir_all(fresh.join("device"))?;
        fs::write(fresh.join("device/serial"), &self.serial)?;
        Ok(fs::rename(fresh, &self.description)?)
    }

    async fn remove(&self) -> anyhow::Result<()> {
        if let Some(device) = loop_device(&self.data).await? {
            // open(2): this fails while the device is mounted, and prevents a mount.
            let held = File::options().read(true).custom_flags(nix::libc::O_EXCL).open(&device);
            let is_busy = held.as_ref().is_err_and(|error| error.kind() == ErrorKind::ResourceBusy);
            ensure!(!is_busy, "it is still mounted");
            if let Some(node) = &self.node {
                let _ = fs::remove_file(node);
            }
            losetup("--detach", &device).await?;
        }
        Ok(fs::remove_dir_all(&self.description)?)
    }
}

async fn loop_device(data: &Path) -> anyhow::Result<Option<PathBuf>> {
    let found = losetup("--noheadings --output NAME --list --associated", data).await?;
    Ok((!found.is_empty()).then(|| found.into()))
}

async fn losetup(options: &str, path: &Path) -> anyhow::Result<String> {
    crate::output_of(Command::new("losetup").args(options.split(' ')).arg(path)).await
}
