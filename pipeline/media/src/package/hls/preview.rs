//! The playlists with which a video plays while its job is still running. They list every segment
//! that the planned tasks will write, and the web app serves the part that already exists.

use m3u8_rs::{AlternativeMediaType, Map, MediaPlaylistType, VariantStream};

use crate::model::aac;
use crate::model::renditions::Renditions;
use crate::model::source::{AudioTrack, Source, VideoTrack};
use crate::model::task::{RenditionId, Work};
use crate::package::hls::playlist;
use crate::plan::chunks::ChunkPlan;

/// The name of the preview's master playlist.
pub const PREVIEW: &str = "preview.m3u8";
/// `BANDWIDTH` is mandatory, but a guess is enough, because there is only one variant.
const ASSUMED_BITS_PER_S: u64 = 5_000_000;

struct PlannedRendition {
    id: RenditionId,
    segments: Vec<PlannedSegment>,
}

struct PlannedSegment {
    artifact: String,
    duration_s: f64,
}

/// Returns the name and the content of each playlist of the preview. There are none if no output
/// shows the entire video.
pub fn write_preview(
    source: &Source,
    renditions: &Renditions,
    plan: &ChunkPlan,
) -> Vec<(String, Vec<u8>)> {
    let Some(video_track) = &source.video_track else { return Vec::new() };
    let Some((video_index, audio_indexes)) = renditions.preview() else { return Vec::new() };

    let mut planned = vec![list_video_segments(RenditionId::Video(video_index), video_track, plan)];
    for &index in audio_indexes {
        let track = &source.audio_tracks[renditions.audios[index].track_index];
        planned.push(list_audio_segments(RenditionId::Audio(index), track, plan));
    }

    let mut playlists = write_media_playlists(planned);
    // Only decoding reveals closed captions, so a task that meets them writes the master again.
    let master = write_preview_master(source, renditions, false);
    playlists.extend(master.map(|content| (PREVIEW.to_owned(), content)));
    playlists
}

/// Writes [`PREVIEW`], if there is a preview. `has_closed_captions` describes the source.
pub fn write_preview_master(
    source: &Source,
    renditions: &Renditions,
    has_closed_captions: bool,
) -> Option<Vec<u8>> {
    let (video_index, audio_indexes) = renditions.preview()?;
    let audio_members = audio_indexes.iter().map(|&index| {
        let track = &source.audio_tracks[renditions.audios[index].track_index];
        (name_playlist(RenditionId::Audio(index)), &track.label)
    });
    let audio_group = playlist::create_group(&AlternativeMediaType::Audio, audio_members);

    let video = &renditions.videos[video_index];
    let uri = name_playlist(RenditionId::Video(video_index));
    let codec = playlist::guess_codec_name(video.settings.codec);
    let variant = VariantStream {
        bandwidth: ASSUMED_BITS_PER_S,
        ..playlist::create_variant(uri, video.size, codec, &audio_group)
    };
    let has_closed_captions = has_closed_captions && renditions.keeps_closed_captions(video);
    Some(playlist::write_master(vec![variant], audio_group, has_closed_captions))
}

fn list_video_segments(id: RenditionId, track: &VideoTrack, plan: &ChunkPlan) -> PlannedRendition {
    let mut segments = Vec::new();
    for task in &plan.tasks {
        let Work::Video(chunk) = &task.work else { continue };
        segments.push(PlannedSegment {
            artifact: id.segment_artifact(&task.name, chunk.number.into()),
            duration_s: chunk.span().end.min(track.timing.end_s()) - task.start_s,
        });
    }
    PlannedRendition { id, segments }
}

fn list_audio_segments(id: RenditionId, track: &AudioTrack, plan: &ChunkPlan) -> PlannedRendition {
    let segment_count = aac::count_segments(track.end_s);
    let start_s = |number| aac::start_sample(track, number) as f64 / f64::from(track.output_rate());

    let mut segments = Vec::new();
    for task in &plan.tasks {
        let Work::Audio(chunk) = &task.work else { continue };
        for number in chunk.segments.start..chunk.segments.end.min(segment_count) {
            let end_s = if number + 1 == segment_count { track.end_s } else { start_s(number + 1) };
            segments.push(PlannedSegment {
                artifact: id.segment_artifact(&task.name, number),
                duration_s: end_s - start_s(number),
            });
        }
    }
    PlannedRendition { id, segments }
}

fn write_media_playlists(renditions: Vec<PlannedRendition>) -> Vec<(String, Vec<u8>)> {
    let all_segments = renditions.iter().flat_map(|rendition| &rendition.segments);
    let target_duration =
        playlist::choose_target_duration(all_segments.map(|segment| segment.duration_s));

    let mut playlists = Vec::new();
    for PlannedRendition { id, segments } in renditions {
        let mut entries: Vec<_> = segments
            .into_iter()
            .map(|segment| playlist::create_segment(segment.artifact, segment.duration_s))
            .collect();
        if let Some(first) = entries.first_mut() {
            first.map = Some(Map { uri: id.initialization_artifact(), ..Map::default() });
        }
        let content = playlist::write_media(MediaPlaylistType::Event, target_duration, entries);
        playlists.push((name_playlist(id), content));
    }
    playlists
}

fn name_playlist(rendition: RenditionId) -> String {
    format!("preview-{}.m3u8", rendition.name())
}
