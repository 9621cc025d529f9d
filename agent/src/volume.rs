//! EBS volumes, which an instance sees as NVMe devices. In a local region volumes are directories.
//!
//! The unit `vp-volume@SLOT` mounts a volume before its role starts. The agent releases a slot only
//! after this unit has unmounted it, and the leader detaches it only after the release.

use std::fs::{self, File};
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use anyhow::{Context, Result, bail, ensure};
use nix::errno::Errno;
use nix::mount::{MsFlags, umount};

/// By these words in a slot's log, the agent knows that [`mount`] has failed for good.
pub const DAMAGED_FILE_SYSTEM: &str = "has data, but no intact ext4";

const BLOCK_DEVICES: &str = "/sys/block";
/// blkid(8) has found no signature. It says the same if it cannot read the device.
const NOT_IDENTIFIED: i32 = 2;

/// Finds the device of an attached volume.
pub fn device(volume: &str) -> Option<PathBuf> {
    find(Path::new(BLOCK_DEVICES), volume)
}

/// The serial number is the volume's id without its hyphen (Amazon EBS user guide, "Map Amazon EBS
/// volumes to NVMe device names").
fn find(devices: &Path, volume: &str) -> Option<PathBuf> {
    let wanted = volume.replace('-', "");
    let device = fs::read_dir(devices).ok()?.flatten().find(|entry| {
        let serial = fs::read_to_string(entry.path().join("device/serial"));
        serial.is_ok_and(|serial| serial.trim() == wanted)
    })?;
    Some(Path::new("/dev").join(device.file_name()))
}

/// Mounts the volume at `directory`, and formats it before if it is blank. Needs root.
///
/// # Errors
/// It is not attached, or has something else than an intact ext4. Its content is unchanged then.
pub fn mount(volume: &str, directory: &Path) -> Result<()> {
    let device = device(volume).with_context(|| format!("{volume} is not attached"))?;
    if is_blank(&device)? {
        let output = run("mkfs.ext4 -q -m 0 -b 4096", &device)?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }
    fs::create_dir_all(directory).with_context(|| directory.display().to_string())?;
    let flags = MsFlags::MS_NOATIME | MsFlags::MS_NODEV | MsFlags::MS_NOSUID;
    match nix::mount::mount(Some(&device), directory, Some("ext4"), flags, None::<&str>) {
        // ext4 returns these for a wrong superblock, inconsistent metadata and a wrong checksum.
        Err(error @ (Errno::EINVAL | Errno::EUCLEAN | Errno::EBADMSG)) => {
            bail!("{volume} {DAMAGED_FILE_SYSTEM} ({error}); see docs/operating/damaged-data.md")
        }
        mounted => mounted.with_context(|| format!("cannot mount {volume}")),
    }
}

/// Also removes the directory, because the agent takes a directory for an attached volume.
pub fn unmount(directory: &Path) -> Result<()> {
    match umount(directory) {
        // The last two mean that it is not mounted.
        Ok(()) | Err(Errno::EINVAL | Errno::ENOENT) => {}
        Err(error) => bail!("cannot unmount {}: {error}", directory.display()),
    }
    // If it stays, the next start fails for the missing device.
    let _ = fs::remove_dir(directory);
    Ok(())
}

/// Zeros prove nothing, because the unwritten blocks of an encrypted volume can read as random
/// bytes.
fn is_blank(device: &Path) -> Result<bool> {
    let read = File::open(device).and_then(|mut file| file.read_exact(&mut vec![0; 1 << 20]));
    read.with_context(|| format!("cannot read {}", device.display()))?;
    // An ext4 whose first superblock is damaged still has this copy.
    let backup = "dumpe2fs -h -o blocksize=4096 -o superblock=32768";
    Ok(run("blkid --probe", device)?.status.code() == Some(NOT_IDENTIFIED)
        && !run(backup, device)?.status.success())
}

fn run(command: &str, device: &Path) -> Result<Output> {
    let (program, options) = command.split_once(' ').unwrap_or((command, ""));
    let output = Command::new(program).args(options.split(' ')).arg(device).output();
    output.with_context(|| format!("cannot run {program}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_volume_is_found_by_its_whole_serial_number() {
        let devices = tempfile::tempdir().unwrap();
        for (name, serial) in [("nvme0n1", "vol0abc1    \n"), ("nvme1n1", "vol0abc     \n")] {
            let directory = devices.path().join(name).join("device");
            fs::create_dir_all(&directory).unwrap();
            fs::write(directory.join("serial"), serial).unwrap();
        }
        fs::create_dir(devices.path().join("loop0")).unwrap();
        assert_eq!(find(devices.path(), "vol-0abc"), Some("/dev/nvme1n1".into()));
        assert_eq!(find(devices.path(), "vol-0ab"), None);
    }
}
