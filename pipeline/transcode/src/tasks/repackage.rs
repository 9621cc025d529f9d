//! Lays out the outputs of a job that only adds subtitles to those of an earlier one.

use std::ops::Range;

use tokio::task::spawn_blocking;
use vp_jobs::input::Upload;
use vp_jobs::records::{Closed, JobResult, Output};
use vp_jobs::{JobId, keys};
use vp_media::container::mp4::FinishedMp4;
use vp_media::model::task::Extent;
use vp_media::model::warning::WarningCode;
use vp_media::package::assemble::Assembly;
use vp_media::package::file::File;
use vp_media::package::repackage::{FinishedHls, put_into_mp4};
use vp_media::package::subtitle_files::{FileTracks, Shown};

use super::attempt::Attempt;
use super::layout::Layout;
use crate::failure::Failure;
use crate::upload::{BlockingReader, UploadReader};

/// An MP4 of vp has three boxes.
const MAX_INDEX_REQUESTS: u32 = 16;

/// Returns the result of the earlier job.
pub async fn read_result(attempt: &Attempt<'_>, earlier: &JobId) -> Result<JobResult, Failure> {
    match attempt.store.read_json::<Closed>(&keys::closed(earlier)).await? {
        Some(closed) => Ok(closed.result),
        None => Err(Failure::bad_video("The video was deleted meanwhile. Try this job again.")),
    }
}

pub async fn lay_out(attempt: &Attempt<'_>, earlier: &JobResult) -> Result<Layout, Failure> {
    let tracks = attempt.read_file_tracks().await?;
    let edits = &attempt.plan.spec.recipe.edits;
    let has_mp4 = attempt.plan.outputs.iter().any(|planned| planned.kind == "transcode");
    let place = |duration_s| {
        let skipped_s = edits.start_s.unwrap_or(0.0);
        tracks.place(Some(Shown { skipped_s, duration_s, is_trimmed: edits.has_trim(), has_mp4 }))
    };

    let mut files = Vec::new();
    let mut placed = tracks.place(None);
    for planned in &attempt.plan.outputs {
        let name = &planned.name;
        let Some(output) = earlier.outputs.iter().find(|old| old.name == *name) else { continue };
        if planned.kind == "transcode" {
            let mp4 = read_mp4(attempt, earlier, output).await?;
            placed = place(mp4.duration_s());
            files.extend(rewrite_mp4(attempt, earlier, output, &mp4, &placed));
        } else if planned.kind == "hls" {
            let read =
                async |name: &str| attempt.store.require(&keys::output(&earlier.job, name)).await;
            let dash_manifest = read(&FinishedHls::name_dash_manifest(name)).await?;
            let hls = FinishedHls::parse(name, &read(name).await?, &dash_manifest)?;
            placed = place(hls.duration_s);
            files.extend(hls.put_subtitles(&placed));
        }
    }

    for output in &earlier.outputs {
        if files.iter().all(|file| file.name != output.name) {
            files.push(copy(earlier, output, Vec::new(), std::iter::once(0..output.bytes)));
        }
    }
    Ok(describe(earlier, files, placed))
}

async fn read_mp4(
    attempt: &Attempt<'_>,
    earlier: &JobResult,
    output: &Output,
) -> Result<FinishedMp4, Failure> {
    let object = Upload::from_result(keys::output(&earlier.job, &output.name), output.bytes);
    let reader = UploadReader::new(attempt.store, &object);
    let mut file = BlockingReader::new(reader, MAX_INDEX_REQUESTS);
    Ok(spawn_blocking(move || FinishedMp4::read(&mut file)).await??)
}

fn rewrite_mp4(
    attempt: &Attempt<'_>,
    earlier: &JobResult,
    output: &Output,
    mp4: &FinishedMp4,
    tracks: &FileTracks,
) -> Vec<File> {
    let (slice, mut files) = put_into_mp4(&output.name, mp4, tracks);
    files.retain(|file| attempt.plan.outputs.iter().all(|planned| planned.name != file.name));
    files.push(copy(earlier, output, slice.header, slice.ranges));
    files
}

/// Describes a file in which byte ranges of an earlier output follow a header.
fn copy(
    earlier: &JobResult,
    output: &Output,
    header: Vec<u8>,
    ranges: impl IntoIterator<Item = Range<u64>>,
) -> File {
    let whole = Extent::from_artifact(&keys::output(&earlier.job, &output.name), output.bytes);
    let ranges = ranges.into_iter().filter(|range| !range.is_empty());
    let extents = ranges.map(|bytes| Extent { bytes, ..whole.clone() }).collect();
    File { name: output.name.clone(), header, extents }
}

fn describe(earlier: &JobResult, files: Vec<File>, placed: FileTracks) -> Layout {
    let mut tracks = earlier.tracks.clone();
    placed.list_in(&mut tracks);
    // The files of the earlier job were read again, and some of them may be replaced.
    let mut warnings = earlier.warnings.clone();
    warnings.retain(|warning| warning.code != WarningCode::SubtitleFileLost);
    warnings.extend(placed.warnings);

    let frames = earlier.video.as_ref().map_or(0, |video| video.frames);
    let video_s = earlier.video.as_ref().map(|video| video.duration_s);
    let audio_s = earlier.audio.as_ref().map(|audio| audio.duration_s);
    Layout {
        assembly: Assembly { files, frames, warnings, tracks, ..Assembly::default() },
        duration_s: video_s.or(audio_s).unwrap_or_default(),
        has_audio: audio_s.is_some(),
        ..Layout::default()
    }
}
