//! Checks that vp encodes only what a viewer gains from, and that a viewer misses nothing.

use std::fs;
use std::path::{Path, PathBuf};

use vp_media::model::renditions::Renditions;

use crate::fixture::{Fixture, Outputs, VIDEO, set_display_matrix};
use crate::player::{
    assert_near, compare_frame_times_s, decode, decode_samples, measure_difference, parse_number,
    probe_duration_s, probe_frame_times, probe_packets,
};

const HLS: &str = "{name: hls.m3u8, kind: hls}";
/// An encode of this would be larger.
const SMALL: &str = "X264 -crf 32 -g 50";

fn explain(outputs: &Outputs) -> String {
    let sentences = outputs.finished.tracks.iter().flat_map(|track| track.decisions.clone());
    Vec::from_iter(sentences).join("\n")
}

async fn transcode(fixture: &Fixture, clip: &Path, outputs: &str) -> Outputs {
    let job = fixture.plan(clip, outputs).await.unwrap();
    fixture.copy_outputs(fixture.runner.run(&job).await.unwrap())
}

async fn plan_renditions(fixture: &Fixture, clip: &Path, outputs: &str) -> Renditions {
    let spec = fixture.plan(clip, outputs).await.unwrap().plan.spec;
    Renditions::new(&spec.recipe, &spec.source.unwrap()).unwrap()
}

fn hash_frames(path: &Path) -> Vec<u8> {
    decode(path, "-map 0:v -fps_mode passthrough -f md5")
}

fn list_keyframe_times(path: &Path) -> Vec<f64> {
    let packets = probe_packets(path);
    let keyframes = packets.iter().filter(|packet| packet["flags"].as_str().unwrap().contains('K'));
    keyframes.map(|packet| parse_number(&packet["pts_time"])).collect()
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make test"]
async fn a_video_that_fits_is_copied_without_its_private_data() {
    let fixture = Fixture::new();
    let secret = "-metadata location=+48.1+011.5/ \
        -bsf:v h264_metadata=sei_user_data=086f3693-b7b3-4f2c-9653-21492feee5b8+at-home";
    let outputs = format!("{VIDEO}, {{name: hls.m3u8, kind: hls, heights: [180, 90]}}");

    for (name, duration_s) in [("long.mp4", 26), ("short.mov", 6)] {
        let video = "-f lavfi -i testsrc2=size=192x108:rate=25";
        let arguments = format!("{video} LONG_AUDIO -t {duration_s} {SMALL} -b:a 64k {secret}");
        let clip = fixture.make(name, &arguments);
        let outputs = fixture.transcode_chunked(&clip, &outputs).await;

        assert_eq!(explain(&outputs).matches("is copied").count(), 4, "{}", explain(&outputs));
        for copy in [outputs.video(), outputs.file("hls-108p.m4s")] {
            assert_eq!(hash_frames(&copy), hash_frames(&clip));
            assert!(compare_frame_times_s(&clip, &copy) < 1e-4);
            let text = String::from_utf8_lossy(&fs::read(copy).unwrap()).into_owned();
            assert!(["at-home", "+48.1", "x264"].iter().all(|word| !text.contains(word)));
        }

        let [original, copy] =
            [&clip, &outputs.video()].map(|path| decode_samples(path, 0, 48_000));
        assert!(copy == original, "{} instead of {} samples", copy.len(), original.len());
        let segments = ["hls-108p.m3u8", "hls-90p.m3u8"].map(|name| {
            let playlist = outputs.text(name);
            Vec::from_iter(playlist.lines().filter(|line| line.contains("INF")).map(str::to_owned))
        });
        assert_eq!(segments[0], segments[1]);
    }
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make test"]
async fn a_video_is_encoded_unless_a_copy_is_as_good() {
    let mut fixture = Fixture::new();
    let make = |options: &str| {
        fixture.make("clip.mp4", &format!("LONG_VIDEO LONG_AUDIO -t 12 {SMALL} {options}"))
    };
    let assert_reason = async |fixture: &Fixture, clip: &Path, settings: &str, reason: &str| {
        let output = format!("{{name: a.mp4, kind: transcode, {settings}}}");
        let notes = plan_renditions(fixture, clip, &output).await.decisions.notes;
        let is_stated = |(_, note): &(usize, String)| note.contains(&format!("encoded, {reason}"));
        assert!(notes.iter().any(is_stated), "{reason}: {notes:?}");
    };

    for (options, reason) in [
        ("-crf 17", "because that needs about"),
        ("-crf 1 -vf noise=alls=90:allf=t", "because its bitrate is high"),
        ("-pix_fmt yuvj420p", "because not every player shows its colours"),
        ("-pix_fmt yuv420p10le", "because not every player takes its profile"),
        ("-flags +ildct", "because it is interlaced"),
        ("-x264-params open-gop=1:b-adapt=0", "because it has open GOPs"),
        (
            "-x264-params intra-refresh=1:bframes=0:keyint=10",
            "because not all of its keyframes are IDR",
        ),
        ("-bsf:v h264_metadata=crop_bottom=20", "because it is rotated, cropped"),
        ("-g 999", "because it has too few keyframes"),
        ("-af aresample=22050", "because it is not AAC-LC"),
    ] {
        assert_reason(&fixture, &make(options), "", reason).await;
    }

    let clip = make("");
    for (settings, reason) in [
        ("video: {copy: false}", "because the recipe asks"),
        ("audio: {copy: false}", "because the recipe asks"),
        ("audio: {bitrate_kbps: 32}", "because that needs about 32"),
        ("video: {max_fps: 15}", "because its frame rate is limited"),
        ("effect: grayscale", "because it gets an effect"),
    ] {
        assert_reason(&fixture, &clip, settings, reason).await;
    }

    let png = fs::read(fixture.make("logo.png", "SHORT_VIDEO -frames:v 1")).unwrap();
    let image = fixture.runner.add_watermark(png).await.unwrap();
    for (edits, reason) in [
        (format!(r#"{{"watermark": {{"image": "{image}"}}}}"#), "because it gets a watermark"),
        (r#"{"start_s": 2}"#.to_owned(), "because it is trimmed"),
        (r#"{"loudness_lufs": -16}"#.to_owned(), "because its loudness is set"),
    ] {
        fixture.edits = Some(edits);
        assert_reason(&fixture, &clip, "", reason).await;
    }

    fixture.edits = None;
    set_display_matrix(&clip, [-1, 0, 0, -1]);
    assert_reason(&fixture, &clip, "", "because it is rotated").await;
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make test"]
async fn damage_that_the_trial_misses_is_not_passed_on_to_players() {
    let fixture = Fixture::new();
    let clip = fixture.make("clip.mp4", &format!("LONG_VIDEO {SMALL}"));
    let packets = probe_packets(&clip);
    let last_keyframe =
        packets.iter().rfind(|packet| packet["flags"].as_str().unwrap().contains('K'));
    let position = parse_number(&last_keyframe.unwrap()["pos"]) as usize;
    let mut bytes = fs::read(&clip).unwrap();
    bytes[position + 100..position + 400].fill(0xff);
    fs::write(&clip, bytes).unwrap();

    assert!(plan_renditions(&fixture, &clip, VIDEO).await.copies_video());
    let outputs = transcode(&fixture, &clip, VIDEO).await;

    assert!(explain(&outputs).contains("its chunks have failed"), "{}", explain(&outputs));
    decode(&outputs.video(), "-xerror -f null");
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make test"]
async fn a_ladder_has_the_heights_that_a_viewer_gains_from_or_that_the_recipe_lists() {
    let fixture = Fixture::new();
    let listed = "{name: hls.m3u8, kind: hls, heights: [1080, 720, 480, 360]}";
    for (source, outputs, expected) in [
        ("testsrc2=642x360:d=1", HLS, vec![360]),
        ("testsrc2=642x360:d=1", listed, vec![360, 358]),
        ("testsrc2=1366x768:d=1", HLS, vec![768, 480, 360]),
        ("smptebars=1280x720:d=5", HLS, vec![720]),
        ("smptebars=1280x720:d=5", listed, vec![720, 480, 360]),
        ("testsrc2=854x480:d=5", HLS, vec![480, 360]),
        // Only its first seconds are busy, and a slow viewer must get through them.
        ("smptebars=854x480:r=5:d=60,noise=c0s=30:allf=t:enable='lt(t,8)'", HLS, vec![480, 360]),
    ] {
        let clip =
            fixture.make("clip.mkv", &format!("-f lavfi -i {source} X264 -preset ultrafast -g 10"));
        let videos = plan_renditions(&fixture, &clip, outputs).await.videos;
        assert_eq!(Vec::from_iter(videos.iter().map(|video| video.size.lines())), expected);
    }
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make test"]
async fn smaller_variants_of_a_high_frame_rate_get_half_the_frames_and_the_same_keyframes() {
    let fixture = Fixture::new();
    // The picture freezes at an odd frame, so that the frames of the variants could drift apart.
    let freeze = "drawbox=t=fill:enable='between(n,301,501)'";
    let source = format!("testsrc2=192x108:r=60000/1001:d=17,noise=c0s=9:allf=t,{freeze}");
    let clip = fixture.make("clip.mp4", &format!("-f lavfi -i {source} X264 -qp 0"));
    let hls = "{name: hls.m3u8, kind: hls, heights: [108, 90]}";

    let chunked = fixture.transcode_chunked(&clip, hls).await;
    for outputs in [chunked, fixture.transcode_unchunked(&clip, hls).await] {
        let [top, smaller] = ["hls-108p.m4s", "hls-90p.m4s"].map(|name| outputs.file(name));
        let [top_frames, smaller_frames] = [&top, &smaller].map(|path| probe_packets(path).len());

        assert!((818..850).contains(&top_frames), "{top_frames}");
        assert!((409..440).contains(&smaller_frames), "{smaller_frames}");
        assert_eq!(list_keyframe_times(&top), list_keyframe_times(&smaller));
        assert!(outputs.text("hls.m3u8").contains("FRAME-RATE=29.97"));
        assert!(outputs.text("hls.mpd").contains(r#"frameRate="30000/1001""#));
    }
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make test"]
async fn a_recipe_limits_the_frame_rate_and_the_frame_before_a_pause_stays() {
    let fixture = Fixture::new();
    let output = "{name: video.mp4, kind: transcode, video: {max_fps: 15, drop_repeats: false}}";
    let clip = fixture.make("clip.mp4", "LONG_VIDEO X264");
    let video = fixture.transcode_chunked(&clip, output).await;
    assert_near(probe_packets(&video.video()).len() as f64, 325.0, 2.0, "frames");
    assert_near(probe_duration_s(&video.video()), 26.0, 0.001, "duration");

    // Only the last frame before the pause is white, and it is an odd one.
    let flash = "color=black:64x64:r=50:d=4,drawbox=c=white:t=fill:enable='eq(n,99)'";
    let pause = "select='not(between(n,100,149))'";
    let clip =
        fixture.make("pause.mp4", &format!("-f lavfi -i {flash},{pause} -fps_mode vfr X264"));
    let outputs = transcode(&fixture, &clip, output).await;
    let pixels = decode(&outputs.video(), "-ss 2.5 -frames:v 1 -pix_fmt gray -f rawvideo");
    assert!(pixels[0] > 200, "{}", pixels[0]);
}

/// Makes 17 s of a still screen, on which a grey dot of 2×2 pixels is typed every 1.1 s. A pointer
/// moves by one pixel in each frame from 8 s to 9 s.
fn make_screen(fixture: &Fixture) -> PathBuf {
    let dot = "lt(mod(X,12),2)*between(Y,20,21)*lt(X/12,floor(N/33))";
    let pointer = "between(X-clip(N-240,0,30),10,15)*between(Y,50,58)";
    let screen = format!("color=s=192x108:r=30:d=17,geq='if({pointer},16,235-100*{dot})':128:128");
    fixture.make("screen.mkv", &format!("-f lavfi -i {screen} X264 -qp 0"))
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make test"]
async fn repeated_frames_are_left_out_but_no_change_is() {
    let fixture = Fixture::new();
    let clip = make_screen(&fixture);
    let changes = (33..510).step_by(33).chain(241..=270).chain(507..510);

    let chunked = fixture.transcode_chunked(&clip, VIDEO).await;
    for outputs in [chunked, fixture.transcode_unchunked(&clip, VIDEO).await] {
        let times_s = probe_frame_times(&outputs.video());
        let numbers = Vec::from_iter(times_s.iter().map(|time_s| (time_s * 30.0).round() as i32));

        assert!(numbers.len() < 140, "{numbers:?}");
        assert!(changes.clone().all(|number| numbers.contains(&number)), "{numbers:?}");
        assert!(numbers.windows(2).all(|pair| pair[1] - pair[0] <= 6), "{numbers:?}");
        assert_near(probe_duration_s(&outputs.video()), 17.0, 0.002, "duration");
        assert!(list_keyframe_times(&outputs.video()).len() >= 3);
        assert!(explain(&outputs).contains("of the frames are left out"));
    }

    let output = "{name: video.mp4, kind: transcode, video: {drop_repeats: false}}";
    assert_eq!(probe_packets(&fixture.transcode_chunked(&clip, output).await.video()).len(), 510);
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make test"]
async fn a_screen_that_is_recorded_slowly_while_it_is_still_keeps_its_end() {
    let fixture = Fixture::new();
    let slow_down = "drawbox=t=fill:enable='gte(n,120)',select='lt(n,120)+not(mod(n,12))'";
    let source = format!("-f lavfi -i testsrc2=128x72:r=60:d=5,{slow_down} -fps_mode vfr");
    let clip = fixture.make("clip.mp4", &format!("{source} X264 -qp 0"));

    let video = fixture.transcode_unchunked(&clip, VIDEO).await;

    let times_s = probe_frame_times(&video.video());
    assert!(times_s.windows(2).all(|pair| pair[1] - pair[0] < 1.01), "{times_s:?}");
    assert_near(probe_duration_s(&video.video()), probe_duration_s(&clip), 0.02, "duration");
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make test"]
async fn hdr_looks_as_if_every_pixel_were_tone_mapped() {
    let fixture = Fixture::new();
    let output = "{name: video.mp4, kind: transcode, video: {crf: 0}}";
    for transfer in ["arib-std-b67", "smpte2084"] {
        // The noise is detail that a conversion at half the size would lose.
        let picture = "gradients=320x180:d=0.1:c0=0x101828:c1=0xc0a890:x0=0:y0=0:x1=319:y1=179";
        let tags = format!("setparams=color_trc={transfer}:color_primaries=bt2020:colorspace=9");
        let source = format!("{picture},format=yuv420p,noise=c0s=8,format=yuv420p10le -vf {tags}");
        let clip = fixture.make("hdr.mp4", &format!("-f lavfi -i {source} -c:v libx264 -qp 0"));
        let outputs = fixture.transcode_unchunked(&clip, output).await;

        let exactly = "zscale=t=linear:p=709:npl=203,format=gbrpf32le,tonemap=mobius:desat=0,\
            zscale=t=709:p=709:r=full,format=gbrp16le,zscale=m=170m:r=limited,format=yuv420p";
        let expected = decode(&clip, &format!("-vf {exactly} -f rawvideo"));
        let actual = decode(&outputs.video(), "-f rawvideo");
        let difference = measure_difference(&expected, &actual);
        assert!(difference < 1.0, "{transfer}: {difference}");
    }
}
