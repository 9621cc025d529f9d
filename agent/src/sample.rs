//! Measures the machine for the heartbeat, at most once in two seconds.

use std::path::Path;
use std::time::{Duration, Instant};

use nix::sys::statvfs::{FsFlags, statvfs};
use sysinfo::System;
use vp_proto::v1::{NodeMeasures, RootDisk, VolumeSpace};

use crate::layout::Layout;

const SAMPLE_INTERVAL: Duration = Duration::from_secs(2);
/// With less free space, a Spark worker takes no tasks (`roles/java/spark/DiskCheck.java`).
const MIN_FREE_BYTES: u64 = 512 << 20;

/// Keeps the previous sample, because the CPU load is computed from two.
pub struct Sampler {
    system: Option<System>,
    last: Option<(Instant, NodeMeasures)>,
}

impl Default for Sampler {
    /// If sysinfo does not support the kernel, CPU and memory are not measured.
    fn default() -> Self {
        Self { system: System::new().ok(), last: None }
    }
}

impl Sampler {
    /// Returns measures that are at most two seconds old.
    pub(crate) fn measures(&mut self, layout: &Layout) -> NodeMeasures {
        if let Some((at, measures)) = &self.last
            && at.elapsed() < SAMPLE_INTERVAL
        {
            return *measures;
        }
        let (disk_free_bytes, disk_total_bytes) = fullest_disk(layout);
        let mut measures = NodeMeasures {
            agent_rss_bytes: rss_bytes(),
            disk_free_bytes,
            disk_total_bytes,
            root_disk: check_root_disk(&layout.agent()).into(),
            ..NodeMeasures::default()
        };
        if let Some(system) = &mut self.system {
            system.refresh_cpu_usage();
            system.refresh_memory();
            measures.cpu_used_permille = (system.global_cpu_usage() * 10.0) as u32;
            measures.memory_used_bytes = system.used_memory();
            measures.memory_total_bytes = system.total_memory();
        }
        self.last = Some((Instant::now(), measures));
        measures
    }
}

fn rss_bytes() -> u64 {
    let statm = std::fs::read_to_string("/proc/self/statm").unwrap_or_default();
    let pages = statm.split(' ').nth(1).and_then(|pages| pages.parse::<u64>().ok()).unwrap_or(0);
    pages * page_bytes()
}

pub(crate) fn page_bytes() -> u64 {
    nix::unistd::sysconf(nix::unistd::SysconfVar::PAGE_SIZE).ok().flatten().unwrap_or(4096) as u64
}

/// Returns `None` if the volume is not mounted.
pub(crate) fn measure_volume(layout: &Layout, volume: &str) -> Option<VolumeSpace> {
    let (free_bytes, total_bytes) = disk_space(&layout.volume(volume))?;
    Some(VolumeSpace { free_bytes, total_bytes })
}

fn check_root_disk(path: &Path) -> RootDisk {
    let Ok(fs) = statvfs(path) else { return RootDisk::Unspecified };
    let lacks_space = fs.blocks_available() * fs.fragment_size() < MIN_FREE_BYTES;
    // Some file systems have no fixed number of inodes, and report none.
    let lacks_inodes = fs.files() > 0 && fs.files_available() == 0;
    let is_read_only = fs.flags().contains(FsFlags::ST_RDONLY);
    if lacks_space || lacks_inodes || is_read_only { RootDisk::Full } else { RootDisk::HasRoom }
}

/// Returns the free and total bytes of the disk with the least free space, or else zeros.
fn fullest_disk(layout: &Layout) -> (u64, u64) {
    let volumes = std::fs::read_dir(&layout.volumes).into_iter().flatten().flatten();
    let disks = volumes.map(|volume| volume.path()).chain([layout.root.clone()]);
    disks.filter_map(|disk| disk_space(&disk)).min().unwrap_or_default()
}

fn disk_space(path: &Path) -> Option<(u64, u64)> {
    let fs = statvfs(path).ok()?;
    Some((fs.blocks_available() * fs.fragment_size(), fs.blocks() * fs.fragment_size()))
}
