//! Tests that the chosen tracks reach the outputs. `vp-media` has the table of the choice itself.

use std::f64::consts::TAU;
use std::fs;
use std::ops::RangeInclusive;
use std::path::Path;

use vp_media::model::warning::WarningCode;

use crate::fixture::{Fixture, VIDEO};
use crate::player::{
    assert_near, decode, decode_frames, decode_samples, find_onset, parse_pcm, probe,
    probe_duration_s,
};

const AUDIO: &str = "{name: audio.m4a, kind: audio}";
/// A trim makes even a short video chunked.
const TRIM: &str = r#"{"start_s": 0.4, "end_s": 5}"#;
const SAMPLE_RATE: u32 = 8000;

/// Returns the source of a signal in which channel N has a tone of N + 3 times 100 Hz.
fn build_tones(channels: u32, duration_s: u32) -> String {
    let tones: Vec<_> =
        (0..channels).map(|number| format!("0.05*sin({}*PI*t)", (number + 3) * 200)).collect();
    format!("aevalsrc={}:s=48000:d={duration_s}", tones.join("|"))
}

/// Lists the channels of [`build_tones`] that the default track plays on its left and its right.
fn find_channels(path: &Path, time_s: f64) -> [Vec<u32>; 2] {
    let options = format!("-map 0:a:0 -ss {time_s} -t 0.1 -ac 2 -ar {SAMPLE_RATE} -f s16le");
    let interleaved = parse_pcm(&decode(path, &options));

    [0, 1].map(|side| {
        let samples: Vec<f64> = interleaved.iter().skip(side).step_by(2).copied().collect();
        (0..24).filter(|number| measure_tone(&samples, (number + 3) * 100) > 300.0).collect()
    })
}

/// Returns the amplitude of one frequency.
fn measure_tone(samples: &[f64], hertz: u32) -> f64 {
    let step = TAU * f64::from(hertz) / f64::from(SAMPLE_RATE);
    let correlate = |wave: fn(f64) -> f64| -> f64 {
        (0..).zip(samples).map(|(index, sample)| sample * wave(step * f64::from(index))).sum()
    };
    correlate(f64::sin).hypot(correlate(f64::cos)) * 2.0 / samples.len() as f64
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make test"]
async fn the_mono_tracks_of_a_surround_master_are_joined() {
    let mut fixture = Fixture::new();
    let graph = format!("testsrc2=s=64x36:d=6;{},channelsplit=5.1", build_tones(6, 6));
    let clip = fixture.make("clip.mov", &format!("-filter_complex {graph} X264 -c:a pcm_s24le"));

    let unchunked = fixture.transcode_unchunked(&clip, VIDEO).await;
    fixture.edits = Some(TRIM.to_owned());
    let chunked = fixture.transcode_chunked(&clip, VIDEO).await;

    for result in [unchunked, chunked] {
        assert_eq!(probe(&result.video(), "streams", "-select_streams a").len(), 1);
        assert_eq!(find_channels(&result.video(), 3.0), [vec![0, 2, 4], vec![1, 2, 5]]);
        assert_eq!(result.warning_codes(), []);

        let centre = result.finished.tracks[3].to_string();
        assert_eq!(centre, "3 (audio, pcm_s24le, mono): joined into the default audio");
    }
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make e2e"]
async fn slow_joined_tracks_stay_in_sync_and_get_their_loudness() {
    let mut fixture = Fixture::new();
    // The right channel begins late and outlasts the left one.
    let inputs = "LONG_VIDEO -f lavfi -i sine=300:r=48000:d=7 -itsoffset 1 \
        -f lavfi -i sine=400:r=48000:d=25";
    let clip =
        fixture.make("clip.mkv", &format!("{inputs} -map 0 -map 1 -map 2 X264 -c:a pcm_s16le"));
    fixture.edits = Some(r#"{"loudness_lufs": -20}"#.to_owned());

    for result in [
        fixture.transcode_unchunked(&clip, VIDEO).await,
        fixture.transcode_chunked(&clip, VIDEO).await,
    ] {
        let video = result.video();
        assert_eq!(find_channels(&video, 0.5), [vec![0], vec![]]);
        assert_eq!(find_channels(&video, 1.1), [vec![0], vec![1]]);
        assert_eq!(find_channels(&video, 25.0), [vec![], vec![1]]);
        assert_eq!(result.warning_codes(), [WarningCode::ChannelsGuessed]);
    }
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make e2e"]
async fn slow_any_channel_layout_is_mixed_down() {
    let fixture = Fixture::new();
    let even: Vec<u32> = (0..10).step_by(2).collect();
    let odd: Vec<u32> = (1..10).step_by(2).collect();
    let wav = "-c:a pcm_s16le -f wav";
    // The speakers of 22.2 in ffmpeg's order, of which 3 and 18 are the LFEs.
    let left_of_24 = vec![0, 2, 4, 6, 8, 9, 11, 12, 13, 15, 16, 19, 21, 22];
    let right_of_24 = vec![1, 2, 5, 7, 8, 10, 11, 13, 14, 16, 17, 20, 21, 23];
    let ambisonics = "-c:a libopus -mapping_family 2 -f matroska";

    for (channels, layout, format, left, right) in [
        (2, "BL+BR", wav, vec![0], vec![1]),
        (3, "FL+FR+BL", wav, vec![0, 2], vec![1]),
        (3, "FC+LFE+TC", wav, vec![0, 2], vec![0, 2]),
        (10, "0x3ff", "-c:a pcm_s16le -f matroska", even, odd),
        (4, "4.0", ambisonics, vec![0, 1], vec![0, 1]),
        (10, "FL+FR+FC+LFE+BL+BR+TFL+TFR+TBL+TBR", wav, vec![0, 2, 4, 6, 8], vec![1, 2, 5, 7, 9]),
        (24, "22.2", "-c:a wavpack -f wv", left_of_24, right_of_24),
    ] {
        let tones = build_tones(channels, 1);
        let clip = fixture.make("clip", &format!("-f lavfi -i {tones}:c={layout} {format}"));

        let result = fixture.transcode_unchunked(&clip, AUDIO).await;
        assert_eq!(find_channels(&result.file("audio.m4a"), 0.5), [left, right], "{layout}");
    }
}

/// The first program is small and dark, and its clock is five minutes behind. In the second, white
/// and a tone begin together after 20 s, and the audio description comes first.
#[tokio::test]
#[ignore = "needs ffmpeg: run make test"]
async fn one_program_of_a_transport_stream_plays_with_its_main_audio() {
    let fixture = Fixture::new();
    let graph = "color=s=32x32:r=5:d=24;sine=300:r=16000:d=24;\
        color=white:s=64x64:r=5:d=22,fade=in:99:1;sine=400:r=16000:d=22;\
        aevalsrc='gte(t,20)*sin(1000*PI*t)/2':s=16000:d=22";
    let programs = "-program st=0:st=1 -program st=2:st=3:st=4 -disposition:3 visual_impaired";
    let clip = fixture.make(
        "clip.ts",
        &format!(
            "-filter_complex {graph} X264 -g 10 -c:a mp2 -metadata:s:a language=eng {programs}"
        ),
    );
    advance_clock(&clip, 0x102..=0x104, 300);

    for result in [
        fixture.transcode_unchunked(&clip, VIDEO).await,
        fixture.transcode_chunked(&clip, VIDEO).await,
    ] {
        let video = result.video();
        assert_near(probe_duration_s(&video), 22.0, 0.3, "duration");
        assert_eq!(decode_frames(&video).iter().position(|frame| frame[0] > 128), Some(100));
        assert_eq!(find_channels(&video, 21.0), [vec![2], vec![2]]);

        let onset = find_onset(&decode_samples(&video, 0, SAMPLE_RATE), 8000.0);
        assert_near(onset as f64 / f64::from(SAMPLE_RATE), 20.0, 0.05, "audio");
        assert_eq!(result.warning_codes(), [WarningCode::ProgramsLeftOut]);
    }
}

/// Adds to the PTS and DTS of some PIDs (ISO/IEC 13818-1, section 2.4.3).
fn advance_clock(path: &Path, pids: RangeInclusive<u16>, seconds: u64) {
    let mut bytes = fs::read(path).unwrap();
    for packet in bytes.chunks_mut(188) {
        let pid = u16::from_be_bytes([packet[1], packet[2]]) & 0x1fff;
        let begins_pes = packet[1] & 0x40 != 0;
        if !begins_pes || !pids.contains(&pid) {
            continue;
        }

        let has_adaptation_field = packet[3] & 0x20 != 0;
        let pes_start = if has_adaptation_field { 5 + usize::from(packet[4]) } else { 4 };
        let timestamp_count = (packet[pes_start + 7] >> 6).count_ones() as usize;
        for field in packet[pes_start + 9..].chunks_mut(5).take(timestamp_count) {
            // The lower 30 bits are in two groups of 15, each followed by a marker bit.
            let bits = u64::from(u32::from_be_bytes(field[1..].try_into().unwrap()));
            let ticks = ((bits >> 17) << 15 | (bits >> 1) & 0x7fff) + seconds * 90_000;
            let bits = (ticks >> 15) << 17 | (ticks & 0x7fff) << 1 | 0x1_0001;
            field[1..].copy_from_slice(&(bits as u32).to_be_bytes());
        }
    }
    fs::write(path, bytes).unwrap();
}
