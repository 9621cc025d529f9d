//! An instance's control group, if this process may create one (root): equal CPU shares, a memory
//! limit by instance type, and a limit of processes. Supports cgroup v1 and v2. Without the
//! privilege an instance has no group.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use tracing::debug;
use vp_common::instance_type;

use super::launcher::Listed;

const BASE: &str = "/sys/fs/cgroup";
/// A machine gets exactly the memory of its type. An instance of processes gets this multiple,
/// because its default type is smaller than its roles would need on AWS.
const PROCESSES_MEMORY_FACTOR: u64 = 2;
const MAX_PROCESSES: u64 = 8192;
/// A region competes for the host's CPUs like this many processes. With the default weight all
/// instances together get as much as one compiler, and lose quorums. With much more, a busy region
/// starves its host.
const REGION_CPU_WEIGHT: u64 = 4;

/// The directories of one instance's group, one for each hierarchy; empty if it has no group.
#[derive(Debug, Clone)]
pub struct Cgroup {
    directories: Vec<PathBuf>,
}

fn unified() -> bool {
    Path::new(BASE).join("cgroup.controllers").exists()
}

/// All hierarchies. A machine needs them for its systemd and its containers.
fn all_hierarchies() -> Vec<PathBuf> {
    if unified() {
        return vec![PathBuf::from(BASE)];
    }
    let entries = std::fs::read_dir(BASE).into_iter().flatten().flatten();
    entries
        .filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()))
        .map(|entry| entry.path())
        .collect()
}

fn region_name(region: &str) -> String {
    format!("vp-{region}")
}

impl Cgroup {
    /// The directories of the instance's group, whether or not they exist.
    pub fn of(region: &str, instance: &str) -> Self {
        let directory = |base: PathBuf| base.join(region_name(region)).join(instance);
        Self { directories: all_hierarchies().into_iter().map(directory).collect() }
    }

    /// Creates the group with its limits, as far as the machine allows.
    pub fn create(region: &str, instance: &Listed) -> Self {
        if !nix::unistd::geteuid().is_root() {
            return Self { directories: Vec::new() };
        }
        let mut bases = vec![PathBuf::from(BASE)];
        if !unified() {
            bases = ["cpu", "memory", "pids"].map(|name| Path::new(BASE).join(name)).into();
        }
        let existing = bases.iter().filter(|base| base.is_dir());
        let directories = existing.map(|base| base.join(region_name(region)).join(&instance.id));
        Self { directories: directories.collect() }
            .make(&instance.instance_type, PROCESSES_MEMORY_FACTOR)
    }

    /// Creates a machine's group: a directory in every hierarchy.
    pub fn create_for_machine(region: &str, instance: &Listed) -> Self {
        let group = Self::of(region, &instance.id).make(&instance.instance_type, 1);
        let cpuset = Path::new(BASE).join("cpuset");
        if let Some(directory) =
            group.directories.iter().find(|directory| directory.starts_with(&cpuset))
        {
            // In cgroup v1 no process can join a new cpuset before it has CPUs and memory nodes.
            for file in ["cpuset.cpus", "cpuset.mems"] {
                let all = std::fs::read_to_string(cpuset.join(file)).unwrap_or_default();
                set(&cpuset.join(region_name(region)).join(file), all.trim());
                set(&directory.join(file), all.trim());
            }
            set(&directory.join("cgroup.clone_children"), "1");
        }
        group
    }

    /// Keeps the directories that can be created. Equal CPU shares are the kernel's default.
    fn make(mut self, instance_type: &str, memory_factor: u64) -> Self {
        let mut limits = vec![("pids.max", MAX_PROCESSES)];
        if let Some(size) = instance_type::size(instance_type) {
            let bytes = u64::from(size.memory_mib) * memory_factor * 1024 * 1024;
            limits.extend([("memory.limit_in_bytes", bytes), ("memory.max", bytes)]);
        }
        self.directories.retain(|directory| {
            if let Err(error) = std::fs::create_dir_all(directory) {
                debug!(directory = %directory.display(), %error, "no control group");
                return false;
            }
            if unified()
                && let Some(parent) = directory.parent()
            {
                for at in [Path::new(BASE), parent] {
                    set(&at.join("cgroup.subtree_control"), "+cpu +memory +pids");
                }
            }
            if let Some(region) = directory.parent() {
                set_region_weight(region);
            }
            for (file, limit) in limits.iter().filter(|(file, _)| directory.join(file).exists()) {
                set(&directory.join(file), &limit.to_string());
            }
            true
        });
        self
    }

    /// The files to which a process writes its pid to join the group.
    pub fn cgroup_procs_paths(&self) -> Vec<PathBuf> {
        self.directories.iter().map(|directory| directory.join("cgroup.procs")).collect()
    }

    /// Arguments of systemd-nspawn that mount the group as the root of the machine's control
    /// groups. With cgroup v2 a namespace does it.
    pub fn binds(&self) -> Vec<String> {
        if unified() {
            return Vec::new();
        }
        let binds = self.directories.iter().filter_map(|directory| {
            let hierarchy = directory.parent()?.parent()?;
            // In these two, systemd-nspawn moves PID 1 into a subgroup. journald fails unless that
            // is the machine's root.
            let is_managed = hierarchy.ends_with("systemd") || hierarchy.ends_with("unified");
            let root = if is_managed { directory.join("payload") } else { directory.clone() };
            std::fs::create_dir_all(&root).ok()?;
            Some(format!("--bind={}:{}", root.display(), hierarchy.display()))
        });
        std::iter::once(format!("--tmpfs={BASE}")).chain(binds).collect()
    }

    /// Every process in the group and in the groups below it.
    pub fn processes(&self) -> BTreeSet<i32> {
        let mut found = BTreeSet::new();
        let mut directories = self.directories.clone();
        while let Some(directory) = directories.pop() {
            let pids = std::fs::read_to_string(directory.join("cgroup.procs")).unwrap_or_default();
            found.extend(pids.lines().filter_map(|pid| pid.parse::<i32>().ok()));
            let entries = std::fs::read_dir(&directory).into_iter().flatten().flatten();
            directories.extend(entries.map(|entry| entry.path()).filter(|path| path.is_dir()));
        }
        found
    }

    /// Removes the group after its processes have ended; errors are ignored, since `remove_region`
    /// tries again.
    pub fn remove(&self) {
        for directory in &self.directories {
            remove_tree(directory);
        }
    }
}

fn set_region_weight(group: &Path) {
    // These are the files of cgroup v1 and v2, with their defaults.
    for (name, default) in [("cpu.shares", 1024), ("cpu.weight", 100)] {
        let file = group.join(name);
        if file.exists() {
            set(&file, &(default * REGION_CPU_WEIGHT).to_string());
        }
    }
}

/// Removes all groups of a region. Its processes must have ended.
pub fn remove_region(region: &str) {
    for base in all_hierarchies() {
        remove_tree(&base.join(region_name(region)));
    }
}

/// Processes may have created groups in their group. These must be removed first.
fn remove_tree(directory: &Path) {
    let Ok(entries) = std::fs::read_dir(directory) else { return };
    for entry in entries.flatten().filter(|entry| entry.path().is_dir()) {
        remove_tree(&entry.path());
    }
    if let Err(error) = std::fs::remove_dir(directory) {
        debug!(directory = %directory.display(), %error, "control group not removed");
    }
}

fn set(file: &Path, value: &str) {
    if let Err(error) = std::fs::write(file, value) {
        debug!(file = %file.display(), value, %error, "control group limit not set");
    }
}
