//! Checks that MXF is split by its index alone, with the result of the unchunked task.

use std::fs;

use crate::chunks::{build_index_only_settings, compare};
use crate::fixture::{Fixture, VIDEO};
use crate::player::{assert_near, probe_frame_times};

const NTSC_VIDEO: &str = "-f lavfi -i testsrc2=size=128x96:rate=30000/1001:duration=26";
/// The GOPs are open, and the frames are interlaced.
const XDCAM: &str = "-c:v mpeg2video -pix_fmt yuv422p -g 15 -bf 2 -flags +ildct+ilme \
    -vf setfield=tff -c:a pcm_s24le -timecode 10:00:00:00";

fn create_fixture() -> Fixture {
    let mut fixture = Fixture::new();
    fixture.settings = build_index_only_settings();
    fixture
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make e2e"]
async fn slow_long_gop_mxf_is_chunked_also_with_a_trim() {
    let mut fixture = create_fixture();
    let mono_tracks = "-map 0 -map 1 -map 1 -map 1 -map 1";
    let clip = fixture.make("clip.mxf", &format!("{NTSC_VIDEO} LONG_AUDIO {mono_tracks} {XDCAM}"));
    compare(&fixture, &clip).await;

    fixture.edits = Some(r#"{"start_s": 16.98, "end_s": 23}"#.to_owned());
    compare(&fixture, &clip).await;
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make e2e"]
async fn slow_intra_frame_mxf_is_chunked() {
    let fixture = create_fixture();
    // DNxHR has an index without entries, because all its frames have the same size. It is
    // BT.709, so a narrower video would pass `zscale`, whose output depends on the threads.
    for (name, codec) in [
        ("dnxhr.mxf", "-t 16 -s 1280x128 -c:v dnxhd -profile:v dnxhr_lb -pix_fmt yuv422p -ac 2"),
        ("prores.mxf", "-c:v prores"),
    ] {
        compare(&fixture, &fixture.make(name, &format!("{NTSC_VIDEO} LONG_AUDIO {codec}"))).await;
    }
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make e2e"]
async fn slow_h264_whose_index_lacks_the_order_of_frames_plays_evenly() {
    let fixture = create_fixture();
    for (name, options) in [
        ("closed.mxf", "-g 40"),
        ("open.mxf", "-x264-params open-gop=1:keyint=24:scenecut=0:b-adapt=0:interlaced=1"),
    ] {
        let clip = fixture.make(name, &format!("LONG_VIDEO -s 128x96 X264 {options}"));
        let times_s = probe_frame_times(&compare(&fixture, &clip).await.video());

        assert_eq!(times_s.len(), 650, "{name}");
        for (number, time_s) in times_s.iter().enumerate() {
            assert_near(time_s - times_s[0], number as f64 / 25.0, 0.001, name);
        }
    }
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make e2e"]
async fn slow_doubtful_mxf_gets_one_task_and_says_why() {
    let fixture = Fixture::new();
    let atom = fixture.make("atom.mxf", "LONG_VIDEO -c:v mpeg2video -f mxf_opatom");
    let truncated = fixture.make("truncated.mxf", "LONG_VIDEO LONG_AUDIO -c:v mpeg2video");
    let bytes = fs::read(&truncated).unwrap();
    fs::write(&truncated, &bytes[..bytes.len() * 3 / 4]).unwrap();

    for clip in [atom, truncated] {
        let tasks = fixture.plan(&clip, VIDEO).await.unwrap().tasks;
        assert!(tasks.chunks.is_empty(), "{}", clip.display());
        assert_eq!(tasks.unchunked_reason.unwrap(), "it has no index by which vp can split it");
    }
}
