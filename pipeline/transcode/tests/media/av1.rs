//! Tests AV1 in MP4 and HLS.

use std::fs;
use std::path::Path;

use crate::fixture::{Fixture, Outputs, VIDEO};
use crate::player::{
    assert_near, compare_frame_times_s, compare_frames, decode, probe_duration_s,
    probe_frame_times, probe_packets, probe_video,
};

const AV1: &str = "{name: av1.mp4, kind: transcode, video: {codec: av1, preset: 10}}";
const BOTH: &str = "{name: hls.m3u8, kind: hls, video: [{codec: av1, preset: 10}, {codec: h264}]}";

fn list_segment_durations(result: &Outputs, playlist: &str) -> Vec<String> {
    let text = result.text(playlist);
    text.lines().filter(|line| line.starts_with("#EXTINF")).map(str::to_owned).collect()
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make e2e"]
async fn slow_av1_has_the_frames_of_h264_and_is_beside_it_in_one_master_playlist() {
    let fixture = Fixture::new();
    let clip = fixture.make("clip.mp4", "LONG_VIDEO LONG_AUDIO X264 -g 50");
    let outputs = format!("{VIDEO}, {AV1}, {BOTH}");

    let chunked = fixture.transcode_chunked(&clip, &outputs).await;
    let unchunked = fixture.transcode_unchunked(&clip, &outputs).await;

    for result in [&unchunked, &chunked] {
        for file in ["av1.mp4", "hls-av1-72p.m3u8"].map(|name| result.file(name)) {
            assert_eq!(probe_video(&file)["codec_name"], "av1");
            assert!(compare_frames(&result.video(), &file) < 3.0);
            assert!(compare_frame_times_s(&result.video(), &file) < 0.0001);
        }

        let file = result.file("av1.mp4");
        assert_eq!(probe_frame_times(&file)[0], 0.0);
        assert_eq!(probe_duration_s(&file), 26.0);
        assert!(probe_packets(&file).iter().all(|packet| packet["pts"] == packet["dts"]));

        assert_eq!(
            list_segment_durations(result, "hls-av1-72p.m3u8"),
            list_segment_durations(result, "hls-72p.m3u8")
        );
        let master = result.text("hls.m3u8");
        let codecs: Vec<_> = master.split("CODECS=\"").skip(1).map(|rest| &rest[..4]).collect();
        assert_eq!(codecs, ["avc1", "av01"], "{master}");
        assert!(master.contains("av01.0.00M.08,mp4a"), "{master}");
    }

    let repeated = fixture.transcode_chunked(&clip, &outputs).await;
    assert_eq!(chunked.hashes(), repeated.hashes());
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make test"]
async fn av1_takes_tiny_frames_and_extreme_frame_rates() {
    let fixture = Fixture::new();
    for (source, width, duration_s) in [
        ("size=32x18:rate=25:d=1", 114, 1.0),
        ("size=130x74:rate=1/20:d=100", 130, 100.0),
        ("size=128x72:rate=480:d=0.25", 128, 0.25),
    ] {
        let clip = fixture.make("clip.mp4", &format!("-f lavfi -i testsrc={source} X264"));
        let result = fixture.transcode_unchunked(&clip, &format!("{AV1}, {BOTH}")).await;

        let file = result.file("av1.mp4");
        assert_eq!(probe_video(&file)["width"], width);
        assert!(compare_frames(&clip, &file) < 8.0, "{source}");
        assert_near(probe_duration_s(&file), duration_s, 0.01, source);
    }
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make e2e"]
async fn slow_by_default_av1_has_the_quality_of_h264_and_is_a_sixth_smaller() {
    let fixture = Fixture::new();
    let sample = fixture.path("bikes.mp4");
    fs::copy(vp_testkit::components().join("samples/bikes.mp4"), &sample).unwrap();
    let better = "{name: better.mp4, kind: transcode, video: {crf: 20}}";
    let outputs = format!("{VIDEO}, {better}, {}", AV1.replace(", preset: 10", ""));
    let result = fixture.transcode_unchunked(&sample, &outputs).await;

    let h264 = measure_encoding(&result.video(), &sample);
    let better = measure_encoding(&result.file("better.mp4"), &sample);
    let av1 = measure_encoding(&result.file("av1.mp4"), &sample);
    assert!(av1.ssim > h264.ssim - 0.001, "{av1:?} against {h264:?}");

    // File sizes are comparable only at equal quality, so this estimates the size of H.264 at the
    // SSIM of AV1. SSIM in dB is about linear in the logarithm of the size.
    let gain = |ssim: f64| ((1.0 - h264.ssim) / (1.0 - ssim)).ln();
    let exponent = gain(av1.ssim) / gain(better.ssim);
    let equivalent_bytes = h264.bytes * (better.bytes / h264.bytes).powf(exponent);
    assert!(
        av1.bytes < equivalent_bytes * 0.83,
        "{av1:?} against {equivalent_bytes}, from {h264:?}, {better:?}"
    );
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make e2e"]
async fn slow_av1_keeps_its_limit_where_frames_come_faster_than_on_average() {
    const LIMIT_KBPS: f64 = 200.0;
    let fixture = Fixture::new();
    let grain = "-f lavfi -i color=gray:s=128x72:r=25:d=16,noise=c0s=50:c0f=t";
    let two_slides = "-vf select='gte(t,12)+not(mod(n,150))' -fps_mode vfr";
    let clip = fixture.make("clip.mp4", &format!("{grain} {two_slides} X264 -bf 0"));
    let hls = "{name: hls.m3u8, kind: hls, video: {codec: av1, preset: 12}}";

    for result in
        [fixture.transcode_unchunked(&clip, hls).await, fixture.transcode_chunked(&clip, hls).await]
    {
        let playlist = result.text("hls-av1-72p.m3u8");
        let read_number = |text: &str, end| text.split_once(end).unwrap().0.parse::<f64>().unwrap();
        let segment_kbps = playlist.split("BYTERANGE:").skip(1).map(|segment| {
            let bytes = read_number(segment, '@');
            let duration_s = read_number(segment.split_once("EXTINF:").unwrap().1, ',');
            bytes * 8.0 / 1000.0 / duration_s
        });
        let peak_kbps = segment_kbps.reduce(f64::max).unwrap();
        assert!(peak_kbps < 1.3 * LIMIT_KBPS, "{playlist}");
    }
}

#[derive(Debug)]
struct Encoding {
    bytes: f64,
    ssim: f64,
}

/// Returns a file's size, and the mean SSIM of its frames against the source.
fn measure_encoding(file: &Path, source: &Path) -> Encoding {
    let options = format!("-i {} -lavfi ssim=stats_file=- -f null", source.display());
    let statistics = String::from_utf8(decode(file, &options)).unwrap();
    let parse_ssim = |rest: &str| rest.split(' ').next().unwrap().parse::<f64>().unwrap();
    let total_ssim: f64 = statistics.split("All:").skip(1).map(parse_ssim).sum();

    Encoding {
        bytes: fs::metadata(file).unwrap().len() as f64,
        ssim: total_ssim / statistics.lines().count() as f64,
    }
}
