//! Tests the frames, timestamps and colours of unchunked transcodes.

use std::fs;
use std::path::Path;

use crate::fixture::{Fixture, VIDEO, set_display_matrix};
use crate::player::{
    assert_near, compare_frame_times_s, compare_frames, decode, decode_filtered_frames,
    decode_frames, measure_difference, parse_number, probe, probe_duration_s, probe_packets,
    probe_video,
};

const SHEET: &str = "{name: sheet.jpg, kind: contact_sheet}";
const BARS: &str = "-f lavfi -i smptehdbars=size=1280x720:rate=25:duration=0.2 -vf";

pub const SOURCES: &[(&str, &str)] = &[
    ("plain.mp4", "SHORT_VIDEO TONE X264"),
    ("rotated.mp4", "SHORT_VIDEO X264"),
    ("upside-down.mov", "SHORT_VIDEO X264"),
    ("mirrored.mp4", "SHORT_VIDEO X264"),
    ("odd-size.webm", "-f lavfi -i testsrc2=size=161x121:rate=25:duration=1 -deadline realtime"),
    ("anamorphic.mp4", "SHORT_VIDEO -vf setsar=16/11 X264"),
    ("no-timestamps.h264", "SHORT_VIDEO X264"),
    ("b-frames.avi", "SHORT_VIDEO TONE X264 -c:a mp3"),
    ("old-camera.avi", "SHORT_VIDEO TONE -c:v mjpeg -pix_fmt yuvj422p -c:a pcm_s16le"),
    ("windows.wmv", "SHORT_VIDEO TONE -c:v wmv2 -c:a wmav2"),
    ("studio.mov", "SHORT_VIDEO -c:v prores_ks -pix_fmt yuva444p10le"),
    ("late-clock.ts", "SHORT_VIDEO TONE X264 -output_ts_offset 95000"),
    ("milliseconds.mkv", "-f lavfi -i testsrc2=size=320x180:rate=30000/1001:duration=2 X264"),
    (
        "jitter.mp4",
        "SHORT_VIDEO -vf settb=1/90000,setpts='N*3600+mod(N*7,5)*300+gt(N,20)*90000' -fps_mode vfr \
         -enc_time_base 1:90000 X264 -bf 0",
    ),
    ("slides.gif", "-f lavfi -i testsrc2=size=320x180:rate=1/3:duration=9 -final_delay 300"),
];

#[tokio::test]
#[ignore = "needs ffmpeg: run make e2e"]
async fn slow_the_result_has_the_frames_of_its_source_at_their_times() {
    let fixture = Fixture::new();
    for &(name, arguments) in SOURCES {
        let clip = fixture.make(name, arguments);
        match name {
            "rotated.mp4" => set_display_matrix(&clip, [0, 1, -1, 0]),
            "upside-down.mov" => set_display_matrix(&clip, [-1, 0, 0, -1]),
            "mirrored.mp4" => set_display_matrix(&clip, [-1, 0, 0, 1]),
            _ => {}
        }

        let result = fixture.transcode_unchunked(&clip, VIDEO).await;
        let video = result.video();
        assert!(compare_frames(&clip, &video) < 6.0, "{name}");
        assert_eq!(
            result.finished.video.as_ref().unwrap().frames,
            probe_packets(&video).len() as u64
        );

        // The packets of these two sources have no presentation timestamps.
        if !["no-timestamps.h264", "b-frames.avi"].contains(&name) {
            assert!(compare_frame_times_s(&clip, &video) < 0.002, "{name}");
            assert_near(probe_duration_s(&video), probe_duration_s(&clip), 0.05, name);
        }

        assert_eq!(probe(&video, "streams", "").len(), probe(&clip, "streams", "").len(), "{name}");
        let stream = probe_video(&video);
        assert!(stream["side_data_list"].is_null(), "a player would rotate {name} again");
        let aspect_ratio = if name == "anamorphic.mp4" { "16:11" } else { "1:1" };
        assert_eq!(stream["sample_aspect_ratio"], aspect_ratio);
    }
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make test"]
async fn hidden_frames_are_not_shown() {
    let fixture = Fixture::new();
    let six_seconds = "-f lavfi -i testsrc2=size=320x180:rate=25:duration=6";
    fixture.make("long.mp4", &format!("{six_seconds} TONE X264 -g 50"));
    let trimmed = fixture.make("trimmed.mp4", "-ss 1.4 -i long.mp4 -t 3 -c copy");
    let result = fixture.transcode_unchunked(&trimmed, VIDEO).await;
    assert!(compare_frames(&trimmed, &result.video()) < 6.0);

    let vp8 = format!(
        "{six_seconds} -c:v libvpx -cpu-used 5 -auto-alt-ref 1 -lag-in-frames 16 -b:v 100k"
    );
    fixture.make("clip.webm", &format!("{vp8} -pass 1"));
    let clip = fixture.make("clip.webm", &format!("{vp8} -pass 2"));
    assert!(probe_packets(&clip).len() > 150, "this encoder hides no frames");

    let result = fixture.transcode_unchunked(&clip, VIDEO).await;
    assert_eq!(decode_frames(&result.video()).len(), 150);
    assert_near(probe_duration_s(&result.video()), 6.0, 0.01, "duration");
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make e2e"]
async fn slow_recordings_joined_end_to_end_play_through() {
    let fixture = Fixture::new();
    for (extension, codec) in [("ts", "X264"), ("mpg", "-c:v mpeg2video -b:v 2M")] {
        let make_recording = |start_s: u32| {
            let arguments = format!("SHORT_VIDEO TONE {codec} -output_ts_offset {start_s}");
            fixture.make(&format!("{start_s}.{extension}"), &arguments)
        };
        let early = make_recording(3);
        let late = make_recording(200);

        for (first, second) in [(&late, &early), (&early, &late), (&early, &early)] {
            let clip = fixture.concatenate(&format!("clip.{extension}"), &[first, second]);
            let result = fixture.transcode_unchunked(&clip, &format!("{VIDEO}, {SHEET}")).await;
            assert_eq!(decode_frames(&result.video()).len(), 100);
            assert_near(probe_duration_s(&result.video()), 4.0, 0.1, extension);
            assert_near(result.finished.video.unwrap().duration_s, 4.0, 0.1, extension);
        }
    }
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make e2e"]
async fn slow_frames_that_cannot_be_decoded_do_not_change_the_duration() {
    let fixture = Fixture::new();
    let arguments = "-f lavfi -i testsrc2=rate=25:duration=5 -f lavfi -i sine=d=5 X264 -g 50";
    let intact = fixture.make("intact.ts", arguments);
    let start = parse_number(&probe_packets(&intact)[10]["pos"]) as usize;
    let clip = fixture.path("clip.ts");
    fs::write(&clip, &fs::read(intact).unwrap()[start..]).unwrap();

    let result = fixture.transcode_unchunked(&clip, VIDEO).await;
    assert!(
        decode_frames(&result.video()).len() < probe_packets(&clip).len(),
        "all frames can be decoded"
    );
    assert_near(
        probe_duration_s(&result.video()),
        4.6,
        0.15,
        "a recording that begins between keyframes",
    );

    let clip = fixture.make("clip.mp4", "SHORT_VIDEO X264 -g 10 -bf 0");
    let mut bytes = fs::read(&clip).unwrap();
    let packet = &probe_packets(&clip)[13];

    let start = parse_number(&packet["pos"]) as usize;
    bytes[start + 4..start + parse_number(&packet["size"]) as usize].fill(255);
    fs::write(&clip, bytes).unwrap();

    let result = fixture.transcode_unchunked(&clip, VIDEO).await;
    assert!(decode_frames(&result.video()).len() >= 49);
    assert_near(probe_duration_s(&result.video()), 2.0, 0.05, "a damaged frame");
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make e2e"]
async fn slow_a_video_that_changes_its_resolution_is_neither_stretched_nor_kept_small() {
    let fixture = Fixture::new();
    let part = |name, size, start| {
        let source = format!("-f lavfi -i testsrc2=size={size}:rate=25:duration=2");
        fixture.make(name, &format!("{source} X264 -output_ts_offset {start}"))
    };
    let parts = [part("a.ts", "160x90", 1), part("b.ts", "320x180", 3), part("c.ts", "90x160", 5)];
    let clip = fixture.concatenate("clip.ts", &parts.each_ref().map(|part| part.as_path()));

    let result = fixture.transcode_unchunked(&clip, &format!("{VIDEO}, {SHEET}")).await;
    assert_eq!(probe_video(&result.video())["height"], 180);

    let frames = decode_frames(&result.video());
    let cropped = decode_filtered_frames(&result.video(), "crop=102:180");
    assert_eq!(frames.len(), 150);
    for (frame, part) in [&frames[25], &frames[75], &cropped[125]].into_iter().zip(&parts) {
        assert!(measure_difference(frame, &decode_frames(part)[25]) < 12.0, "{}", part.display());
    }
    assert!(frames[125][0] < 8, "there is no black bar");

    let last_tile =
        decode_filtered_frames(&result.file("sheet.jpg"), "crop=160:90:496:286").remove(0);
    assert!(measure_difference(&last_tile, &frames[145]) < 12.0);
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make test"]
async fn the_contact_sheet_of_a_short_clip_fills_the_grid_of_its_plan() {
    let fixture = Fixture::new();
    for frames in [1, 10] {
        let clip = fixture.make("clip.mp4", &format!("SHORT_VIDEO -frames:v {frames} X264"));
        let result = fixture.transcode_unchunked(&clip, SHEET).await;
        let sheet = result.file("sheet.jpg");

        let last_tile = decode_filtered_frames(&sheet, "crop=160:90:496:286").remove(0);
        assert_eq!(probe_video(&sheet)["height"], 4 + 4 * 94);
        assert!(measure_difference(&last_tile, &decode_frames(&clip)[frames - 1]) < 12.0);
    }
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make e2e"]
async fn slow_a_song_with_one_frame_or_a_cover_shows_it_to_the_end() {
    let fixture = Fixture::new();
    fixture.make("still.mp4", "SHORT_VIDEO -frames:v 1 X264");
    let song = "-i still.mp4 -f lavfi -i sine=duration=5 -map 0 -map 1";

    for (name, options) in [("clip.mp4", "-c:v copy"), ("song.mp3", "-c:v mjpeg")] {
        let clip = fixture.make(name, &format!("{song} {options}"));
        let result = fixture.transcode_unchunked(&clip, &format!("{VIDEO}, {SHEET}")).await;
        assert_near(probe_duration_s(&result.video()), 5.0, 0.1, name);
    }
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make e2e"]
async fn slow_a_raw_stream_plays_at_the_rate_that_it_declares() {
    let fixture = Fixture::new();
    for rate in ["25/2", "30000/1001", "240", "1000"] {
        let arguments = format!("-f lavfi -i testsrc2=size=64x48:rate={rate}:duration=2 X264");
        let clip = fixture.make("clip.h264", &arguments);
        let result = fixture.transcode_unchunked(&clip, VIDEO).await;
        assert_near(probe_duration_s(&result.video()), 2.0, 0.1, rate);
    }
}

/// Converts the first frame to RGB with its tagged matrix, or else with the one that players guess.
fn decode_rgb(path: &Path) -> Vec<u8> {
    let stream = probe_video(path);
    let guess = if stream["height"].as_u64() > Some(576) { "bt709" } else { "smpte170m" };
    let matrix = stream["color_space"].as_str().unwrap_or(guess).trim_end_matches("bg");

    let filters = format!("scale=64:36:flags=area:in_color_matrix={matrix},format=rgb24");
    decode(path, &format!("-frames:v 1 -vf {filters} -f rawvideo"))
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make e2e"]
async fn slow_colours_stay_whatever_the_resolution_the_range_and_the_matrix() {
    let fixture = Fixture::new();
    let outputs = format!(
        "{VIDEO}, {{name: small.mp4, kind: transcode, height: 360}}, \
         {{name: poster.jpg, kind: poster}}"
    );

    for (range, tags) in [("tv", ""), ("pc", "-color_range pc -colorspace bt709")] {
        let filters = format!("scale=out_range={range}:out_color_matrix=bt709,format=yuv420p");
        let clip = fixture.make("clip.mp4", &format!("{BARS} {filters} X264 -crf 5 {tags}"));
        let result = fixture.transcode_unchunked(&clip, &outputs).await;

        for file in [result.video(), result.file("small.mp4")] {
            let difference = measure_difference(&decode_rgb(&clip), &decode_rgb(&file));
            assert!(difference < 3.0, "{range}: {}", file.display());

            let stream = probe_video(&file);
            assert_eq!(stream["color_range"], "tv");
            assert_eq!(stream["color_transfer"], "bt709");
            assert!(stream["color_space"].is_string());
            assert!(stream["color_primaries"].is_string());
        }
    }

    for matrix in ["bt470bg", "bt2020nc", "fcc", "smpte240m"] {
        let clip = fixture
            .make("clip.mp4", &format!("{BARS} format=yuv420p,setparams=colorspace={matrix} X264"));
        assert_eq!(probe_video(&clip)["color_space"], matrix);

        let result = fixture.transcode_unchunked(&clip, &outputs).await;
        let poster = decode_rgb(&result.file("poster.jpg"));
        assert!(measure_difference(&decode_rgb(&result.video()), &poster) < 10.0, "{matrix}");
    }
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make e2e"]
async fn slow_hdr_becomes_sdr_with_the_colours_of_the_scene() {
    let fixture = Fixture::new();
    let scene = format!(
        "{BARS} scale=640:360:out_color_matrix=bt709,format=yuv420p X264 -crf 5 -colorspace bt709"
    );
    let scene = fixture.make("scene.mp4", &scene);

    for curve in ["smpte2084", "arib-std-b67"] {
        let arguments = format!(
            "-i scene.mp4 -vf zscale=tin=709:min=709:pin=709:p=709:t=linear:npl=203,\
             format=gbrpf32le,zscale=t={curve}:p=2020:m=2020_ncl:npl=203,format=yuv420p10le \
             -c:v libx265 -preset ultrafast -x265-params \
             log-level=none:crf=8:colorprim=bt2020:transfer={curve}:colormatrix=bt2020nc"
        );
        let result =
            fixture.transcode_unchunked(&fixture.make("clip.mp4", &arguments), VIDEO).await;
        assert!(
            measure_difference(&decode_rgb(&scene), &decode_rgb(&result.video())) < 12.0,
            "{curve}"
        );
        assert_eq!(probe_video(&result.video())["color_transfer"], "bt709");
    }
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make e2e"]
async fn slow_a_colour_outside_bt709_is_clipped_and_not_darkened() {
    let fixture = Fixture::new();
    let red = "-f lavfi -i color=red:size=320x180:duration=0.2 X264";
    let to_hlg = "-vf format=rgb24,scale=out_color_matrix=bt2020,format=yuv420p,\
        setparams=color_primaries=bt2020:color_trc=arib-std-b67:colorspace=bt2020nc";
    let expected = decode_rgb(&fixture.make("sdr.mp4", &format!("{red} -colorspace smpte170m")));
    let clip = fixture.make("hdr.mp4", &format!("{red} {to_hlg}"));

    let outputs = format!("{VIDEO}, {{name: poster.jpg, kind: poster}}");
    let result = fixture.transcode_unchunked(&clip, &outputs).await;
    for name in result.names() {
        assert_near(measure_difference(&expected, &decode_rgb(&result.file(name))), 0.0, 3.0, name);
    }
}

/// A bar moves 8 pixels from field to field, so adjacent lines differ unless it is deinterlaced.
#[tokio::test]
#[ignore = "needs ffmpeg: run make e2e"]
async fn slow_interlaced_video_has_no_combs() {
    let fixture = Fixture::new();
    let count_combs = |path: &Path| {
        let raw = decode(path, "-vf format=gray -f rawvideo");
        raw.iter().zip(&raw[320..]).filter(|(above, below)| above.abs_diff(**below) > 40).count()
    };

    for (order, flag) in [("top", "tff"), ("bottom", "bff")] {
        let arguments = format!(
            "-f lavfi -i color=gray:size=320x180:rate=50:duration=2 \
             -f lavfi -i color=white:size=40x180:rate=50:duration=2 -filter_complex \
             overlay=x='mod(n*8,280)',tinterlace=mode=interleave_{order},setfield={flag} \
             -r 25 X264 -flags +ildct+ilme -x264-params {flag}=1"
        );
        let clip = fixture.make("clip.mp4", &arguments);
        let result = fixture.transcode_unchunked(&clip, VIDEO).await;
        assert!(count_combs(&result.video()) < count_combs(&clip) / 10, "{order}");
    }

    // This MPEG-2 stream begins progressive, and becomes interlaced only after 40 s.
    let logo = fixture.make("logo.ts", "-f lavfi -i color=gray:size=320x180:duration=40");
    let fields = "-i clip.mp4 -flags +ildct+ilme -q:v 2 -output_ts_offset 40";
    let clip = fixture.concatenate("both.ts", &[&logo, &fixture.make("fields.ts", fields)]);
    let result = fixture.transcode_unchunked(&clip, VIDEO).await;
    assert!(count_combs(&result.video()) < count_combs(&clip) / 10);
}
