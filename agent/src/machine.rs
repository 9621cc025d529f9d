//! Properties of this machine: size by instance type, host name, Java.

use std::env;
use std::path::PathBuf;

use vp_common::instance_type::{self, Size};

/// Returns the size of the instance type. If the type is unknown, the machine is measured.
pub fn size(instance_type: &str) -> Size {
    instance_type::size(instance_type).unwrap_or_else(|| Size {
        vcpus: std::thread::available_parallelism().map_or(1, |n| n.get() as u32),
        memory_mib: sysinfo::System::new().map_or(1024, |mut system| {
            system.refresh_memory();
            (system.total_memory() / (1024 * 1024)) as u32
        }),
    })
}

pub fn hostname() -> String {
    nix::unistd::gethostname()
        .ok()
        .and_then(|name| name.into_string().ok())
        .unwrap_or_else(|| "localhost".into())
}

/// Finds the JVM in `$JAVA_HOME`, or else on the path.
pub fn java() -> Option<PathBuf> {
    let home = env::var_os("JAVA_HOME").map(|home| PathBuf::from(home).join("bin"));
    let path = env::var_os("PATH").unwrap_or_default();
    home.into_iter()
        .chain(env::split_paths(&path))
        .map(|dir| dir.join("java"))
        .find(|java| java.is_file())
}
