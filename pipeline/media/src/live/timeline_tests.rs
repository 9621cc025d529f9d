use serde_json::json;

use super::cutter::Cutting;
use super::recording::{Packet, Recording};
use super::timeline::{Arrival, PackedChunk, Timeline};
use crate::container::mp4::{AacFormat, VISUAL_FIELDS_BYTES, wrap, write};
use crate::model::colours::{Colours, Matrix, Transfer};
use crate::model::live_chunk::{CLOCK, LiveChunk};
use crate::model::losses::{Loss, Losses};
use crate::model::source::Size;
use crate::package::report::Report;

/// A packet of audio lasts 32 ms, so a GOP of 2.048 s has 64 of them, and 50 frames.
const PACKET_S: f64 = 0.032;
const GOP_S: f64 = 64.0 * PACKET_S;
const SENT_BYTE: u8 = 0xaa;

/// The timeline has 25 frames per second.
fn new_timeline(last: Option<&PackedChunk>) -> Timeline {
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
        "pixel_aspect": [1, 1], "has_display_matrix": false, "may_be_interlaced": false,
        "colours": colours,
        "timing": {
            "rate": [25, 1], "is_constant": false, "has_timestamps": true, "frames": 0,
            "start_s": 0, "duration_s": 0, "last_frame_s": 0, "longest_frame_s": 0,
        },
    });
    let tracks = last.iter().flat_map(|last| last.video.iter().chain(&last.audio));
    let report = Report {
        encoded: tracks.map(|track| track.encoded.clone()).collect(),
        ..Report::default()
    };
    let last = last.map(|last| (&last.chunk, &report));
    Timeline::new(&serde_json::from_value(video_track).unwrap(), Cutting::SHORT, last)
}

fn make_packets(start_s: f64, count: u32, duration_s: f64) -> Vec<Packet> {
    let packet = |number| Packet {
        time_s: start_s + duration_s * f64::from(number) / f64::from(count),
        is_keyframe: number == 0,
        is_recovery_point: false,
        data: [SENT_BYTE].into(),
    };
    (0..count).map(packet).collect()
}

/// Describes a codec whose frames are not inspected.
fn describe_video(width: u8) -> Vec<u8> {
    let mut fields = [0; VISUAL_FIELDS_BYTES];
    fields[25] = width;
    write::encode_description(&wrap(b"vp09", &[&fields]))
}

fn describe_audio(frequency_index: u8) -> Option<(AacFormat, Vec<u8>)> {
    let config = [0x10 | frequency_index >> 1, frequency_index << 7 | 0x10];
    let esds =
        [b"\0\0\0\0\x03\x19\0\x01\0\x04\x11\x40\x15", &[0; 11][..], &[5, 2], &config, &[6, 1, 2]];
    let entry = wrap(b"mp4a", &[&[0; 28], &wrap(b"esds", &esds)]);
    let description = write::encode_description(&entry);
    Some((AacFormat::read(&description).unwrap(), description))
}

/// Makes 50 frames and 64 packets of audio, whose timestamps span `duration_s`.
fn make_gop(start_s: f64, duration_s: f64) -> Recording {
    Recording {
        description: describe_video(16),
        frames: make_packets(start_s, 50, duration_s),
        audio: make_packets(start_s, 64, duration_s),
        audio_format: describe_audio(5),
        ..Recording::default()
    }
}

/// Counts the packets of audio that the publisher has sent, and those of silence.
fn count_audio(chunks: &[PackedChunk]) -> (usize, usize) {
    let tracks = chunks.iter().flat_map(|packed| &packed.audio);
    let samples = tracks.flat_map(|track| track.encoded.segments[0].samples());
    let (sent, silent): (Vec<_>, Vec<_>) = samples.partition(|sample| sample.size == 1);
    (sent.len(), silent.len())
}

fn count_frames(chunks: &[PackedChunk]) -> u64 {
    chunks.iter().map(|packed| packed.chunk.sent.count).sum()
}

/// The publisher has connected at the time 0.
fn arrive_at(completed_unix_s: f64) -> Arrival {
    Arrival { connected_unix_s: 0.0, completed_unix_s }
}

fn take_last_chunk(mut timeline: Timeline) -> LiveChunk {
    timeline.end().pop().unwrap().chunk
}

fn make_losses(amounts: &[(Loss, u64)]) -> Losses {
    let mut losses = Losses::default();
    for (loss, amount) in amounts {
        losses.add(*loss, *amount);
    }
    losses
}

#[test]
fn what_is_late_is_kept_and_what_is_far_ahead_is_counted() {
    use Loss::{FramesAheadOfTime, TimestampJumps};
    // Each case says which four GOPs the publisher's clock shows and when they arrive, followed
    // by the frames and the losses of the result.
    let cases: [(_, _, _, _, &[_]); 6] = [
        ("real time", [0, 1, 2, 3], [2, 4, 6, 8], 200, &[]),
        ("a stall", [0, 1, 2, 3], [2, 9, 9, 9], 200, &[]),
        ("a pause", [0, 1, 4, 5], [2, 9, 11, 13], 200, &[]),
        ("all at once", [0, 1, 2, 3], [0, 0, 0, 0], 150, &[(FramesAheadOfTime, 50)]),
        ("a relay's opening burst", [0, 1, 2, 3], [0, 0, 1, 3], 200, &[]),
        ("a jump", [0, 1, 300, 301], [2, 4, 6, 8], 200, &[(TimestampJumps, 1)]),
    ];
    for (name, starts, arrivals_s, frames, lost) in cases {
        let mut timeline = new_timeline(None);
        let mut chunks = Vec::new();
        for (start, arrival_s) in starts.into_iter().zip(arrivals_s) {
            let gop = make_gop(GOP_S * f64::from(start), GOP_S);
            chunks.extend(timeline.append(gop, arrive_at(arrival_s.into())));
        }
        let losses = take_last_chunk(timeline).totals.losses;
        assert_eq!((count_frames(&chunks), losses), (frames, make_losses(lost)), "{name}");
    }
}

#[test]
fn a_reconnect_gains_no_lead_and_a_restart_keeps_the_counts() {
    let mut timeline = new_timeline(None);
    for _ in 0..5 {
        timeline.append(make_gop(0.0, GOP_S), arrive_at(0.1));
        timeline.disconnect();
    }
    let restarted = new_timeline(timeline.end().last());
    let lost = [
        (Loss::FramesAheadOfTime, 100),
        (Loss::EndsAheadOfTime, 5),
        (Loss::Reconnects, 4),
        (Loss::IngestFailures, 1),
    ];
    assert_eq!(take_last_chunk(restarted).totals.losses, make_losses(&lost));
}

#[test]
fn each_takeover_is_reported_once_even_before_the_first_chunk() {
    let mut last = None;
    for takeovers in 1..=2 {
        let mut timeline = new_timeline(last.as_ref());
        timeline.note_takeover();

        last = timeline.end().pop();
        let losses = &last.as_ref().unwrap().chunk.totals.losses;
        assert_eq!(*losses, make_losses(&[(Loss::IngestFailures, takeovers)]));
    }
}

#[test]
fn what_a_recording_cannot_contribute_is_counted() {
    type Change = fn(&mut Recording);
    let cases: [(Change, _); 6] = [
        (|gop| gop.frames[49].time_s = 600.0, (Loss::TimestampJumps, 1)),
        (|gop| gop.frames.rotate_right(3), (Loss::FramesWithoutKeyframe, 3)),
        (|gop| gop.frames[1].time_s = -0.04, (Loss::FramesWithoutKeyframe, 1)),
        (|gop| gop.audio[50].time_s = 0.5, (Loss::MisplacedAudioMs, 32)),
        (|gop| gop.audio = make_packets(0.0, 59, GOP_S), (Loss::MistimedAudioMs, 2007)),
        (|gop| gop.expect_tracks(3), (Loss::ExtraTrackMs, 2007)),
    ];
    for (change, lost) in cases {
        let mut recording = make_gop(0.0, GOP_S);
        change(&mut recording);
        let mut timeline = new_timeline(None);
        timeline.append(recording, arrive_at(2.0));
        assert_eq!(take_last_chunk(timeline).totals.losses, make_losses(&[lost]));
    }
}

/// Sends GOPs of this duration in real time, each after `change`, and ends the broadcast.
fn send_gops(
    count: u32,
    duration_s: f64,
    change: impl Fn(u32, &mut Recording),
) -> Vec<PackedChunk> {
    let mut timeline = new_timeline(None);
    let mut chunks = Vec::new();
    for number in 0..count {
        let start_s = f64::from(number) * duration_s;
        let mut gop = make_gop(start_s, duration_s);
        change(number, &mut gop);
        chunks.extend(timeline.append(gop, arrive_at(start_s + duration_s)));
    }
    chunks.extend(timeline.end());
    assert_eq!(chunks.last().unwrap().chunk.totals.losses, Losses::default());
    chunks
}

#[test]
fn the_video_follows_audio_whose_timestamps_drift() {
    for duration_s in [GOP_S - 0.004, GOP_S + 0.004] {
        let chunks = send_gops(100, duration_s, |_, _| ());
        assert_eq!((count_frames(&chunks), count_audio(&chunks)), (5000, (6400, 0)));
    }
}

#[test]
fn silence_replaces_missing_audio_packets_but_jitter_and_bursts_leave_no_gap() {
    type Change = fn(&mut Vec<Packet>);
    let send_in_bursts: Change = |audio| {
        (0_u32..)
            .zip(audio)
            .for_each(|(index, packet)| packet.time_s += 0.025 * f64::from(3 - index % 4));
    };
    let cases: [(_, Change, _); 5] = [
        ("one in each GOP", |audio| drop(audio.remove(30)), 7),
        ("the first of each GOP", |audio| drop(audio.remove(0)), 7),
        ("all", Vec::clear, 7 * 64),
        ("jitter", |audio| audio.iter_mut().step_by(3).for_each(|late| late.time_s += 0.02), 0),
        ("bursts", send_in_bursts, 0),
    ];
    for (name, change, missing) in cases {
        let chunks = send_gops(10, GOP_S, |number, gop| {
            if (1..8).contains(&number) {
                change(&mut gop.audio);
            }
        });
        assert_eq!(count_audio(&chunks), (10 * 64 - missing, missing), "{name}");
    }
}

#[test]
fn only_another_shape_or_audio_format_is_another_format_also_after_a_restart() {
    let chunks = send_gops(5, GOP_S, |number, gop| match number {
        0 => gop.audio.clear(),
        2.. => gop.description = describe_video(32),
        _ => {}
    });
    let formats: Vec<_> = chunks.iter().map(|packed| packed.chunk.format).collect();
    assert_eq!(formats, [0, 0, 1, 1, 1, 1]);

    for (frequency_index, format) in [(5, 1), (3, 2)] {
        let mut timeline = new_timeline(Some(&chunks[4]));
        let gop = Recording {
            description: describe_video(32),
            audio_format: describe_audio(frequency_index),
            ..make_gop(0.0, GOP_S)
        };
        assert_eq!(timeline.append(gop, arrive_at(2.0))[0].chunk.format, format);
    }
}

#[test]
fn a_relay_that_was_away_may_begin_with_a_burst_again_and_chunks_know_the_time() {
    let mut timeline = new_timeline(None);
    let mut chunks = Vec::new();
    for connected_unix_s in [100.0, 120.0, 140.0] {
        for (start_s, connected_s) in [(0.0, 0.0), (2.0, 0.0), (4.0, 1.0), (6.0, 3.0), (8.0, 5.0)] {
            let completed_unix_s = connected_unix_s + connected_s;
            let arrival = Arrival { connected_unix_s, completed_unix_s };
            let gop = Recording { audio: Vec::new(), ..make_gop(start_s, 2.0) };
            chunks.extend(timeline.append(gop, arrival).into_iter().map(|packed| packed.chunk));
        }
        timeline.disconnect();
    }

    let date_ends = |chunk: &LiveChunk| {
        let last_frame_s = chunk.start_s() + chunk.video_s() - 0.04;
        [chunk.start_s(), last_frame_s].map(|time_s| chunk.wall_clock.to_unix_ms(time_s))
    };
    let times_ms: Vec<_> = chunks.iter().flat_map(date_ends).collect();
    assert!(times_ms.is_sorted(), "{times_ms:?}");

    let last = chunks.last().unwrap();
    assert_eq!((last.start_s(), date_ends(last)), (28.0, [143_040, 145_000]));
    assert_eq!(last.totals.losses, make_losses(&[(Loss::Reconnects, 2)]));
}

#[test]
fn a_gop_of_a_minute_fits_the_target_duration_and_its_frames_keep_their_times() {
    for frame_count in [1500, 20, 6] {
        let frames = make_packets(0.0, frame_count, 60.0);
        let expected: Vec<_> = frames.iter().map(|frame| CLOCK.ticks(frame.time_s)).collect();
        let recording =
            Recording { frames, description: describe_video(16), ..Recording::default() };
        let chunks = new_timeline(None).append(recording, arrive_at(60.0));

        let tracks = chunks.iter().flat_map(|packed| &packed.video);
        let samples: Vec<_> =
            tracks.flat_map(|track| track.encoded.segments[0].samples()).collect();
        assert_eq!(samples.iter().map(|sample| sample.pts()).collect::<Vec<_>>(), expected);
        assert!(
            samples.windows(2).all(|pair| pair[0].dts + i64::from(pair[0].duration) == pair[1].dts)
        );

        for PackedChunk { chunk, .. } in &chunks {
            assert!(chunk.video_s().round() <= 3.0, "{chunk:?}");
            assert_eq!(chunk.is_dependent, chunk.number > 0);
            assert!(chunk.first_input == 0 || chunk.sent.count == 0, "{chunk:?}");
        }
    }
}

#[test]
fn an_hour_on_the_thirtieth_day_is_like_one_on_the_second() {
    let mut last: Option<PackedChunk> = None;
    for day in [2, 30] {
        let mut timeline = new_timeline(last.as_ref());
        timeline.skip_to(day * 24 * 1800);
        let start_s = timeline.duration_s();

        let mut chunks = Vec::new();
        for number in 0..1800 {
            let time_s = GOP_S * f64::from(number);
            chunks.extend(
                timeline.append(make_gop(start_s + time_s, GOP_S), arrive_at(time_s + GOP_S)),
            );
        }
        assert!((timeline.duration_s() - start_s - 1800.0 * GOP_S).abs() < 0.001);
        assert_eq!(count_audio(&chunks), (1800 * 64, 0));
        last = chunks.pop();
    }
    assert_eq!(last.unwrap().chunk.totals.losses, make_losses(&[(Loss::IngestFailures, 1)]));
}
