//! Tests files that consist of several recordings, of which ffmpeg alone would read only the first.

use std::fs;
use std::path::{Path, PathBuf};

use vp_media::model::warning::WarningCode;

use crate::coverage::{BEEPS, assert_in_sync, list_messages};
use crate::fixture::{Fixture, Outputs, VIDEO};
use crate::player::{assert_near, probe_duration_s};

const FRAGMENTED: &str = "-movflags frag_keyframe+empty_moov+default_base_moof+skip_trailer";
const H264: &str = "X264 -g 25 -bf 0 -sc_threshold 0";

fn make_reference(fixture: &Fixture) -> PathBuf {
    fixture.make("whole.mkv", &format!("LONG_VIDEO {BEEPS} -t 8 X264 -crf 5 -c:a pcm_s16le"))
}

/// Returns the top-level boxes of the entire reference as a fragmented MP4: two of its header, and
/// then two for each second.
fn make_boxes(fixture: &Fixture, options: &str) -> Vec<Vec<u8>> {
    let arguments = format!("-i whole.mkv {H264} {options} {FRAGMENTED}");
    let bytes = fs::read(fixture.make("boxes.mp4", &arguments)).unwrap();

    let mut rest = bytes.as_slice();
    let mut boxes = Vec::new();
    while let Some(size) = rest.first_chunk() {
        boxes.push(rest.split_off(..u32::from_be_bytes(*size) as usize).unwrap().to_vec());
    }
    boxes
}

/// Concatenates two files with the halves of the reference, for which ffmpeg gets these options.
fn make_halves(fixture: &Fixture, extension: &str, first: &str, second: &str) -> PathBuf {
    let first = fixture.make(&format!("1.{extension}"), &format!("-i whole.mkv -t 4 {first}"));
    let second = fixture.make(&format!("2.{extension}"), &format!("-ss 4 -i whole.mkv {second}"));
    fixture.concatenate(&format!("clip.{extension}"), &[&first, &second])
}

async fn transcode(fixture: &Fixture, clip: &Path) -> Outputs {
    let job = fixture.plan(clip, VIDEO).await.unwrap();
    fixture.copy_outputs(fixture.runner.run(&job).await.unwrap())
}

async fn assert_whole(fixture: &Fixture, clip: &Path, case: &str) {
    println!("{case}");
    let result = transcode(fixture, clip).await;
    assert_eq!(list_messages(&result), [""; 0]);
    assert_near(probe_duration_s(&result.video()), 8.0, 0.2, case);
    assert_in_sync(&fixture.path("whole.mkv"), &result.video(), 1..8);
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make test"]
async fn both_halves_around_a_second_init_segment_are_kept() {
    let mut fixture = Fixture::new();
    make_reference(&fixture);
    let large = make_boxes(&fixture, "");
    let small = make_boxes(&fixture, "-s 96x54");
    let restarted = make_boxes(&fixture, "-ss 4");

    let clip = fixture.path("clip.mp4");
    for (case, init, fragments) in [
        ("the same", &large[..2], &large[10..]),
        ("smaller", &small[..2], &small[10..]),
        ("the clock restarts without a header", &[][..], &restarted[2..]),
        ("the clock restarts", &restarted[..2], &restarted[2..]),
    ] {
        fs::write(&clip, [&large[..10], init, fragments].concat().concat()).unwrap();
        assert_whole(&fixture, &clip, case).await;
    }

    fixture.edits = Some(r#"{"start_s": 6}"#.to_owned());
    let result = transcode(&fixture, &clip).await;
    assert_near(probe_duration_s(&result.video()), 2.0, 0.2, "a trim of the second half");
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make test"]
async fn tracks_that_continue_under_new_pids_are_joined() {
    let fixture = Fixture::new();
    make_reference(&fixture);

    for (case, options) in [
        ("the clock goes on", "-mpegts_start_pid 512 -output_ts_offset 4"),
        ("another program", "-mpegts_start_pid 512 -mpegts_service_id 7 -mpegts_pmt_start_pid 99"),
        ("the same PIDs, but the clock restarts", ""),
        ("only the audio", "-streamid 1:512 -c:a ac3 -ar 44100"),
    ] {
        let clip = make_halves(&fixture, "ts", H264, &format!("{H264} {options}"));
        assert_whole(&fixture, &clip, case).await;
    }
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make e2e"]
async fn slow_concatenated_files_are_joined_whatever_their_codecs() {
    let fixture = Fixture::new();
    make_reference(&fixture);
    let vp8 = "-c:v libvpx -deadline realtime -c:a libopus";

    for (extension, first, second) in [
        ("mp4", "X264", "X264 -s 256x144 -ar 44100"),
        ("flv", "X264 -c:a aac", "X264 -c:a aac"),
        ("webm", vp8, vp8),
        ("ts", "-c:v mpeg2video -q:v 2", "X264"),
    ] {
        let clip = make_halves(&fixture, extension, first, second);
        assert_whole(&fixture, &clip, extension).await;
    }
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make e2e"]
async fn slow_what_cannot_be_joined_is_reported() {
    let fixture = Fixture::new();
    let reference = make_reference(&fixture);

    // The recorder has stopped in the middle of the fourth fragment.
    let mut boxes = make_boxes(&fixture, "");
    let cut_box = boxes[9][..boxes[9].len() / 2].to_vec();
    let clip = fixture.path("clip.mp4");
    fs::write(&clip, [&boxes[..9], &[cut_box], &boxes[..2], &boxes[10..]].concat().concat())
        .unwrap();
    let result = transcode(&fixture, &clip).await;
    assert!(result.warning_codes().contains(&WarningCode::Truncated));
    assert_in_sync(&reference, &result.video(), 5..8);

    boxes[8].fill(0);
    fs::write(&clip, boxes.concat()).unwrap();
    let result = transcode(&fixture, &clip).await;
    let expected = "The file is cut off or damaged, so a part is missing at 0:03.0.";
    assert_eq!(list_messages(&result), [expected]);

    // The packets of such a fragment cannot be copied.
    let length = boxes[7].len();
    boxes[7][length / 3..].fill(0);
    fs::write(&clip, boxes.concat()).unwrap();
    let result = transcode(&fixture, &clip).await;
    assert_eq!(result.warning_codes(), [WarningCode::Truncated, WarningCode::Incomplete]);

    // A track is added beyond what ffprobe analyses, and ends long before the file does.
    let make = |name, start_s: u32, duration_s: u32, options: &str| {
        let graph = "-filter_complex color=s=32x32:r=5;sine=r=16000";
        let times = format!("-t {duration_s} -output_ts_offset {start_s}");
        fixture.make(name, &format!("{graph}{options} {times} {H264}"))
    };
    let before = make("before.ts", 1, 35, "");
    let added = make("added.ts", 36, 8, ";sine=r=16000");
    let after = make("after.ts", 44, 4, " -muxrate 2M");
    let clip = fixture.concatenate("clip.ts", &[&before, &added, &after]);
    let result = transcode(&fixture, &clip).await;
    assert_eq!(
        list_messages(&result),
        ["A video or audio track that begins midway is left out (PID 258)."]
    );
}
