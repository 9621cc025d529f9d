//! Tests that nothing visible is lost without a warning: transparency, levels and closed captions.

use std::fs;
use std::path::{Path, PathBuf};

use vp_media::model::warning::WarningCode;

use crate::fixture::{Fixture, Outputs, VIDEO};
use crate::player::{call, decode};

const POSTER: &str = "{name: poster.jpg, kind: poster}";
/// The words of [`make_captioned_clip`].
pub const CAPTION_WORDS: [&str; 4] = ["ALFA", "ECHO", "GOLF", "KILO"];

/// Checks the green of the first frame in the middle of each of four vertical stripes.
#[track_caller]
fn assert_stripes(path: &Path, expected: [u8; 4], context: &str) {
    let row = decode(path, "-frames:v 1 -vf format=rgb24,scale=12:1:flags=neighbor -f rawvideo");
    let actual = [1, 4, 7, 10].map(|pixel| row[3 * pixel + 1]);
    let is_close =
        actual.iter().zip(expected).all(|(actual, expected)| actual.abs_diff(expected) <= 4);
    assert!(is_close, "{context}, {}: {actual:?} instead of {expected:?}", path.display());
}

/// All pixels are white, and only their opacity differs.
async fn check_transparency(cases: &[(&str, &str)]) {
    let fixture = Fixture::new();
    let stripes = "color=s=128x64:d=0.2,format=gbrap,geq=r=255:g=255:b=255:a=85*floor(X/32)";
    for (name, codec) in cases {
        let clip = fixture.make(name, &format!("-f lavfi -i {stripes} {codec}"));
        let result = fixture.transcode_unchunked(&clip, &format!("{VIDEO}, {POSTER}")).await;

        for file in [result.video(), result.file("poster.jpg")] {
            assert_stripes(&file, [0, 85, 170, 255], codec);
        }
    }
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make test"]
async fn transparent_pixels_become_black() {
    check_transparency(&[("clip.mov", "-c:v prores_ks -pix_fmt yuva444p10le")]).await;
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make e2e"]
async fn slow_transparent_pixels_become_black_in_any_format() {
    check_transparency(&[
        ("clip.mov", "-c:v qtrle"),
        ("clip.mov", "-c:v png -pix_fmt rgba64be"),
        ("clip.mov", "-c:v png -pix_fmt ya8"),
        ("clip.mkv", "-c:v ffv1 -vf scale=out_range=pc,format=yuva420p -color_range pc"),
        ("clip.webm", "-c:v libvpx -pix_fmt yuva420p -auto-alt-ref 0"),
        ("clip.webm", "-c:v libvpx-vp9 -pix_fmt yuva420p"),
    ])
    .await;
}

/// Runs a job as the driver does, for 17 s of white frames with this expression as their alpha.
async fn transcode_white(fixture: &Fixture, name: &str, codec: &str, alpha: &str) -> Outputs {
    let white = format!("color=s=128x64:r=1:d=17,format=gbrap,geq=r=255:g=255:b=255:a={alpha}");
    let clip = fixture.make(name, &format!("-f lavfi -i {white} -c:v {codec}"));
    let job = fixture.plan(&clip, VIDEO).await.unwrap();
    assert_eq!(job.tasks.chunks.is_empty(), name == "clip.avi", "{:?}", job.tasks.unchunked_reason);
    fixture.copy_outputs(fixture.runner.run(&job).await.unwrap())
}

async fn check_screen_recording(name: &str, codec: &str, alpha: &str) {
    let result = transcode_white(&Fixture::new(), name, codec, alpha).await;
    assert_stripes(&result.video(), [255; 4], codec);
    assert_eq!(result.warning_codes(), [WarningCode::AlphaIgnored]);
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make test"]
async fn a_screen_recording_does_not_become_black() {
    check_screen_recording("clip.mov", "png", "0").await;
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make e2e"]
async fn slow_alpha_is_ignored_in_any_format_unless_some_frame_is_visible() {
    let pointer = "255*not(floor(X/2)+floor(Y/2))";
    for (name, codec, alpha) in [
        ("clip.avi", "rawvideo -pix_fmt bgra", pointer),
        ("clip.avi", "utvideo -pix_fmt gbrap", "0"),
        ("clip.mkv", "ffv1 -pix_fmt bgra", "0"),
        ("clip.mov", "prores_ks -pix_fmt yuva444p10le", "0"),
        ("clip.webm", "libvpx-vp9 -pix_fmt yuva420p -g 2", "0"),
    ] {
        check_screen_recording(name, codec, alpha).await;
    }

    let fixture = Fixture::new();
    for name in ["clip.mov", "clip.avi"] {
        let late_title = transcode_white(&fixture, name, "png", "255*floor(N/16)").await;
        assert_stripes(&late_title.video(), [0; 4], name);
        assert_eq!(late_title.warning_codes(), []);
    }

    let fading_title = "255*not(N)";
    transcode_white(&fixture, "clip.mov", "png", fading_title).await;
    let result = fixture.transcode_chunked(&fixture.path("clip.mov"), VIDEO).await;
    assert_eq!(result.warning_codes(), []);
}

/// The outputs have the source's size and a smaller one, because ffmpeg converts these differently.
async fn check_levels(cases: &[(&str, &str, &str)]) {
    let fixture = Fixture::new();
    let level = "85*floor(X/64)";
    let stripes = format!("color=s=256x160:d=0.2,format=gbrp,geq=r={level}:g={level}:b={level}");
    let outputs = format!("{VIDEO}, {POSTER}, {{name: small.mp4, kind: transcode, height: 144}}");

    for (pixel_format, range, matrix) in cases {
        let filters = format!("scale=out_range={range},format={pixel_format}");
        let tags = format!("-color_range {range} -colorspace {matrix}");
        let clip =
            fixture.make("clip.mkv", &format!("-f lavfi -i {stripes},{filters} -c:v ffv1 {tags}"));
        let result = fixture.transcode_unchunked(&clip, &outputs).await;

        for name in ["video.mp4", "small.mp4", "poster.jpg"] {
            assert_stripes(
                &result.file(name),
                [0, 85, 170, 255],
                &format!("{pixel_format} {tags}"),
            );
        }
    }
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make test"]
async fn full_range_video_keeps_its_levels() {
    check_levels(&[("yuv420p10le", "pc", "bt709")]).await;
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make e2e"]
async fn slow_levels_stay_in_any_pixel_format() {
    check_levels(&[
        ("yuv420p", "pc", "bt709"),
        ("yuv420p", "pc", "smpte170m"),
        ("yuv422p10le", "pc", "smpte170m"),
        ("yuv444p12le", "pc", "bt709"),
        ("yuv444p16le", "tv", "bt709"),
        ("yuv420p10le", "pc", "bt2020nc -color_primaries bt2020"),
        ("gray", "pc", "bt709"),
        ("gray10le", "pc", "smpte170m"),
    ])
    .await;
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make test"]
async fn dolby_vision_without_a_compatible_layer_is_reported() {
    let fixture = Fixture::new();
    for (profile, compatibility, expected) in [(5, 0, &[WarningCode::DolbyVision][..]), (8, 1, &[])]
    {
        let clip = fixture.make("clip.mp4", "-f lavfi -i color=s=64x64:d=0.2 X264");

        // The configuration record takes the place of the box `btrt`, whose body is long enough.
        let mut bytes = fs::read(&clip).unwrap();
        let start = bytes.windows(4).rposition(|window| window == b"btrt").unwrap();
        let record = [&b"dvcC"[..], &[1, 0, profile << 1, 0b1101, compatibility << 4]].concat();
        bytes[start..start + record.len()].copy_from_slice(&record);
        fs::write(&clip, bytes).unwrap();

        let result = fixture.transcode_unchunked(&clip, VIDEO).await;
        assert_eq!(result.warning_codes(), expected, "profile {profile}");
    }
}

/// Makes 18 s of H.264 with CEA-608 captions, which begin late and cross the boundaries of chunks.
pub fn make_captioned_clip(fixture: &Fixture) -> PathBuf {
    let video = "-f lavfi -i color=gray:s=128x72:r=30000/1001:d=18";
    let bare =
        fs::read(fixture.make("bare.h264", &format!("{video} X264 -bf 0 -threads 1"))).unwrap();

    // These commands load a caption, clear its memory, choose a row, show it and remove it.
    let [load, erase, row, show, clear] = [0x20, 0x2e, 0x70, 0x2f, 0x2c].map(|code| [0x14, code]);
    let mut pairs = vec![[0_u8; 2]; 540];
    for (frame, word) in [56, 236, 350, 476].into_iter().zip(CAPTION_WORDS) {
        let (letters, _) = word.as_bytes().as_chunks::<2>();
        pairs[frame..frame + 6].copy_from_slice(&[load, erase, row, letters[0], letters[1], show]);
        pairs[frame + 40] = clear;
    }

    // Each frame gets an SEI message with one pair of bytes (ATSC A/53, part 4).
    let add_parity =
        |byte: u8| if byte.count_ones().is_multiple_of(2) { byte | 0x80 } else { byte };
    let mut pairs = pairs.into_iter().enumerate();
    let mut captioned = Vec::new();
    for (position, byte) in bare.iter().enumerate() {
        let begins_frame = matches!(bare[position..], [0, 0, 1, 0x41 | 0x65, ..]);
        if begins_frame && let Some((50.., pair)) = pairs.next() {
            captioned.extend(b"\0\0\x01\x06\x04\x0e\xb5\0\x31GA94\x03\x41\xff\xfc");
            captioned.extend(pair.map(add_parity));
            captioned.extend([0xff, 0x80]);
        }
        captioned.push(*byte);
    }
    fs::write(fixture.path("captioned.h264"), captioned).unwrap();
    fixture.make("captioned.mp4", "-r 30000/1001 -i captioned.h264 X264 -g 30")
}

/// Returns those of the [`CAPTION_WORDS`] that the closed captions of a video show.
pub fn read_caption_words(path: &Path) -> Vec<&'static str> {
    let name = path.file_name().unwrap().display();
    let arguments = format!("-nostdin -f lavfi -i movie={name}[out0+subcc] -f webvtt -");
    let webvtt = String::from_utf8(call("ffmpeg", path.parent().unwrap(), &arguments)).unwrap();
    CAPTION_WORDS.into_iter().filter(|word| webvtt.contains(word)).collect()
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make test"]
async fn closed_captions_are_kept_in_h264_and_reported_for_av1_and_trims() {
    let mut fixture = Fixture::new();
    let clip = make_captioned_clip(&fixture);

    let result = fixture.transcode_chunked(&clip, VIDEO).await;
    assert_eq!(read_caption_words(&result.video()), CAPTION_WORDS);
    assert_eq!(result.warning_codes(), []);

    let av1 = "{name: video.mp4, kind: transcode, video: {codec: av1}}";
    let result = fixture.transcode_unchunked(&clip, av1).await;
    assert_eq!(result.warning_codes(), [WarningCode::ClosedCaptionsLost]);

    let slower = "{name: video.mp4, kind: transcode, video: {max_fps: 15}}";
    let result = fixture.transcode_unchunked(&clip, slower).await;
    assert_eq!(result.warning_codes(), [WarningCode::ClosedCaptionsLost]);

    fixture.edits = Some(r#"{"start_s": 2.5, "end_s": 5}"#.to_owned());
    let result = fixture.transcode_unchunked(&clip, VIDEO).await;
    assert_eq!(result.warning_codes(), [WarningCode::ClosedCaptionsLost]);
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make e2e"]
async fn slow_closed_captions_of_interlaced_television_are_kept() {
    let fixture = Fixture::new();
    make_captioned_clip(&fixture);
    let arguments = "-i captioned.mp4 -vf setfield=tff -c:v mpeg2video -flags +ildct -bf 2";
    let clip = fixture.make("clip.ts", arguments);
    let outputs = format!("{VIDEO}, {{name: hls.m3u8, kind: hls}}");

    for result in [
        fixture.transcode_chunked(&clip, &outputs).await,
        fixture.transcode_unchunked(&clip, &outputs).await,
    ] {
        assert_eq!(read_caption_words(&result.video()), CAPTION_WORDS);
        assert_eq!(read_caption_words(&result.file("hls-72p.m4s")), CAPTION_WORDS);
        assert!(result.text("hls.m3u8").contains("TYPE=CLOSED-CAPTIONS"));
    }
}
