//! The input options of ffmpeg: what it opens, and how it demuxes and decodes that.

use crate::encode::args::{Args, args};
use crate::encode::files::{INPUT, WATERMARK, amr_file};
use crate::encode::filters::audio_clock::choose_input_scale;
use crate::model::colours::RefusedMatrix;
use crate::model::limits::Limits;
use crate::model::renditions::Renditions;
use crate::model::source::{Alpha, Source, VideoTrack};
use crate::model::task::AudioChunk;

/// Decoders compare `-max_pixels` with the size of their buffers, whose sides are rounded up.
const PADDING_PIXELS: u64 = 1 << 20;

/// Restricts the next input to local files in one of these comma-separated formats.
pub(super) fn allow_containers(containers: &str) -> Args {
    // Some streams begin later than the 5 s after which ffmpeg normally stops looking for them.
    let mut args = args!["-analyzeduration", "30M"];
    args.extend(args!["-protocol_whitelist", "file,pipe", "-format_whitelist", containers]);
    args
}

/// Makes the decoder refuse frames that are clearly larger than `pixels`.
pub(super) fn limit_pixels(pixels: u64) -> Args {
    args!["-max_pixels", pixels.saturating_add(PADDING_PIXELS).min(i32::MAX as u64)]
}

/// Sets the threads of filters and decoder. By default there is one for each core, and their number
/// changes the output of `zscale`.
pub(super) fn set_threads(count: u32) -> Args {
    args!["-filter_complex_threads", count, "-threads", count]
}

/// Precedes an input whose video is decoded, and has this stream specifier there. It makes ffmpeg 7
/// deliver the frames that ffmpeg 5 does (see [`crate::encode::compatibility`]).
pub(super) fn configure_video(track: &VideoTrack, specifier: &str) -> Args {
    let mut args = Args::new();
    if track.turn.is_some() {
        args.extend(args!["-noautorotate"]);
    }
    if track.crop.is_some() {
        args.extend(args![format!("-apply_cropping:{specifier}"), "codec"]);
    }

    // ffmpeg 7 refuses a reserved matrix before any filter could replace it. So it becomes
    // "unspecified", which is 2, both in the container and in the bitstream.
    let Some(RefusedMatrix::Reserved { codec }) = &track.refused_matrix else { return args };
    args.extend(args![format!("-colorspace:{specifier}"), 2]);
    let filter = match codec.as_str() {
        "h264" => "h264_metadata=matrix_coefficients=2",
        "hevc" => "hevc_metadata=matrix_coefficients=2",
        "av1" => "av1_metadata=matrix_coefficients=2",
        "mpeg2video" => "mpeg2_metadata=matrix_coefficients=2",
        "vp9" => "vp9_metadata=color_space=unknown",
        // This filter cannot write 2, but the value does not reach the scaler anyway.
        "prores" => "prores_metadata=colorspace=bt709",
        _ => return args,
    };
    // Unlike a decoder, the filter would fail on the incomplete last packet of a truncated file.
    args.extend(args!["-fflags", "+discardcorrupt", format!("-bsf:{specifier}"), filter]);
    args
}

/// Opens the entire source as input 0, followed by the extracted file of each AMR track.
pub(super) fn open_unchunked(source: &Source, limits: &Limits, file: &str) -> Args {
    let mut args = discard_corrupt_packets(source);
    args.extend(configure_decoding(source, limits));
    args.extend(args!["-i", file]);

    for track_index in list_amr_tracks(source) {
        args.extend(args!["-i", amr_file(track_index)]);
    }
    args
}

/// What is left of a damaged audio packet can decode with another sample rate, and then upsets
/// ffmpeg's clock for seconds. The flag is not always set, because the demuxer also calls the last
/// packet before each join of two intact transport streams corrupt.
fn discard_corrupt_packets(source: &Source) -> Args {
    if source.lacks_audio_packets() { args!["-fflags", "+discardcorrupt"] } else { Args::new() }
}

/// Opens the slice in [`INPUT`], and keeps its timestamps.
pub(super) fn open_chunk(source: &Source, limits: &Limits) -> Args {
    open_chunk_in(INPUT, source, limits)
}

pub(super) fn open_chunk_in(file: &str, source: &Source, limits: &Limits) -> Args {
    let demuxer = source.container.split(',').next().unwrap_or_default();
    [args!["-copyts"], configure_decoding(source, limits), args!["-f", demuxer, "-i", file]]
        .concat()
}

/// Opens the slice of an audio chunk, with timestamps scaled by [`choose_input_scale`].
pub(super) fn open_audio_chunk(source: &Source, limits: &Limits, chunk: &AudioChunk) -> Args {
    let mut args = discard_corrupt_packets(source);
    for track in &source.audio_tracks {
        for stream in track.streams().into_iter().filter_map(|stream| chunk.input.stream(stream)) {
            let option = format!("-itsscale:{}", stream.specifier);
            args.extend(args![option, choose_input_scale(track)]);
        }
    }
    args.extend(open_chunk(source, limits));
    args
}

/// Opens an MP4 that we have written ourselves, and keeps its timestamps.
pub(super) fn open_mp4(file: &str, containers: &str) -> Args {
    [args!["-copyts"], allow_containers(containers), args!["-f", "mov", "-i", file]].concat()
}

/// Opens the frames that a function writes to the standard input, and keeps their timestamps.
pub(super) fn open_transformed() -> Args {
    // The header says everything, so ffmpeg need not buffer frames to analyse them.
    let mut args = args!["-copyts", "-probesize", 32, "-protocol_whitelist", "pipe"];
    args.extend(args!["-f", "matroska", "-i", "pipe:0"]);
    args
}

/// Opens the job's watermark, if it has one, as an endless video. It must be the last input.
pub(super) fn open_watermark(renditions: &Renditions) -> Args {
    if renditions.watermark.is_none() {
        return Args::new();
    }
    let mut args = args!["-threads", 1];
    args.extend(allow_containers("png_pipe"));
    args.extend(args!["-loop", 1, "-f", "png_pipe", "-i", WATERMARK]);
    args
}

/// Returns the index of the watermark among ffmpeg's inputs. It also holds for chunks, because a
/// file with AMR audio is never chunked.
pub(super) fn locate_watermark(source: &Source) -> usize {
    1 + list_amr_tracks(source).count()
}

/// Returns the value of `-map` for an audio track among the inputs of [`open_unchunked`].
pub(super) fn locate_unchunked_audio(source: &Source, track_index: usize) -> String {
    match list_amr_tracks(source).position(|amr_track| amr_track == track_index) {
        Some(position) => format!("{}:0", position + 1),
        None => format!("0:{}", source.audio_tracks[track_index].stream.index),
    }
}

/// Lists the indexes of the audio tracks that must be decoded from a file of their own.
pub(super) fn list_amr_tracks(source: &Source) -> impl Iterator<Item = usize> {
    (0..source.audio_tracks.len()).filter(|index| source.audio_tracks[*index].is_amr())
}

pub(super) fn configure_decoding(source: &Source, limits: &Limits) -> Args {
    let mut args = Args::new();
    if let Some(track) = &source.video_track {
        // ffmpeg 7 loses a few frames when it rebuilds its filters for a new resolution, so that is
        // allowed only for the filters that need it: those that rotate, flip, deinterlace, crop or
        // composite.
        let needs_reinit = track.has_display_matrix
            || track.may_be_interlaced
            || track.crop.is_some()
            || track.alpha.is_some();
        args.extend(limit_pixels(limits.pixels));
        args.extend(args!["-flags:v", "+bitexact", "-reinit_filter:v", u8::from(needs_reinit)]);
        if !track.timing.has_timestamps {
            args.extend(args!["-r", track.timing.rate]);
        }

        let decoder_option = format!("-c:{}", track.stream.index);
        match track.alpha {
            Some(Alpha::BesideVp8) => args.extend(args![decoder_option, "libvpx"]),
            Some(Alpha::BesideVp9) => args.extend(args![decoder_option, "libvpx-vp9"]),
            Some(Alpha::InFrames) | None => {}
        }
    }
    args.extend(allow_containers(&source.container));
    args
}
