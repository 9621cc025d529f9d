//! The user of a role on a machine. `ami/install` defines one for each role.
//!
//! ```text
//! data, tmp, log   belong to the role
//! config           belongs to the agent, which renews keys in it; the role reads it
//! run              belongs to the agent; the role adds files, but cannot use the watchdog's socket
//! ```

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, lchown};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};
use nix::unistd::User;
use vp_common::{checks, files::change_owner};

use crate::durable::FileError;
use crate::layout::Layout;
use crate::supervisor::Unit;

/// Gives the slot's directories to the role's user, and lets `command` run as that user.
pub fn apply(layout: &Layout, unit: &Unit, command: &mut Command) -> Result<()> {
    let slot = &unit.slot;
    let name = format!("vp-{}", unit.slot.role());
    let user = User::from_name(&name)?.with_context(|| format!("the image has no user {name}"))?;
    let uid = user.uid.as_raw();
    let gid = user.gid.as_raw();
    let restrict = |directory: &Path, mode, owned: io::Result<()>| {
        owned
            .and_then(|()| fs::set_permissions(directory, Permissions::from_mode(mode)))
            .map_err(FileError::of("change the owner of", directory))
    };
    for directory in [&unit.data_dir, &layout.temp_dir(slot), &layout.log_dir(slot)] {
        // The user may have had another id on the machine from which a volume comes.
        let is_owner = directory.metadata().is_ok_and(|metadata| metadata.uid() == uid);
        restrict(
            directory,
            0o700,
            if is_owner { Ok(()) } else { change_owner(directory, uid, gid) },
        )?;
    }
    for (directory, mode) in [(&layout.config_dir(slot), 0o750), (&unit.run_dir, 0o1770)] {
        restrict(directory, mode, lchown(directory, None, Some(gid)))?;
    }
    if let Some(volume) = &unit.volume {
        // A full volume must not keep the role from starting, and goes unchecked meanwhile.
        let _ = create_check_file(layout, volume);
    }
    command.uid(uid).gid(gid);
    Ok(())
}

/// The agent may write nothing else on a volume.
fn create_check_file(layout: &Layout, volume: &str) -> io::Result<()> {
    let agent_uid = layout.agent().metadata()?.uid();
    let path = layout.volume(volume).join(checks::FILE_NAME);
    fs::File::options().append(true).create(true).open(&path)?;
    lchown(path, Some(agent_uid), None)
}
