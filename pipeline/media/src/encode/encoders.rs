//! The output options of ffmpeg: the settings of x264, SVT-AV1, AAC and the MP4 muxer.

use crate::encode::args::{Args, args};
use crate::encode::files::{audio_file, video_file};
use crate::model::recipe::Codec;
use crate::model::renditions::AudioRendition;
use crate::model::source::Timing;
use crate::model::time::{SEGMENT_OFFSET_S, TimeBase, to_f64};
use crate::model::video_rendition::VideoRendition;

/// The keyframe interval of HLS variants and of AV1 in an unchunked transcode.
pub(super) const KEYFRAME_INTERVAL_S: f64 = 5.99;
/// This is x264's default for the frames between keyframes.
const X264_KEYINT: f64 = 250.0;
/// The default preset of x264 is the only one whose settings vp changes.
const TUNED_PRESET: &str = "veryfast";
/// SVT-AV1's `mbr-overshoot-pct`. With version 2.3, grain takes 130 % of the cap at the default of
/// 50, and 83 % at 0.
const AV1_OVERSHOOT_PERCENT: u32 = 15;

/// How much of the video one run of the encoder gets.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope {
    /// A chunk becomes one segment, so it needs a keyframe only at its start.
    Chunk,
    Unchunked,
}

/// Encodes the video rendition with this index into its [`video_file`].
pub(super) fn encode_video(
    timing: &Timing,
    video: &VideoRendition,
    index: usize,
    scope: Scope,
) -> Args {
    let settings = &video.settings;
    // With a bitrate cap, the output of several threads would depend on their speed.
    let is_single_threaded = scope == Scope::Chunk || video.max_kbps.is_some();
    let threads = if is_single_threaded { 1 } else { settings.threads };

    let mut args = match settings.codec {
        Codec::H264 => configure_x264(timing, video, scope, threads),
        Codec::Av1 => configure_svt_av1(timing, video, scope, threads),
    };
    args.extend(args!["-preset", settings.preset, "-crf", choose_crf(video), "-fps_mode", "vfr"]);
    args.extend(set_time_base(timing));
    args.extend(args!["-video_track_timescale", timing.timescale()]);
    args.extend(write_fragmented_mp4(&video_file(index)));
    args
}

/// A coarser motion search saved a quarter of x264's time on seven real clips. With a longer
/// lookahead, it needed 4% more bytes at equal VMAF, which pays only for a rarely watched variant.
fn searches_coarsely(video: &VideoRendition) -> bool {
    video.is_lower_variant && video.settings.preset == TUNED_PRESET
}

fn choose_crf(video: &VideoRendition) -> u32 {
    // At an equal CRF, the coarse search and its lookahead would add a sixth to the bitrate.
    video.settings.crf + u32::from(searches_coarsely(video))
}

fn configure_x264(timing: &Timing, video: &VideoRendition, scope: Scope, threads: u32) -> Args {
    let max_kbps = video.max_kbps;
    let rate = video.encoder_rate(timing);
    // With `stitchable`, all chunks have the same parameter sets.
    let mut params =
        format!("stitchable=1:cpu-independent=1:fps={}/{}", rate.numer(), rate.denom());
    // On seven real clips, trellis quantization saved 10 to 16% of the bytes at equal VMAF, for
    // little CPU time. Slower presets already have it, and `slow` at a higher level, while faster
    // ones are chosen for their speed alone.
    if video.settings.preset == TUNED_PRESET {
        params += ":trellis=1";
        // Fewer partitions in predicted frames saved an eighth of x264's time on real clips, for
        // about 2% more bytes. That pays for a ladder, most of whose variants are rarely watched.
        if max_kbps.is_some() {
            params += ":partitions=i8x8";
        }
    }
    if searches_coarsely(video) {
        params += ":subme=1:rc-lookahead=20";
    }
    if timing.is_constant {
        params += ":force-cfr=1";
    }
    params += ":keyint=infinite";
    if let Some(kbps) = max_kbps {
        params += &format!(":scenecut=0:vbv-maxrate={kbps}:vbv-bufsize={kbps}");
    }

    let mut args = args!["-c:v", "libx264", "-threads:v", threads];
    // Keyframes follow the clock, because repeated frames may be left out. Only HLS variants have a
    // cap, and they all need their keyframes at the same times.
    if scope == Scope::Unchunked {
        let interval_s = match max_kbps {
            Some(_) => KEYFRAME_INTERVAL_S,
            None => (X264_KEYINT / to_f64(rate) * 100.0).floor() / 100.0,
        };
        let is_due = format!("if(isnan(prev_forced_t),1,gte(t,prev_forced_t+{interval_s}))");
        args.extend(args!["-force_key_frames", format!("expr:{is_due}")]);
    }
    if !video.has_b_frames(timing) {
        args.extend(args!["-bf", 0]);
    }
    // Captions that lack the parts in the dropped frames would be garbled.
    if video.is_rate_limited {
        args.extend(args!["-a53cc", 0]);
    }
    args.extend(args!["-x264-params", params]);
    args
}

fn configure_svt_av1(timing: &Timing, video: &VideoRendition, scope: Scope, threads: u32) -> Args {
    let rate = video.encoder_rate(timing).max(1.into());
    // The interval is given in frames, because ffmpeg 5 cannot force a keyframe in this encoder.
    let keyint = match scope {
        Scope::Chunk => -1.0,
        Scope::Unchunked => (KEYFRAME_INTERVAL_S * to_f64(video.encoder_rate(timing))).ceil(),
    };

    let mut params =
        format!("lp={threads}:fps-num={}:fps-denom={}:keyint={keyint}", rate.numer(), rate.denom());
    if let Some(kbps) = video.max_kbps {
        params += &format!(":mbr={kbps}:mbr-overshoot-pct={AV1_OVERSHOOT_PERCENT}");
    }
    args!["-c:v", "libsvtav1", "-svtav1-params", params]
}

/// Encodes the audio rendition with this index into its [`audio_file`].
pub(super) fn encode_audio(audio: &AudioRendition, index: usize) -> Args {
    let bitrate = format!("{}k", audio.settings.bitrate_kbps);
    // The default coder raises the peaks of loud speech by up to 3.5 dB, so that they clip. The
    // fast one stays within 0.3 dB, and ffmpeg's manual recommends it from 64 kbit/s up.
    let mut args = args!["-c:a", "aac", "-aac_coder", "fast", "-b:a", bitrate, "-threads:a", 1];
    args.extend(write_fragmented_mp4(&audio_file(index)));
    args
}

/// Writes raw frames to descriptor 0, each after a line with its timestamp. Unlike a container,
/// that needs no demuxer in Python.
pub(super) fn write_to_function(time_base: TimeBase) -> Args {
    let muxers = ["framecrc", "rawvideo"].map(|name| format!("[f={name}:flush_packets=1]pipe:0"));
    let mut args = args!["-c:v", "rawvideo", "-threads:v", 1, "-fps_mode", "passthrough"];
    args.extend(args!["-enc_time_base", time_base.0, "-f", "tee", muxers.join("|")]);
    args
}

pub(super) fn set_time_base(timing: &Timing) -> Args {
    args!["-enc_time_base", format!("1:{}", timing.timescale())]
}

/// Leaves out ffmpeg's version and the source's metadata, which could reveal where it was recorded.
pub(super) fn strip_metadata() -> Args {
    args![
        "-map_metadata",
        "-1",
        "-map_chapters",
        "-1",
        "-flags",
        "+bitexact",
        "-fflags",
        "+bitexact"
    ]
}

fn write_fragmented_mp4(file: &str) -> Args {
    [
        strip_metadata(),
        // The timestamps must stay as they are. Without `frag_discont` they would begin at 0.
        args!["-movflags", "+empty_moov+default_base_moof+skip_trailer+frag_discont"],
        args!["-frag_duration", 4_000_000],
        args!["-use_editlist", 0],
        args!["-avoid_negative_ts", "disabled"],
        args!["-write_btrt", 0],
        args!["-output_ts_offset", SEGMENT_OFFSET_S],
        args!["-f", "mp4", file],
    ]
    .concat()
}
