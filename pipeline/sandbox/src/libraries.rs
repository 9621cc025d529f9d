//! Finds the shared libraries of a binary that does not belong to the system, such as that of a
//! conda prefix or a home directory.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{Mutex, PoisonError};
use std::{env, fs};

use vp_common::process::find_binary;

/// Every confined process may read these.
pub const SYSTEM_DIRECTORIES: [&str; 3] = ["/usr", "/lib", "/lib64"];
pub const SEARCH_PATH_VARIABLE: &str = "LD_LIBRARY_PATH";

/// What a binary loads.
#[derive(Clone, Default)]
pub struct Libraries {
    /// The libraries outside the system's directories.
    pub files: Vec<PathBuf>,
    /// The directories in which the linker has found them.
    pub directories: Vec<PathBuf>,
    /// The part of the caller's [`SEARCH_PATH_VARIABLE`] that the binary needs.
    pub search_path: Vec<PathBuf>,
}

impl Libraries {
    /// Asks the dynamic linker, but only once for each binary, because that takes tens of
    /// milliseconds for ffmpeg. A static binary and a script have no libraries.
    pub fn find(binary: &Path) -> Self {
        static KNOWN: Mutex<BTreeMap<PathBuf, Libraries>> = Mutex::new(BTreeMap::new());

        if binary.starts_with("/usr/bin") {
            return Self::default();
        }
        let mut known = KNOWN.lock().unwrap_or_else(PoisonError::into_inner);
        known.entry(binary.to_owned()).or_insert_with(|| Self::trace(binary)).clone()
    }

    fn trace(binary: &Path) -> Self {
        let mut files = list_linked(binary);
        let mut directories = Vec::new();
        for directory in files.iter().filter_map(|file| file.parent()?.canonicalize().ok()) {
            if !directories.contains(&directory) {
                directories.push(directory);
            }
        }

        let variable = env::var_os(SEARCH_PATH_VARIABLE).unwrap_or_default();
        // For the linker, an empty entry is the working directory.
        let entries = env::split_paths(&variable).map(|entry| Path::new(".").join(entry));
        let search_path = entries
            .filter_map(|entry| entry.canonicalize().ok())
            .filter(|entry| directories.contains(entry))
            .collect();

        files.retain(|file| !is_of_system(file));
        directories.retain(|directory| !is_of_system(directory));
        // A library may load its neighbours by itself, as conda's SDL 2 loads SDL 3. Their
        // directory stays closed, because it could be the user's home.
        files.extend(directories.iter().flat_map(|directory| list_libraries_in(directory)));
        Self { files, directories, search_path }
    }
}

/// Returns nothing if `ldd` fails. Should the binary need libraries, its own error then names one.
fn list_linked(binary: &Path) -> Vec<PathBuf> {
    let mut ldd = Command::new(find_binary("ldd").unwrap_or_else(|| "/usr/bin/ldd".into()));
    ldd.arg(binary).stdin(Stdio::null()).env_clear();
    ldd.envs(env::var_os(SEARCH_PATH_VARIABLE).map(|value| (SEARCH_PATH_VARIABLE, value)));
    let Ok(output) = ldd.output() else { return Vec::new() };

    // A line is `NAME => PATH (ADDRESS)`. If the binary has its own linker, the name is its path.
    let mut paths = Vec::new();
    for line in String::from_utf8_lossy(&output.stdout).lines() {
        let Some((library, _)) = line.trim_start().rsplit_once(" (0x") else { continue };
        paths.extend(library.split(" => ").filter(|part| part.contains('/')).map(PathBuf::from));
    }
    paths
}

fn list_libraries_in(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let libraries = entries.filter(|entry| is_library_name(&entry.file_name()));
    libraries.map(|entry| entry.path()).filter(|path| path.is_file()).collect()
}

/// Accepts `libx.so` and `libx.so.1.2`.
fn is_library_name(name: &OsStr) -> bool {
    let is_of_version = |letter: char| letter == '.' || letter.is_ascii_digit();
    name.to_string_lossy().trim_end_matches(is_of_version).ends_with(".so")
}

fn is_of_system(path: &Path) -> bool {
    let Ok(path) = path.canonicalize() else { return false };
    SYSTEM_DIRECTORIES.iter().any(|directory| path.starts_with(directory))
}
