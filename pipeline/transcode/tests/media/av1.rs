//! AV1 in MP4 and HLS.

use std::fs;
use std::path::Path;

use crate::fixture::{Cluster, FILM, Made};
use crate::player::{
    assert_near, decode, largest_difference, largest_time_error_s, length_s, packets, times, video,
};

const AV1: &str = "{name: av1.mp4, kind: transcode, video: {codec: av1, preset: 10}}";
const BOTH: &str = "{name: hls.m3u8, kind: hls, video: [{codec: av1, preset: 10}, {codec: h264}]}";

fn durations(made: &Made, playlist: &str) -> Vec<String> {
    let text = made.text(playlist);
    text.lines().filter(|line| line.starts_with("#EXTINF")).map(str::to_owned).collect()
}

#[tokio::test]
#[ignore = "needs ffmpeg and the S3 server: run make e2e"]
async fn slow_av1_has_the_frames_of_h264_and_is_beside_it_in_one_master_playlist() {
    let cluster = Cluster::start().await;
    let clip = cluster.make("clip.mp4", "LONG_VIDEO LONG_AUDIO X264 -g 50");
    let outputs = format!("{FILM}, {AV1}, {BOTH}");
    let ranges = cluster.in_chunks(&clip, &outputs).await;
    for made in [&cluster.whole(&clip, &outputs).await, &ranges] {
        for file in ["av1.mp4", "hls-av1-72p.m3u8"].map(|name| made.file(name)) {
            assert_eq!(video(&file)["codec_name"], "av1");
            assert!(largest_difference(&made.film(), &file) < 3.0);
            assert!(largest_time_error_s(&made.film(), &file) < 0.0001);
        }
        let file = made.file("av1.mp4");
        assert_eq!((times(&file)[0], length_s(&file)), (0.0, 26.0));
        assert!(packets(&file).iter().all(|packet| packet["pts"] == packet["dts"]));
        assert_eq!(durations(made, "hls-av1-72p.m3u8"), durations(made, "hls-72p.m3u8"));
        let master = made.text("hls.m3u8");
        let codecs = Vec::from_iter(master.split("CODECS=\"").skip(1).map(|rest| &rest[..4]));
        assert!(codecs == ["avc1", "av01"] && master.contains("av01.0.00M.08,mp4a"), "{master}");
    }
    let hashes =
        |made: &Made| Vec::from_iter(made.finished.outputs.iter().map(|one| one.sha256.clone()));
    assert_eq!(hashes(&ranges), hashes(&cluster.in_chunks(&clip, &outputs).await));
}

#[tokio::test]
#[ignore = "needs ffmpeg and the S3 server: run make test"]
async fn av1_takes_tiny_frames_and_extreme_frame_rates() {
    let cluster = Cluster::start().await;
    for (source, width, seconds) in [
        ("size=32x18:rate=25:d=1", 114, 1.0),
        ("size=130x74:rate=1/20:d=100", 130, 100.0),
        ("size=128x72:rate=480:d=0.25", 128, 0.25),
    ] {
        let clip = cluster.make("clip.mp4", &format!("-f lavfi -i testsrc={source} X264"));
        let made = cluster.whole(&clip, &format!("{AV1}, {BOTH}")).await;
        let file = made.file("av1.mp4");
        assert_eq!(video(&file)["width"], width);
        assert!(largest_difference(&clip, &file) < 8.0, "{source}");
        assert_near(length_s(&file), seconds, 0.01, source);
    }
}

#[tokio::test]
#[ignore = "needs ffmpeg and the S3 server: run make e2e"]
async fn slow_by_default_av1_has_the_quality_of_h264_and_is_a_quarter_smaller() {
    let cluster = Cluster::start().await;
    let sample = cluster.path("bikes.mp4");
    fs::copy(vp_testkit::components().join("samples/bikes.mp4"), &sample).unwrap();
    let better = "{name: better.mp4, kind: transcode, video: {crf: 20}}";
    let outputs = format!("{FILM}, {better}, {}", AV1.replace(", preset: 10", ""));
    let made = cluster.whole(&sample, &outputs).await;
    let [h264, better, av1] = [made.film(), made.file("better.mp4"), made.file("av1.mp4")]
        .map(|file| (fs::metadata(&file).unwrap().len() as f64, measure_ssim(&file, &sample)));
    assert!(av1.1 > h264.1 - 0.001, "{av1:?} against {h264:?}");
    // Sizes compare only at equal SSIM. In dB it is about linear in the logarithm of the size.
    let gain = |ssim: f64| ((1.0 - h264.1) / (1.0 - ssim)).ln();
    let equal_size = h264.0 * (better.0 / h264.0).powf(gain(av1.1) / gain(better.1));
    assert!(av1.0 < equal_size * 0.75, "{av1:?} against {equal_size}, from {h264:?}, {better:?}");
}

#[tokio::test]
#[ignore = "needs ffmpeg and the S3 server: run make test"]
async fn av1_keeps_its_limit_where_frames_come_faster_than_on_average() {
    const LIMIT_KBPS: f64 = 200.0;
    let cluster = Cluster::start().await;
    let grain = "-f lavfi -i color=gray:s=128x72:r=25:d=16,noise=c0s=50:c0f=t";
    let two_slides = "-vf select='gte(t,12)+not(mod(n,150))' -fps_mode vfr";
    let clip = cluster.make("clip.mp4", &format!("{grain} {two_slides} X264 -bf 0"));
    let hls = "{name: hls.m3u8, kind: hls, video: {codec: av1, preset: 12}}";

    for made in [cluster.whole(&clip, hls).await, cluster.in_chunks(&clip, hls).await] {
        let playlist = made.text("hls-av1-72p.m3u8");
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

/// The mean of all frames.
fn measure_ssim(file: &Path, source: &Path) -> f64 {
    let lines = decode(file, &format!("-i {} -lavfi ssim=stats_file=- -f null", source.display()));
    let lines = String::from_utf8(lines).unwrap();
    let value = |rest: &str| rest.split(' ').next().unwrap().parse::<f64>().unwrap();
    lines.split("All:").skip(1).map(value).sum::<f64>() / lines.lines().count() as f64
}
