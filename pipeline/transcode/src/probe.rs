//! Finds the tracks and keyframes of a file: from its container's index, or from all its packets.

use std::fs::File;
use std::io::Write;

use tokio::task::spawn_blocking;
use vp_media::MediaError;
use vp_media::container::{ReadAt, mp4};
use vp_media::encode::ffprobe::{show_header, show_packets};
use vp_media::model::source::Source;
use vp_media::plan::job::Probe;
use vp_media::probe::ffprobe::{Header, Packets};
use vp_media::probe::index::Index;
use vp_media::probe::{ContainerIndex, describe, describe_truncation};

use crate::failure::Failure;
use crate::tools::Tools;
use crate::upload::{BlockingReader, UploadReader};

/// If a file has an index, ffprobe reads only a slice from its beginning, which has this name.
const BEGINNING: &str = "beginning";

/// What ffprobe finds when it reads all of a file.
pub struct Scan {
    pub source: Source,
    pub header: Header,
    pub packets: Packets,
}

/// Probes a file in the scratch directory by its index. Returns `None` if it has no usable one.
pub async fn read_local_index(tools: &Tools, name: &str) -> Result<Option<Probe>, Failure> {
    let probe = async {
        let mut file = tools.scratch.open_file(name)?;
        let index = ContainerIndex::read(&mut file, true)?;

        let mut beginning = File::create(tools.scratch.path(BEGINNING))?;
        beginning.write_all(&index.beginning.header)?;
        for range in &index.beginning.ranges {
            beginning.write_all(&file.read(range.clone())?)?;
        }
        probe_beginning(tools, index).await
    };
    ignore_bad_index(probe.await)
}

/// Probes an upload by its index, without downloading it. Returns `None` if it has no usable one.
pub async fn read_remote_index(
    tools: &Tools,
    reader: &UploadReader,
) -> Result<Option<Probe>, Failure> {
    let probe = async {
        let mut file = BlockingReader::new(reader.clone());
        let index = spawn_blocking(move || ContainerIndex::read(&mut file, false)).await??;

        reader.download(&index.beginning, &tools.scratch.path(BEGINNING)).await?;
        probe_beginning(tools, index).await
    };
    ignore_bad_index(probe.await)
}

/// A bad index is no verdict on the file, because ffprobe may still be able to read its packets.
fn ignore_bad_index(result: Result<Probe, Failure>) -> Result<Option<Probe>, Failure> {
    if let Err(Failure::Bad(reason)) = &result {
        tracing::debug!(%reason, "the index is not used");
        return Ok(None);
    }
    result.map(Some)
}

async fn probe_beginning(tools: &Tools, index: ContainerIndex) -> Result<Probe, Failure> {
    let header = read_header(tools, BEGINNING).await?;
    let mut packets = Packets::default();
    if index.needs_packets() {
        read_packets(tools, BEGINNING, &mut packets).await?;
    }

    let (source, index) = index.describe(header, packets)?;
    Ok(Probe { source, index: Ok(index) })
}

/// Probes a file in the scratch directory, and builds an index from its packets.
pub async fn index_packets(tools: &Tools, name: &str) -> Result<Probe, Failure> {
    let Scan { source, header, packets } = scan(tools, name).await?;
    let mut file = tools.scratch.open_file(name)?;
    let index = match Index::from_packets(&mut file, &header, packets, &source) {
        Ok(index) => Ok(index),
        Err(MediaError::Bad(reason)) => Err(reason.to_string()),
        Err(MediaError::Io(error)) => return Err(error.into()),
    };
    Ok(Probe { source, index })
}

/// Reads all packets of a file in the scratch directory. If an MP4 ends in an incomplete fragment,
/// that is cut off, because ffmpeg would not accept it.
pub async fn scan(tools: &Tools, name: &str) -> Result<Scan, Failure> {
    let incomplete_at = mp4::find_incomplete_fragment(&mut tools.scratch.open_file(name)?)?;
    if let Some(position) = incomplete_at {
        tools.scratch.truncate(name, position)?;
    }

    // Both run to their end, so that a bad file is always refused with the header's error.
    let mut packets = Packets::default();
    let (header, errors) =
        tokio::join!(read_header(tools, name), read_packets(tools, name, &mut packets));
    let header = header?;
    let errors = errors?;

    let mut source = describe(&header, &packets)?;
    let warning = describe_truncation(&header, &packets, &errors, incomplete_at.is_some());
    source.warnings.extend(warning);
    Ok(Scan { source, header, packets })
}

async fn read_header(tools: &Tools, name: &str) -> Result<Header, Failure> {
    let mut json = String::new();
    let arguments = show_header(name, &tools.limits);
    let exit = tools.run_ffprobe(arguments, |line| json.push_str(line)).await?;

    let is_mp4 = mp4::begins_as_mp4(&mut tools.scratch.open_file(name)?)?;
    Ok(Header::parse(&json, &exit.errors(), is_mp4)?)
}

/// Fills `packets`, and returns the errors that ffprobe has logged.
async fn read_packets(tools: &Tools, name: &str, packets: &mut Packets) -> Result<String, Failure> {
    let arguments = show_packets(name, &tools.limits);
    let exit = tools.run_ffprobe(arguments, |line| packets.add_line(line)).await?;
    Ok(exit.errors())
}
