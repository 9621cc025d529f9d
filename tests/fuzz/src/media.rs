//! The targets for `vp-media`, whose container readers run outside ffmpeg's sandbox.

use vp_media::MediaError;
use vp_media::container::matroska::Matroska;
use vp_media::container::{InMemory, find_changes, mp4};
use vp_media::live::Recording;
use vp_media::model::recipe::Recipe;
use vp_media::probe::ffprobe::{Header, Packets};
use vp_media::probe::index::Index;
use vp_media::probe::{ContainerIndex, describe};

use crate::Parser;

pub const TARGETS: &[(&str, Parser)] = &[
    ("changes", has_sections),
    ("ffprobe-report", |bytes| read_ffprobe_report(bytes).is_some()),
    ("live-recording", |bytes| Recording::parse(bytes).is_ok()),
    ("matroska", |bytes| read_matroska(bytes).unwrap_or(false)),
    ("mp4", read_mp4),
    ("mxf", |bytes| ContainerIndex::read(&mut InMemory(bytes), false).is_ok()),
    ("recipe", parse_recipe),
];

/// The input has a line with the header and one with the packets, as `probe` returns them.
fn read_ffprobe_report(bytes: &[u8]) -> Option<Index> {
    let (header, packets) = str::from_utf8(bytes).ok()?.split_once('\n')?;
    let header = Header::parse(header, "", false).ok()?;
    let packets: Packets = serde_json::from_str(packets).ok()?;

    let source = describe(&header, &packets).ok()?;
    Index::from_packets(&mut InMemory(&[0; 1000]), &header, packets, &source).ok()
}

fn has_sections(bytes: &[u8]) -> bool {
    find_changes(&mut InMemory(bytes)).is_ok_and(|changes| !changes.sections.is_empty())
}

fn read_mp4(bytes: &[u8]) -> bool {
    let mut file = InMemory(bytes);
    let find_incomplete_fragment = mp4::find_incomplete_fragment(&mut file);
    let index = ContainerIndex::read(&mut file, true);
    find_incomplete_fragment.is_ok() && index.is_ok()
}

fn read_matroska(bytes: &[u8]) -> Result<bool, MediaError> {
    let mut file = InMemory(bytes);
    let Some(matroska) = Matroska::read(&mut file)? else { return Ok(false) };
    let clusters = matroska.locate_clusters(&mut file);
    let index = ContainerIndex::read(&mut file, false);
    Ok(clusters.is_ok() && index.is_ok())
}

fn parse_recipe(bytes: &[u8]) -> bool {
    str::from_utf8(bytes).is_ok_and(|yaml| Recipe::parse("default", "default.yaml", yaml).is_ok())
}
