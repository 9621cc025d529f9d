//! Encodes a segment of a broadcast: its disposable renditions, and the result of any transform.

use vp_jobs::segment::Segment;
use vp_jobs::tasks::{Outcome, Request};
use vp_jobs::{JobId, keys};
use vp_media::encode::files::INPUT;
use vp_media::encode::live::LiveCommands;
use vp_media::encode::passes::Pass;
use vp_media::live;
use vp_media::model::function::EntryPoint;
use vp_media::model::live_chunk::LiveChunk;
use vp_media::model::losses::Loss;
use vp_media::package::live::{LIVE_PREFIX, PackedTrack};
use vp_media::package::report::Report;

use super::attempt::Attempt;
use super::function::{self, FunctionFailure};
use super::live_input::LiveInput;
use crate::failure::Failure;
use crate::segments::{NewSegment, Segments};

#[derive(Default)]
struct Encoded {
    /// These follow the indexes of the renditions.
    videos: Vec<PackedTrack>,
    /// It lists only what is lost.
    report: Report,
    /// Why some or all frames are black.
    function_failure: Option<FunctionFailure>,
}

/// Video that cannot be decoded must not fail the broadcast, so black frames take its place.
pub async fn encode_segment(
    attempt: &Attempt<'_>,
    request: &Request,
    number: u64,
) -> Result<Outcome, Failure> {
    let mut input = LiveInput::new(attempt);
    // Nothing can be made of a segment that has expired, and the archive reports its gap.
    let Some((stored, object)) = input.fetch(number).await? else { return Ok(Outcome::default()) };
    let chunk = &stored.record.chunk;
    let renditions = attempt.plan_live_renditions()?;
    let indexes = live::list_encoded(&renditions, request.first_rendition);

    let mut encoded = Encoded::default();
    if chunk.sent.count > 0 {
        let has_video = !request.is_given_up && input.write_video(chunk, INPUT).await?;
        let around = input.fetch_surroundings(&renditions, chunk, EntryPoint::Transform).await?;
        let source = attempt.source()?;
        let job = attempt.commands(source, &renditions);
        let commands = LiveCommands { job, track: live::video_track(source)?, around: &around };
        encoded = Box::pin(encode_or_blacken(attempt, &commands, &indexes, has_video)).await?;
    }

    let Encoded { mut videos, mut report, function_failure } = encoded;
    if indexes.contains(&0) {
        let keeps_captions = renditions.transform().is_none();
        report.has_lost_closed_captions = stored.record.has_closed_captions && !keeps_captions;
        if let Some(FunctionFailure { reason, .. }) = &function_failure {
            // Viewers can read a segment's report, and an exception can quote the original.
            report.function_failure = Some("The transform has failed.".to_owned());
            let key = name_failure_key(attempt.job, number);
            attempt.store.put_if_absent(&key, serde_json::to_vec(reason)?.into()).await?;
        }
        let segment = NewSegment {
            record: describe_encoded(&stored.record, keeps_captions),
            report,
            video: (!videos.is_empty()).then(|| videos.remove(0)),
            audio: stored.extract_audio(&object),
        };
        // A function need not be deterministic, so the first attempt counts.
        attempt.ensure_open().await?;
        Segments::archived(&**attempt.store, attempt.job).add(&segment).await?;
    }
    store_disposable(attempt, number, videos).await?;
    Ok(function_failure.map(FunctionFailure::into_outcome).unwrap_or_default())
}

/// This report has the reason why the transform has failed on a segment.
pub fn name_failure_key(job: &JobId, number: u64) -> String {
    keys::report(job, &format!("transform-failure-{number}"))
}

/// Describes the segment that takes the place of an original in the archive.
fn describe_encoded(original: &Segment, keeps_captions: bool) -> Segment {
    let chunk = LiveChunk {
        is_dependent: false,
        first_input: original.number,
        has_parameter_sets: false,
        ..original.chunk.clone()
    };
    let has_closed_captions = original.has_closed_captions && keeps_captions;
    Segment { chunk, has_closed_captions, is_playable: true, task: None, ..original.clone() }
}

async fn store_disposable(
    attempt: &Attempt<'_>,
    number: u64,
    videos: Vec<PackedTrack>,
) -> Result<(), Failure> {
    for PackedTrack { encoded, init_segment, media_segment } in videos {
        // A broadcast can outlast this file, because intermediate files expire.
        let key = keys::artifact(attempt.job, &encoded.rendition.initialization_artifact());
        if attempt.store.get(&key).await?.is_none() {
            attempt.store.write(&key, init_segment).await?;
        }
        let name = encoded.rendition.segment_artifact(LIVE_PREFIX, number);
        attempt.store.write(&keys::artifact(attempt.job, &name), media_segment).await?;
    }
    attempt.ensure_open().await
}

async fn encode_or_blacken(
    attempt: &Attempt<'_>,
    commands: &LiveCommands<'_>,
    indexes: &[usize],
    has_video: bool,
) -> Result<Encoded, Failure> {
    let chunk = commands.around.chunk;
    let mut function_failure = None;
    if has_video {
        match encode(attempt, commands, commands.create_video_pass(indexes), indexes).await {
            Ok(mut encoded) => {
                let frames = encoded.videos.first().map_or(0, PackedTrack::count_samples);
                let undecoded = chunk.sent.count.saturating_sub(frames);
                encoded.report.losses.add(Loss::UndecodedFrames, undecoded);
                return Ok(encoded);
            }
            Err(Failure::Function { reason, traceback }) => {
                function_failure = Some(FunctionFailure { reason, traceback });
            }
            Err(Failure::Bad(_) | Failure::Crashed(_)) if attempt.try_degrade() => {}
            Err(failure) => return Err(failure),
        }
    }

    let mut black = encode(attempt, commands, commands.create_black_pass(indexes), indexes).await?;
    black.report.losses.add(Loss::EmptySegments, function_failure.is_none().into());
    Ok(Encoded { function_failure, ..black })
}

async fn encode(
    attempt: &Attempt<'_>,
    commands: &LiveCommands<'_>,
    pass: Pass,
    indexes: &[usize],
) -> Result<Encoded, Failure> {
    let (exit, function_failure) = function::run_checked(attempt, pass).await?;
    let mut report = Report::default();
    report.losses.add(Loss::DamagedSegments, exit.decoding.has_skipped_packets().into());

    let collector = attempt.collector(&commands.job);
    let collect = |index: &usize| collector.collect_live_video(commands.around.chunk, *index);
    let videos = indexes.iter().map(collect).collect::<Result<_, _>>()?;
    Ok(Encoded { videos, report, function_failure })
}
