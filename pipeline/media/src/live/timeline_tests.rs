use serde_json::json;

use super::recording::{AudioFormat, Packet};
use super::*;
use crate::container::mp4::Movie;
use crate::model::source::{Colours, Matrix, Size, Transfer};

/// 25 frames per second.
fn new_timeline(last: Option<&LiveChunk>) -> Timeline {
    let colours = Colours {
        is_rgb: false,
        is_full_range: false,
        matrix: Matrix::Bt709,
        primaries: String::new(),
        transfer: Transfer::Sdr,
    };
    let video_track = json!({
        "stream": {"index": 0, "time_base": CLOCK},
        "size": Size { width: 16, height: 16 },
        "pixel_aspect": [1, 1], "is_turned": false, "may_be_interlaced": false,
        "colours": colours,
        "timing": {
            "rate": [25, 1], "is_constant": false, "has_stamps": true, "frames": 0,
            "start_s": 0, "duration_s": 0, "last_frame_s": 0, "longest_frame_s": 0,
        },
    });
    Timeline::new(&serde_json::from_value(video_track).unwrap(), last)
}

fn packets(start_s: f64, count: u32, length_s: f64) -> Vec<Packet> {
    let packet = |number| Packet {
        time_s: start_s + length_s * f64::from(number) / f64::from(count),
        is_key: number == 0,
        is_recovery_point: false,
        data: [0].into(),
    };
    (0..count).map(packet).collect()
}

/// 50 frames and 2 s of audio, whose timestamps span `length_s`.
fn gop(start_s: f64, length_s: f64) -> Recording {
    Recording {
        frames: packets(start_s, 50, length_s),
        audio: packets(start_s, 100, length_s),
        audio_format: AudioFormat {
            description: write::description(&crate::container::mp4::wrap(b"Opus", &[])),
            codec: Vec::new(),
            sample_rate: 48_000,
            packet_samples: 960,
        },
        ..Recording::default()
    }
}

fn end(mut timeline: Timeline) -> LiveChunk {
    timeline.end().pop().unwrap().ranges.remove(0)
}

fn losses(amounts: &[(Loss, u64)]) -> Losses {
    let mut losses = Losses::default();
    amounts.iter().for_each(|(loss, amount)| losses.add(*loss, *amount));
    losses
}

#[test]
fn what_is_late_is_kept_and_what_is_far_ahead_is_counted() {
    use Loss::{FramesAheadOfTime, TimestampJumps};
    // When four GOPs begin by the publisher's clock, when they arrive, and the result's frames.
    let cases: [(_, _, _, _, &[_]); 6] = [
        ("real time", [0, 2, 4, 6], [2, 4, 6, 8], 200, &[]),
        ("a stall", [0, 2, 4, 6], [2, 9, 9, 9], 200, &[]),
        ("a pause", [0, 2, 9, 11], [2, 9, 11, 13], 325, &[]),
        ("all at once", [0, 2, 4, 6], [0, 0, 0, 0], 50, &[(FramesAheadOfTime, 150)]),
        ("a burst first", [0, 2, 4, 6], [0, 0, 2, 4], 150, &[(FramesAheadOfTime, 50)]),
        ("a jump", [0, 2, 600, 602], [2, 4, 6, 8], 200, &[(TimestampJumps, 1)]),
    ];
    for (name, starts_s, arrivals_s, frames, lost) in cases {
        let mut timeline = new_timeline(None);
        for (start_s, arrival_s) in starts_s.into_iter().zip(arrivals_s) {
            timeline.append(gop(f64::from(start_s), 2.0), f64::from(arrival_s));
        }
        let totals = end(timeline).totals;
        assert_eq!((totals.frames, totals.losses), (frames, losses(lost)), "{name}");
    }
}

#[test]
fn a_reconnect_gains_no_lead_and_a_restart_keeps_the_counts() {
    let mut timeline = new_timeline(None);
    for _ in 0..3 {
        timeline.append(gop(0.0, 2.0), 0.1);
        timeline.disconnect();
    }
    let restarted = new_timeline(Some(&end(timeline)));
    let lost = [
        (Loss::FramesAheadOfTime, 100),
        (Loss::EndsAheadOfTime, 3),
        (Loss::Reconnects, 2),
        (Loss::IngestFailures, 1),
    ];
    assert_eq!(end(restarted).totals.losses, losses(&lost));
}

#[test]
fn what_a_recording_cannot_contribute_is_counted() {
    type Change = fn(&mut Recording);
    let cases: [(Change, _); 7] = [
        (|it| it.frames[49].time_s = 600.0, (Loss::TimestampJumps, 1)),
        (|it| it.frames.rotate_right(3), (Loss::FramesWithoutKeyframe, 3)),
        (|it| it.frames[1].time_s = -0.04, (Loss::FramesWithoutKeyframe, 1)),
        (|it| it.frames = packets(0.0, 240, 2.0), (Loss::FramesAboveMaxRate, 118)),
        (|it| it.audio[50].time_s = 0.5, (Loss::MisplacedAudioMs, 20)),
        (|it| it.audio = packets(0.0, 92, 2.0), (Loss::MistimedAudioMs, 1960)),
        (|it| it.has_extra_tracks = true, (Loss::ExtraTrackMs, 1960)),
    ];
    for (change, lost) in cases {
        let mut recording = gop(0.0, 2.0);
        change(&mut recording);
        let mut timeline = new_timeline(None);
        timeline.append(recording, 2.0);
        assert_eq!(end(timeline).totals.losses, losses(&[lost]));
    }
}

#[test]
fn the_video_follows_audio_whose_timestamps_drift() {
    for length_s in [1.996, 2.004] {
        let mut timeline = new_timeline(None);
        for number in 0..100 {
            let start_s = f64::from(number) * length_s;
            let appended = timeline.append(gop(start_s, length_s), start_s + 2.0).unwrap();
            let audio = &appended.input[appended.ranges[0].recording_bytes as usize..];
            let audio = Movie::read(&mut InMemory(audio)).unwrap();
            assert!(audio.tracks[0].samples.iter().all(|packet| packet.duration == 960));
        }
        let totals = end(timeline).totals;
        assert_eq!((totals.frames, totals.losses), (5000, Losses::default()));
    }
}
