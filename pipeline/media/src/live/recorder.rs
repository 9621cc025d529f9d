//! The ffmpeg command that cuts a publisher's stream into recordings, and what its log means.

use crate::encode::args::args;

/// The advice for a publisher whose stream cannot be recorded.
pub const CODEC_ADVICE: &str =
    "Send H.264 with AAC or MP3 (ffmpeg: -c:v libx264 -c:a aac), or use SRT for HEVC.";
pub const NO_VIDEO: &str = "The stream has no video.";
/// Cameras that save bits send a keyframe only once a minute.
pub const MAX_KEYFRAME_WAIT_S: f64 = 65.0;
/// The recorder looks this long for the tracks of FLV.
pub const FLV_PROBE_MS: i32 = 2500;

/// How a publisher connects. The recorder gets FLV from RTMP, and MPEG-TS from SRT.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Protocol {
    Rtmp,
    Srt,
}

/// What the recorder does with the audio.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AudioMode {
    Copy,
    /// It becomes AAC, which is the only codec that all players accept.
    Encode,
}

/// Builds the arguments with which ffmpeg remuxes its standard input into recordings. `run` numbers
/// the ffmpeg processes of one connection, so that the names of all their files sort by time.
pub fn build_recorder_arguments(
    protocol: Protocol,
    audio_mode: AudioMode,
    run: u64,
) -> Vec<String> {
    // A track that begins later than `-analyzeduration` is not recorded.
    let demuxer = match protocol {
        Protocol::Rtmp => args!["-analyzeduration", 1000 * FLV_PROBE_MS, "-f", "live_flv"],
        Protocol::Srt => {
            let probe_us = 1e6 * MAX_KEYFRAME_WAIT_S;
            args!["-analyzeduration", probe_us, "-scan_all_pmts", 0, "-f", "mpegts"]
        }
    };
    // These too are only counted. MPEG-TS announces its tracks, some of which MP4 cannot hold.
    let second_tracks = match protocol {
        Protocol::Rtmp => args!["-map", "0:v:1?", "-map", "0:a:1?"],
        Protocol::Srt => Vec::new(),
    };
    let audio_encoder = match audio_mode {
        AudioMode::Copy => Vec::new(),
        AudioMode::Encode => {
            let filters = "aresample=48000:async=1,aformat=channel_layouts=mono|stereo";
            args!["-af", filters, "-c:a", "aac", "-aac_coder", "fast"]
        }
    };
    let mp4_options = [
        "movflags=+delay_moov+frag_discont+default_base_moof+skip_trailer",
        // If no keyframe comes, the file must grow rather than the memory of ffmpeg.
        "frag_size=70M",
        "use_editlist=0",
        "avoid_negative_ts=disabled",
        "video_track_timescale=90000",
    ];

    [
        args!["-nostdin", "-v", "warning", "-protocol_whitelist", "pipe"],
        args!["-probesize", "64M", "-fpsprobesize", 0],
        // Probing decodes a few frames. 8K passes here, so that it can be refused with a reason.
        args!["-max_pixels", "40M"],
        // ffmpeg still removes jumps back, but does not take a pause of one track for a jump ahead.
        args!["-dts_delta_threshold", 3600],
        demuxer,
        args!["-i", "pipe:0", "-map", "0:v:0", "-map", "0:a:0?"],
        // Frames before the first keyframe are copied only to be counted.
        args!["-c", "copy", "-copyinkf"],
        second_tracks,
        audio_encoder,
        args!["-max_interleave_delta", "3M", "-f", "segment", "-segment_time", "0.9"],
        args!["-segment_format_options", mp4_options.join(":"), format!("{run:09}-%09d.mp4")],
    ]
    .concat()
}

/// Whether a recording is the first of its ffmpeg process, so that its timestamps start anew.
pub fn is_first_of_run(path: &str) -> bool {
    path.ends_with("-000000000.mp4")
}

/// Whether this line of the recorder's log says that a packet lacks some of its bytes.
pub fn reports_damage(line: &str) -> bool {
    line.contains("corrupt input packet")
}

/// Returns sentences for the user if this line of the recorder's log shows a problem with the
/// stream. It has to match text, because ffmpeg has no codes for these cases.
pub fn explain_log_line(line: &str) -> Option<String> {
    if let Some((_, rest)) = line.split_once("Could not find tag for codec ") {
        let codec = rest.split(' ').next()?;
        Some(format!("The codec {codec:.20} is not supported. {CODEC_ADVICE}"))
    } else if line.contains("matches no streams") && !line.contains("ignoring") {
        Some(format!("{NO_VIDEO} {CODEC_ADVICE}"))
    } else if line.contains("New audio stream") || line.contains("New video stream") {
        Some("A track that began late is not recorded. Send all tracks from the start.".to_owned())
    } else {
        None
    }
}
