//! What ffprobe and ffmpeg have reported about the files in `inputs/`.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;
use vp_media::container::ReadAt;
use vp_media::encode::command::Commands;
use vp_media::encode::ffprobe::{show_header, show_packets};
use vp_media::model::limits::Limits;
use vp_media::model::source::Source;
use vp_media::package::collect::{Collector, Directory};
use vp_media::package::report::Report;
use vp_media::probe;
use vp_media::probe::ContainerIndex;
use vp_media::probe::ffprobe::{Header, Packets};
use vp_media::probe::index::Index;

/// Describes an input as ingest does: from its own index if it has one, or else from its packets.
pub fn probe(input: &str) -> (Source, Index) {
    let limits = Limits::default();
    let json = replay(&format!("{input}.header.txt"), || {
        Workspace::new(input).run("ffprobe", &show_header(input, &limits))
    });
    let header = Header::parse(&json, "", false).unwrap();

    let mut file = File::open(locate(input)).unwrap();
    if let Ok(container_index) = ContainerIndex::read(&mut file, true) {
        return container_index.describe(header, Packets::default()).unwrap();
    }

    let listing = replay(&format!("{input}.packets.txt"), || {
        Workspace::new(input).run("ffprobe", &show_packets(input, &limits))
    });
    let mut packets = Packets::default();
    for line in listing.lines() {
        packets.add_line(line);
    }

    let source = probe::describe(&header, &packets).unwrap();
    let index = Index::from_packets(&mut file, &header, packets, &source).unwrap();
    (source, index)
}

/// Returns the report of the task that transcodes `input` without chunks.
pub fn transcode(input: &str, recipe_name: &str, commands: &Commands) -> Report {
    let json = replay(&format!("{input}.{recipe_name}.report.txt"), || {
        let workspace = Workspace::new(input);
        workspace.run("ffmpeg", &commands.encode_unchunked(input, &[]));

        let collector =
            Collector::new(commands.source, commands.renditions, &workspace, "unchunked");
        let (report, _artifacts) = collector.collect_unchunked().unwrap();
        serde_json::to_string(&Report { source: None, ..report }).unwrap()
    });
    serde_json::from_str(&json).expect("the format of reports has changed: run with VP_RECORD=1")
}

/// Reads a recording. With `VP_RECORD` set, `record` replaces it first.
fn replay(name: &str, record: impl FnOnce() -> String) -> String {
    let path = locate(name);
    if std::env::var_os("VP_RECORD").is_none() {
        return fs::read_to_string(path).expect("a recording is missing: run with VP_RECORD=1");
    }

    let recording = record();
    fs::write(path, &recording).unwrap();
    recording
}

fn locate(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/snapshots/inputs").join(name)
}

/// A temporary working directory with a copy of one input.
struct Workspace(TempDir);

impl Workspace {
    fn new(input: &str) -> Self {
        let directory = TempDir::new().unwrap();
        fs::copy(locate(input), directory.path().join(input)).unwrap();
        Self(directory)
    }

    /// Runs ffmpeg or ffprobe, and returns its standard output.
    fn run(&self, binary: &str, arguments: &[String]) -> String {
        let output = Command::new(binary).args(arguments).current_dir(&self.0).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    }
}

impl Directory for Workspace {
    fn open(&self, name: &str) -> io::Result<Option<Box<dyn ReadAt>>> {
        match File::open(self.0.path().join(name)) {
            Ok(file) => Ok(Some(Box::new(file))),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }
}
