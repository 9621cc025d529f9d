//! Makes one file of an upload that consists of several recordings.

use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom};
use std::ops::Range;

use tokio::task::spawn_blocking;
use vp_media::container::{MAX_SECTIONS, Section};
use vp_media::encode::joining::{Joiner, Recording};
use vp_media::model::renditions::Renditions;
use vp_media::model::source::Source;
use vp_media::model::time::{describe_spans, format_position};
use vp_media::model::warning::{Warning, WarningCode};

use crate::failure::Failure;
use crate::ffprobe::read_changes;
use crate::probe::{self, Scan};
use crate::tools::Tools;

pub const JOINED: &str = "joined.ts";
const CONVERTED: &str = "converted.ts";

/// Writes [`JOINED`] from the sections of `file`, and probes it.
pub async fn join_sections(tools: &Tools, file: &str) -> Result<Scan, Failure> {
    let sections = read_changes(tools, file).await?.sections;
    let mut warnings = Vec::new();
    if sections.len() == MAX_SECTIONS {
        let message = format!("Only the first {MAX_SECTIONS} recordings in the file are joined.");
        warnings.push(Warning::new(WarningCode::LimitReached, message));
    }

    let mut recordings = Vec::new();
    let mut unreadable_before = Vec::new();
    let mut last_failure = None;
    for (number, section) in sections.into_iter().enumerate() {
        match extract_section(tools, file, section, format!("section-{number}")).await {
            Ok(recording) => recordings.push(recording),
            Err(failure @ Failure::Bad(_)) => {
                unreadable_before.push(recordings.len());
                last_failure = Some(failure);
            }
            Err(failure) => return Err(failure),
        }
    }
    if let Some(failure) = last_failure.filter(|_| recordings.is_empty()) {
        return Err(failure);
    }

    let mut joiner = Joiner::new(&recordings);
    let damaged_spans_s = loop {
        match write_joined(tools, &joiner, &recordings).await {
            Err(Failure::Bad(_)) if joiner.stop_copying() => {}
            result => break result?,
        }
    };
    for recording in &recordings {
        fs::remove_file(tools.scratch.path(&recording.file))?;
    }

    if !damaged_spans_s.is_empty() {
        let times = describe_spans(&damaged_spans_s);
        let message = format!("The file is damaged, so the result lacks some packets {times}.");
        warnings.push(Warning::new(WarningCode::Incomplete, message));
    }
    if let Some(&first) = unreadable_before.first() {
        let count = unreadable_before.len();
        let message = format!(
            "The result lacks {count} of the recordings in the file, which cannot be read. The \
             first belongs at {}.",
            format_position(joiner.start_s(first))
        );
        warnings.push(Warning::new(WarningCode::Incomplete, message));
    }

    let mut scan = probe::scan(tools, JOINED).await?;
    joiner.carry_over(&mut scan.source);
    scan.source.warnings.extend(warnings);
    Ok(scan)
}

/// Returns the intervals of the recordings in which a decoder has skipped packets.
async fn write_joined(
    tools: &Tools,
    joiner: &Joiner<'_>,
    recordings: &[Recording],
) -> Result<Vec<Range<f64>>, Failure> {
    let joined = File::create(tools.scratch.path(JOINED))?;
    let mut damaged_spans_s = Vec::new();
    for (index, recording) in recordings.iter().enumerate() {
        let span_s = joiner.start_s(index)..joiner.start_s(index + 1);
        // The limits must hold before anything is encoded.
        let so_far = Source { duration_s: span_s.end, ..recording.source.clone() };
        tools.limits.check(&so_far, &Renditions::default())?;

        let exit = tools.run_ffmpeg(joiner.convert(index, &tools.limits, CONVERTED)).await?;
        // A transport stream begins and ends in the middle of packets.
        if exit.decoding.has_skipped_packets() && recording.source.first_stream.is_none() {
            damaged_spans_s.push(span_s);
        }

        let mut converted = tools.scratch.open_file(CONVERTED)?;
        let mut joined = joined.try_clone()?;
        spawn_blocking(move || io::copy(&mut converted, &mut joined)).await??;
        fs::remove_file(tools.scratch.path(CONVERTED))?;
    }
    Ok(damaged_spans_s)
}

async fn extract_section(
    tools: &Tools,
    upload: &str,
    Section { ranges, ends_in_damage }: Section,
    name: String,
) -> Result<Recording, Failure> {
    let mut upload = tools.scratch.open_file(upload)?;
    let mut section = File::create(tools.scratch.path(&name))?;
    let copy = move || -> io::Result<()> {
        for range in ranges {
            upload.seek(SeekFrom::Start(range.start))?;
            io::copy(&mut (&upload).take(range.end - range.start), &mut section)?;
        }
        Ok(())
    };
    spawn_blocking(copy).await??;

    let Scan { source, header, .. } = probe::scan(tools, &name).await?;
    let video_index = source.video_track.as_ref().map(|track| track.stream.index);
    let video_codec = video_index.and_then(|index| header.find_codec(index)).unwrap_or_default();
    Ok(Recording { file: name, ends_in_damage, video_codec: video_codec.to_owned(), source })
}
