//! Tests the padding, colours and closed captions of HLS. `web/tests/players.test.ts` plays it.

use std::fs;
use std::path::Path;

use vp_jobs::keys;
use vp_media::model::time::SEGMENT_OFFSET_S;

use crate::fixture::{Fixture, Outputs, VIDEO};
use crate::player::{
    assert_near, decode, decode_frames, find_peak, measure_difference, parse_number, parse_pcm,
    probe, probe_frame_times, probe_video,
};
use crate::visible::make_captioned_clip;

const HLS: &str = "{name: hls.m3u8, kind: hls}";

/// Checks that a rendition lasts from 0 to `end_s`, both in its playlist and in its packets.
fn check_span(result: &Outputs, stem: &str, end_s: f64) {
    let playlist = result.text(&format!("{stem}.m3u8"));
    let parse_duration = |rest: &str| rest.split_once(',').unwrap().0.parse::<f64>().unwrap();
    let durations_s: Vec<f64> = playlist.split("#EXTINF:").skip(1).map(parse_duration).collect();
    assert_near(durations_s.iter().sum(), end_s, 0.1, &playlist);
    assert!(durations_s.iter().all(|duration_s| *duration_s < 10.0), "{playlist}");

    let packets = probe(&result.file(&format!("{stem}.m4s")), "packets", "");
    let mut times_s: Vec<f64> =
        packets.iter().map(|packet| parse_number(&packet["pts_time"])).collect();
    times_s.sort_by(f64::total_cmp);
    assert_near(times_s[0] - SEGMENT_OFFSET_S as f64, 0.0, 0.05, stem);
    assert_near(times_s[times_s.len() - 1] - times_s[0], end_s, 0.15, stem);
    assert!(times_s.windows(2).all(|pair| (0.001..0.1).contains(&(pair[1] - pair[0]))), "{stem}");
}

/// Checks that each frame of a variant shows what the MP4 shows at that time, or else its first or
/// last frame.
fn check_held_frames(mp4: &Path, variant: &Path) {
    let own_frames = decode_frames(mp4);
    let own_times_s = probe_frame_times(mp4);
    let frames = decode_frames(variant);
    let times_s = probe_frame_times(variant);
    assert_eq!(frames.len(), times_s.len());

    for (frame, time_s) in frames.iter().zip(times_s) {
        let time_s = time_s - SEGMENT_OFFSET_S as f64;
        let shown = own_times_s.partition_point(|own_s| *own_s < time_s + 0.001).saturating_sub(1);
        assert!(measure_difference(frame, &own_frames[shown]) < 3.0, "at {time_s} s");
    }
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make test"]
async fn short_and_late_tracks_are_padded_in_hls_but_not_in_an_mp4() {
    let fixture = Fixture::new();
    let clip = fixture.make(
        "clip.mkv",
        "-itsoffset 2 -f lavfi -i testsrc2=size=128x72:rate=25:d=3,hue=b=t-1 \
         -f lavfi -i sine=d=18:r=8000 -itsoffset 7 -f lavfi -i sine=d=2 \
         -map 0 -map 1 -map 2 X264 -g 25 -fps_mode passthrough -c:a flac -ac:a:1 2",
    );
    let outputs = format!("{VIDEO}, {HLS}, {{name: mute.m3u8, kind: hls, mute: true}}");

    let unchunked = fixture.transcode_unchunked(&clip, &outputs).await;
    let chunked = fixture.transcode_chunked(&clip, &outputs).await;

    for result in [&unchunked, &chunked] {
        for stem in ["hls-72p", "hls-audio-1", "hls-audio-2"] {
            check_span(result, stem, 18.0);
        }
        check_span(result, "mute-72p", 5.0);
        check_held_frames(&result.video(), &result.file("hls-72p.m4s"));

        let audio = parse_pcm(&decode(&result.file("hls-audio-2.m4s"), "-ar 8000 -ac 1 -f s16le"));
        let peak = |start_s: usize, end_s: usize| find_peak(&audio[start_s * 8000..end_s * 8000]);
        assert_eq!([peak(0, 6), peak(10, 17)], [0.0, 0.0]);
        assert!(peak(8, 9) > 1000.0);

        assert_eq!(result.finished.video.as_ref().unwrap().frames, 75);
        assert_eq!(decode_frames(&result.video()).len(), 75);
        let packets = probe(&result.video(), "packets", "-select_streams a:1");
        assert_near(parse_number(&packets.last().unwrap()["pts_time"]), 9.0, 0.1, "the MP4");
    }
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make e2e"]
async fn slow_padding_has_the_format_of_any_video_and_the_same_bytes_each_time() {
    let mut fixture = Fixture::new();
    // The padded files are then written in parts.
    fixture.runner.transcoder.part_bytes = 20_000;
    let outputs = "{name: hls.m3u8, kind: hls, video: [{}, {codec: av1, preset: 12}]}";
    let hdr = "-pix_fmt yuv420p10le -color_primaries bt2020 -color_trc smpte2084 \
               -colorspace bt2020nc -chroma_sample_location topleft";

    for (rate, options) in [
        ("30000/1001", "-vf setsar=32/27,setfield=tff -flags +ildct"),
        ("120", "-pix_fmt yuvj420p -chroma_sample_location center"),
        ("24000/1001", hdr),
        ("25", "-vf select=mod(n\\,7) -fps_mode vfr"),
    ] {
        let inputs =
            format!("-f lavfi -i testsrc2=size=128x72:rate={rate}:d=1 -f lavfi -i sine=d=9");
        let clip = fixture.make("clip.mp4", &format!("{inputs} X264 {options}"));
        let result = fixture.transcode_unchunked(&clip, outputs).await;

        for stem in ["hls-72p", "hls-av1-72p"] {
            check_span(&result, stem, 9.0);
            let file = result.file(&format!("{stem}.m4s"));
            assert_eq!(decode_frames(&file).len(), probe_frame_times(&file).len(), "{options}");
        }
        assert_eq!(result.hashes(), fixture.transcode_unchunked(&clip, outputs).await.hashes());
    }
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make test"]
async fn a_ladder_has_one_colour_matrix_while_a_small_mp4_has_that_of_its_size() {
    let fixture = Fixture::new();
    let clip = fixture.make("clip.mp4", "-f lavfi -i testsrc2=size=1280x720:d=0.08 X264");
    let outputs = "{name: video.mp4, kind: transcode, height: 90}, \
                   {name: hls.m3u8, kind: hls, heights: [720, 90]}";
    let result = fixture.transcode_unchunked(&clip, outputs).await;

    let matrices = ["hls-720p.m4s", "hls-90p.m4s", "video.mp4"]
        .map(|name| probe_video(&result.file(name))["color_space"].clone());
    assert_eq!(matrices, ["bt709", "bt709", "smpte170m"]);
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make e2e"]
async fn slow_the_preview_declares_closed_captions_once_a_task_has_met_them() {
    let fixture = Fixture::new();
    let job = fixture.plan(&make_captioned_clip(&fixture), VIDEO).await.unwrap();
    let master = fixture.runner.store.path(&keys::artifact(&job.plan.job, "preview.m3u8"));
    assert!(fs::read_to_string(&master).unwrap().contains("CLOSED-CAPTIONS=NONE"));

    fixture.runner.run_stage(&job.plan, &job.tasks.chunks).await.unwrap();
    assert!(fs::read_to_string(&master).unwrap().contains("TYPE=CLOSED-CAPTIONS"));
}
