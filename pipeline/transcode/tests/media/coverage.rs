//! Tests that a job says what its result lacks and when, and says nothing about an intact file.

use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};

use vp_media::model::warning::WarningCode;

use crate::fixture::{Fixture, Outputs, VIDEO};
use crate::player::{
    decode_frames, decode_samples, decode_subtitles, find_peak, measure_difference, parse_number,
    probe, probe_chapters, probe_frame_times,
};

/// Beeps for 0.1 s in every second.
pub const BEEPS: &str =
    "-f lavfi -i aevalsrc='0.01*sin(999*t)|lt(mod(t,1),0.1)*sin(4000*t)/2':s=48000";
const SAMPLE_RATE: u32 = 8000;
const PACKET_BYTES: usize = 188;
const BYTES_PER_S: f64 = 600_000.0 / 8.0;

/// Checks that these seconds of `result` have the frames of `reference`, each with its beep.
#[track_caller]
pub fn assert_in_sync(reference: &Path, result: &Path, seconds: Range<u32>) {
    let times_s = probe_frame_times(result);
    let frames = decode_frames(result);
    let expected_frames = decode_frames(reference);
    let samples = decode_samples(result, 0, SAMPLE_RATE);

    for second in seconds {
        let start_s = f64::from(second);
        let expected = &expected_frames[25 * second as usize];
        let candidates = (0..frames.len()).filter(|index| (times_s[*index] - start_s).abs() < 0.3);
        let measure = |index: &usize| measure_difference(expected, &frames[*index]);
        let first = candidates.min_by(|left, right| measure(left).total_cmp(&measure(right)));
        let first = first.unwrap_or_else(|| panic!("no frame at {second} s"));
        assert!(measure(&first) < 5.0, "the frame at {second} s differs by {}", measure(&first));
        assert!(times_s[first + 20] - times_s[first] < 0.85, "frames are lost after {second} s");

        let find_peak_at = |offset_s: f64| {
            let start = ((times_s[first] + offset_s) * f64::from(SAMPLE_RATE)) as usize;
            find_peak(&samples[start..start + 80])
        };
        assert!(find_peak_at(0.05) > 3000.0, "no beep at {second} s");
        assert!(find_peak_at(0.2) < 1000.0, "a late beep at {second} s");
    }
}

pub fn list_messages(result: &Outputs) -> Vec<&str> {
    result.finished.warnings.iter().map(|warning| warning.message.as_str()).collect()
}

/// Checks that a warning begins with these words, and names only times within `span_s`.
#[track_caller]
fn assert_warns(result: &Outputs, words: &str, span_s: Range<f64>) {
    let messages = list_messages(result);
    let message = messages.iter().find(|message| message.contains(words));
    let message = message.unwrap_or_else(|| panic!("{words:?} is not in {messages:?}"));

    let times = message.split(" 0:").skip(1).map(|rest| rest[..4].parse::<f64>().unwrap());
    let times_s: Vec<f64> = times.collect();
    assert!(
        !times_s.is_empty() && times_s.iter().all(|time_s| span_s.contains(time_s)),
        "{message}"
    );
}

/// Makes 26 s of television with open GOPs, in which each time has a fixed position.
fn make_broadcast(fixture: &Fixture) -> PathBuf {
    let video = "X264 -bf 2 -x264-params keyint=25:open-gop=1:b-adapt=0:scenecut=0";
    fixture.make("whole.ts", &format!("LONG_VIDEO {BEEPS} -t 26 {video} -c:a mp2 -muxrate 600k"))
}

/// Overwrites most of each packet of a stream that starts within `span_s`.
fn damage_packets(path: &Path, stream: &str, span_s: &Range<f64>) {
    let mut bytes = fs::read(path).unwrap();
    for packet in probe(path, "packets", &format!("-select_streams {stream}")) {
        if span_s.contains(&parse_number(&packet["pts_time"])) {
            let start = parse_number(&packet["pos"]) as usize;
            bytes[start..start + parse_number(&packet["size"]) as usize].fill(0xff);
        }
    }
    fs::write(path, bytes).unwrap();
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make test"]
async fn lost_transport_packets_cost_only_their_own_time_and_are_reported() {
    let fixture = Fixture::new();
    let whole = make_broadcast(&fixture);
    let bytes = fs::read(&whole).unwrap();
    let locate = |time_s: f64| (time_s * BYTES_PER_S) as usize / PACKET_BYTES * PACKET_BYTES;

    let is_lost = |number: usize| {
        (locate(9.0)..locate(13.0)).contains(&(number * PACKET_BYTES)) && number.is_multiple_of(23)
    };
    let packets = bytes.chunks(PACKET_BYTES).enumerate().filter(|(number, _)| !is_lost(*number));
    let single_packets: Vec<u8> = packets.flat_map(|(_, packet)| packet.to_vec()).collect();
    let three_seconds = [&bytes[..locate(9.3)], &bytes[locate(12.3)..]].concat();
    let out_of_step = [&bytes[..locate(9.3) + 50], &bytes[locate(9.8) + 131..]].concat();

    for damaged in [single_packets, three_seconds, out_of_step] {
        let clip = fixture.path("clip.ts");
        fs::write(&clip, damaged).unwrap();
        let job = fixture.plan(&clip, VIDEO).await.unwrap();
        let planned = fixture.copy_outputs(fixture.runner.run(&job).await.unwrap());

        for result in [planned, fixture.transcode_unchunked(&clip, VIDEO).await] {
            assert_in_sync(&whole, &result.video(), 1..8);
            assert_in_sync(&whole, &result.video(), 15..25);
            assert_warns(&result, "lacks audio", 8.0..14.0);
            assert_warns(&result, " video ", 8.0..14.0);
        }
    }
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make test"]
async fn what_decoders_discard_is_reported_with_its_time_on_every_path() {
    let mut fixture = Fixture::new();
    let clip = fixture.make("clip.mp4", &format!("LONG_VIDEO {BEEPS} -t 26 X264 -g 25 -bf 0"));
    damage_packets(&clip, "v", &(11.2..11.9));
    damage_packets(&clip, "a", &(19.0..21.0));

    // The job begins as a copy, which the damage rules out.
    let job = fixture.plan(&clip, VIDEO).await.unwrap();
    let result = fixture.copy_outputs(fixture.runner.run(&job).await.unwrap());
    assert_warns(&result, "lacks video between", 11.1..12.1);
    assert_warns(&result, "lacks audio between", 18.9..21.1);

    fixture.edits = Some(r#"{"start_s": 5}"#.to_owned());
    for result in [
        fixture.transcode_chunked(&clip, VIDEO).await,
        fixture.transcode_unchunked(&clip, VIDEO).await,
    ] {
        assert_eq!(result.warning_codes(), [WarningCode::Incomplete; 2]);
        assert_warns(&result, "lacks video between", 6.1..7.1);
        assert_warns(&result, "lacks audio between", 13.9..16.1);
    }

    fixture.edits = Some(r#"{"start_s": 13, "end_s": 18}"#.to_owned());
    assert_eq!(list_messages(&fixture.transcode_chunked(&clip, VIDEO).await), [""; 0]);
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make test"]
async fn errors_in_the_first_keyframe_are_reported() {
    let fixture = Fixture::new();
    let clip = fixture.make("clip.mp4", "SHORT_VIDEO X264");
    let keyframe = &probe(&clip, "packets", "")[0];
    let end = (parse_number(&keyframe["pos"]) + parse_number(&keyframe["size"])) as usize;
    let mut bytes = fs::read(&clip).unwrap();
    bytes[end - 1500..end - 1000].fill(0);
    fs::write(&clip, bytes).unwrap();

    assert_warns(&fixture.transcode_unchunked(&clip, VIDEO).await, "video has errors", 0.0..0.5);
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make e2e"]
async fn slow_bytes_that_a_demuxer_skips_are_reported() {
    let fixture = Fixture::new();
    for name in ["clip.mkv", "clip.flv", "clip.ts"] {
        let clip = fixture.make(name, "LONG_VIDEO LONG_AUDIO X264 -crf 5 -g 25 -c:a aac");
        let mut bytes = fs::read(&clip).unwrap();
        let length = bytes.len();
        bytes[length * 40 / 100..length * 55 / 100].fill(0);
        fs::write(&clip, bytes).unwrap();

        let job = fixture.plan(&clip, VIDEO).await.unwrap();
        let result = fixture.copy_outputs(fixture.runner.run(&job).await.unwrap());
        assert_warns(&result, "lacks video between", 9.0..16.0);
        assert_warns(&result, "lacks audio between", 9.0..16.0);
    }
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make e2e"]
async fn slow_pauses_open_gops_and_joined_segments_are_no_damage() {
    let fixture = Fixture::new();
    let whole = make_broadcast(&fixture);
    // Each of these segments counts its packets from 0, so a demuxer sees losses between them.
    fixture.make("part-%d.ts", "-i whole.ts -c copy -f segment -segment_time 9");
    let parts = [0, 1, 2].map(|number| fixture.path(&format!("part-{number}.ts")));
    let joined = fixture.concatenate("joined.ts", &parts.each_ref().map(PathBuf::as_path));

    let pauses = "LONG_VIDEO LONG_AUDIO -vf select=not(between(t\\,7\\,12)) \
        -af aselect=not(between(t\\,15\\,18)) -fps_mode vfr X264 -g 25";
    let program_stream = fixture.make("clip.mpg", "LONG_VIDEO LONG_AUDIO -c:v mpeg2video -bf 2");

    for clip in [whole, joined, fixture.make("pauses.ts", pauses), program_stream] {
        for result in [
            fixture.transcode_chunked(&clip, VIDEO).await,
            fixture.transcode_unchunked(&clip, VIDEO).await,
        ] {
            assert_eq!(list_messages(&result), [""; 0], "{}", clip.display());
        }
    }
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make test"]
async fn a_track_of_closed_captions_becomes_subtitles() {
    let fixture = Fixture::new();
    // These commands load a caption and show it, or remove it. The words are `ALFA` and `ECHO`.
    let show = |word| format!("9420 94ae 9470 {word} 942f");
    let commands = [
        (1, show("c14c 46c1")),
        (3, "942c".into()),
        (7, show("4543 c84f")),
        (20, "942c".into()),
        (24, "942c".into()),
    ];
    let lines = commands.map(|(second, pairs)| format!("00:00:{second:02}:00\t{pairs}\n\n"));
    fs::write(fixture.path("talk.scc"), format!("Scenarist_SCC V1.0\n\n{}", lines.concat()))
        .unwrap();
    let clip = fixture.make("clip.mov", "LONG_VIDEO LONG_AUDIO -i talk.scc X264 -g 25 -c:s copy");

    for result in [
        fixture.transcode_chunked(&clip, VIDEO).await,
        fixture.transcode_unchunked(&clip, VIDEO).await,
    ] {
        let expected = "WEBVTT\n\n00:01.000 --> 00:03.000\nALFA\n\n00:07.000 --> 00:20.000\nECHO";
        assert_eq!(decode_subtitles(&result.video()).trim_end(), expected);
        assert_eq!(list_messages(&result), [""; 0]);
    }
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make test"]
async fn what_a_limit_cuts_off_is_reported() {
    let fixture = Fixture::new();
    let write_chapter = |ms: usize| {
        let title = if ms == 0 { "long ".repeat(50) } else { ms.to_string() };
        format!("[CHAPTER]\nTIMEBASE=1/1000\nSTART={ms}\nEND={}\ntitle={title}\n", ms + 1)
    };
    let chapters: String = (0..1001).map(write_chapter).collect();
    fs::write(fixture.path("chapters.txt"), format!(";FFMETADATA1\n{chapters}")).unwrap();

    let write_cue = |number: usize| {
        let text = if number == 0 { "word ".repeat(900) } else { format!("Line {number}") };
        format!("{}\n00:00:01,{number:03} --> 00:00:01,900\n{text}\n\n", number + 1)
    };
    fs::write(fixture.path("talk.srt"), (0..33).map(write_cue).collect::<String>()).unwrap();

    for (name, subtitles, count) in [("clip.mp4", "", 2), ("clip.mkv", "-i talk.srt -c:s copy", 4)]
    {
        let arguments = format!("SHORT_VIDEO -i chapters.txt {subtitles} -map_chapters 1 X264");
        let job = fixture.plan(&fixture.make(name, &arguments), VIDEO).await.unwrap();
        let result = fixture.copy_outputs(fixture.runner.run(&job).await.unwrap());

        assert_eq!(probe_chapters(&result.video()).len(), 1000);
        assert_eq!(result.warning_codes(), vec![WarningCode::LimitReached; count], "{name}");
        assert_warns(&result, "first 1000 chapters", 0.9..1.1);
    }
}
