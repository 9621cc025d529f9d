//! What test binaries of all crates share. It uses no other crate of the workspace, so that every
//! crate can use it in its tests.
//!
//! ```text
//! build(), binaries() ──> what `make` builds, brought up to date
//! network ──────────────> loopback addresses of a test binary's own
//! program, s3 ──────────> binaries that end with the test
//! processes ────────────> all processes of the machine
//! proxy, disk, lossy() ─> faults: of links, small disks and the power
//! random ───────────────> what a seed decides
//! wait_until() ─────────> conditions instead of pauses
//! ```

use std::{
    collections::BTreeMap,
    env,
    io::{self, Read, Write},
    net::{SocketAddr, TcpStream},
    path::{Path, PathBuf},
    process::{Command, ExitStatus},
    sync::Once,
    time::{Duration, Instant},
};

use anyhow::{Context, ensure};

pub mod disk;
pub mod network;
pub mod processes;
pub mod program;
pub mod proxy;
pub mod random;
pub mod s3;

pub use network::{Network, address, next_subnet};

/// The number of rounds, inputs or seeds of a loop: `gate` in `make test`, `full` in
/// `make test-all`, which sets `VP_TEST_FULL`.
pub fn rounds(gate: u64, full: u64) -> u64 {
    if is_full() { full } else { gate }
}

/// Whether `make test-all` runs.
pub fn is_full() -> bool {
    env::var_os("VP_TEST_FULL").is_some_and(|value| !value.is_empty())
}

/// The directory of this clone.
pub fn repository() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).unwrap_or(Path::new("."))
}

/// The directory `build/`. The first call brings it and `bin/` up to date, so that no test uses
/// stale binaries. `make test` has done that already, and says so by setting `VP_BIN`.
///
/// # Panics
/// `make fixtures` fails.
pub fn build() -> PathBuf {
    static MADE: Once = Once::new();
    MADE.call_once(|| {
        if env::var_os("VP_BIN").is_some() {
            return;
        }
        let mut make = Command::new("make");
        // Cargo sets these for a test. Build scripts that read them would run again.
        let of_test = ["CARGO_PKG_", "CARGO_MANIFEST_", "OUT_DIR", "LD_LIBRARY_PATH"];
        for (name, _) in env::vars_os() {
            if of_test.iter().any(|prefix| name.to_string_lossy().starts_with(prefix)) {
                make.env_remove(name);
            }
        }
        let status = make.arg("fixtures").current_dir(repository()).status();
        assert!(status.as_ref().is_ok_and(ExitStatus::success), "make fixtures: {status:?}");
    });
    repository().join("build")
}

/// The directory of Kafka, Spark and the other components.
pub fn components() -> PathBuf {
    let built = build().join("components");
    env::var_os("VP_COMPONENTS").map_or(built, PathBuf::from)
}

/// The directory of vp's binaries: `VP_BIN`, else `bin/`.
pub fn binaries() -> PathBuf {
    let built = build().with_file_name("bin");
    env::var_os("VP_BIN").map_or(built, PathBuf::from)
}

/// Builds a command that runs `binary` as on a kernel without Landlock, and without the opt-in.
pub fn deny_landlock(binary: impl AsRef<Path>) -> Command {
    let mut command = Command::new(repository().join("tests/helpers/without-landlock"));
    command.arg(binary.as_ref()).env_remove("VP_ALLOW_NO_LANDLOCK");
    command
}

/// The smallest model for captions.
pub const MODEL: &str = "openai/whisper-tiny";

/// The archives of the speech-to-text runtime and of [`MODEL`]. The first call on a machine needs
/// the network.
///
/// # Panics
/// They cannot be made.
pub fn prepare_captions() -> [PathBuf; 2] {
    pack_archives(&["captions", MODEL]).try_into().expect("there are two archives")
}

/// Fetches the packages of a function without requirements, as [`prepare_captions`] does its own.
pub fn prepare_numpy() {
    pack_archives(&["packages", env!("CARGO_MANIFEST_DIR")]);
}

fn pack_archives(arguments: &[&str]) -> Vec<PathBuf> {
    let mut python = Command::new("python3.14");
    python.arg(repository().join("pipeline/python/archives/pack.py")).args(arguments);
    let output = python.output().expect("Python is installed");
    assert!(output.status.success(), "pack.py: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).lines().map(PathBuf::from).collect()
}

/// Waits until `condition` returns a value.
///
/// # Panics
/// It returns none within `limit`.
pub async fn wait_until<T>(
    what: &str,
    limit: Duration,
    mut condition: impl AsyncFnMut() -> Option<T>,
) -> T {
    let begun = Instant::now();
    loop {
        if let Some(found) = condition().await {
            return found;
        }
        assert!(begun.elapsed() < limit, "not within {limit:?}: {what}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Builds `lossy.c` in `directory`, for `LD_PRELOAD`: a binary that is killed then loses what it
/// has written but not synced, as with its power.
///
/// # Errors
/// There is no C compiler.
pub fn lossy(directory: &Path) -> anyhow::Result<PathBuf> {
    let library = directory.join("lossy.so");
    let mut compiler = Command::new("cc");
    compiler
        .args(["-shared", "-fPIC", "-O1", "-Wall", "-Werror", "-o"])
        .arg(&library)
        .arg(concat!(env!("CARGO_MANIFEST_DIR"), "/lossy.c"))
        .args(["-ldl", "-lpthread"]);
    let built = compiler.output().context("cc")?;
    ensure!(built.status.success(), "cc: {}", String::from_utf8_lossy(&built.stderr));
    Ok(library)
}

/// The metrics that a daemon serves at `address`, by name and labels.
///
/// # Errors
/// It serves none.
pub fn scrape(address: SocketAddr) -> io::Result<BTreeMap<String, f64>> {
    let mut stream = TcpStream::connect(address)?;
    stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n")?;
    let mut text = String::new();
    stream.read_to_string(&mut text)?;
    let samples = text
        .lines()
        .filter_map(|line| line.rsplit_once(' '))
        .filter_map(|(name, value)| Some((name.to_owned(), value.parse().ok()?)));
    Ok(samples.collect())
}
