//! Tests colour tags that ffmpeg 7 or 8 refuses. Most of these faults do not show with ffmpeg 5.

use std::fs;
use std::path::Path;

use vp_media::live::Protocol;

use crate::fixture::{Fixture, VIDEO};
use crate::live;
use crate::player::decode;

const POSTER: &str = "{name: poster.jpg, kind: poster}";
const RED: [u8; 3] = [200, 40, 40];
const RESERVED: &str = "matrix_coefficients=3:colour_primaries=3:transfer_characteristics=3";

fn build_red_input(duration_s: f64) -> String {
    format!("-f lavfi -i color=0xc82828:s=128x72:r=25:d={duration_s}")
}

#[track_caller]
fn assert_red(path: &Path, context: &str) {
    let pixel = decode(path, "-frames:v 1 -vf format=rgb24,scale=1:1:flags=neighbor -f rawvideo");
    let is_red = pixel.len() == 3 && pixel.iter().zip(RED).all(|(a, b)| a.abs_diff(b) <= 5);
    assert!(is_red, "{context}, {}: {pixel:?}", path.display());
}

async fn check_unchunked(fixture: &Fixture, clip: &Path, context: &str) {
    let result = fixture.transcode_unchunked(clip, &format!("{VIDEO}, {POSTER}")).await;
    assert_red(&result.video(), context);
    assert_red(&result.file("poster.jpg"), context);
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make e2e"]
async fn slow_reserved_colour_tags_are_ignored_in_any_codec() {
    let fixture = Fixture::new();
    for (name, options) in [
        ("clip.mp4", &*format!("X264 -bsf:v h264_metadata={RESERVED}")),
        ("clip.mkv", &format!("-c:v libx265 -bsf:v hevc_metadata={RESERVED}")),
        ("clip.ts", &format!("-c:v mpeg2video -bsf:v mpeg2_metadata={RESERVED}")),
        ("clip.webm", "-c:v libvpx-vp9 -bsf:v vp9_metadata=color_space=6"),
        ("clip.mp4", "-c:v libsvtav1 -bsf:v av1_metadata=matrix_coefficients=3"),
        ("clip.mp4", "X264 -bsf:v h264_metadata=colour_primaries=3"),
        ("clip.mp4", "X264 -bsf:v h264_metadata=transfer_characteristics=9"),
        // These mean RGB, YCgCo and ICtCp.
        ("clip.mp4", "X264 -bsf:v h264_metadata=matrix_coefficients=0"),
        ("clip.mp4", "X264 -bsf:v h264_metadata=matrix_coefficients=8"),
        ("clip.mp4", "X264 -bsf:v h264_metadata=matrix_coefficients=14"),
    ] {
        let clip = fixture.make(name, &format!("{} {options}", build_red_input(0.2)));
        check_unchunked(&fixture, &clip, options).await;
    }
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make e2e"]
async fn slow_reserved_colour_tags_are_ignored_in_chunks_broadcasts_and_truncated_files() {
    let fixture = Fixture::new();
    let tone = "-f lavfi -i sine=d=17 -map 1 -map 0";
    let codec = format!("X264 -g 25 -bsf:v h264_metadata={RESERVED} -movflags +faststart");
    let clip = fixture.make("clip.mp4", &format!("{} {tone} {codec}", build_red_input(17.0)));
    assert_red(&fixture.transcode_chunked(&clip, VIDEO).await.video(), "chunks");

    let recordings = live::record(&fixture, Protocol::Rtmp, "-i clip.mp4 -t 2 -c copy");
    let (plan, segments) =
        live::ingest_with(&fixture, vp_media::live::recipe(), &[recordings]).await;
    assert_red(&live::transcode(&fixture, &plan, &segments).await.file("hls.m3u8"), "live");

    let short = fixture.make("short.mp4", &format!("{} {codec}", build_red_input(1.0)));
    let bytes = fs::read(&short).unwrap();
    fs::write(&short, &bytes[..bytes.len() - 3]).unwrap();
    check_unchunked(&fixture, &short, "truncated").await;
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make e2e"]
async fn slow_untagged_prores_survives_a_damaged_frame() {
    let fixture = Fixture::new();
    let options = "-c:v prores_ks -movflags +faststart";
    let clip = fixture.make("clip.mov", &format!("{} {options}", build_red_input(1.0)));

    let mut bytes = fs::read(&clip).unwrap();
    let middle = bytes.len() / 2;
    let frame = middle + bytes[middle..].windows(4).position(|tag| tag == b"icpf").unwrap() - 4;
    bytes[frame..frame + 100].fill(0);
    fs::write(&clip, bytes).unwrap();
    check_unchunked(&fixture, &clip, "damaged").await;
}
