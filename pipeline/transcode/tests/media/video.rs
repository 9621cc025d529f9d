//! Frames, times and colours of files that are transcoded as a whole.

use std::fs;
use std::path::Path;

use crate::fixture::{Cluster, FILM, turn};
use crate::player::{
    assert_near, decode, difference, frames, frames_after, largest_difference,
    largest_time_error_s, length_s, number, packets, probe, video,
};

const SHEET: &str = "{name: sheet.jpg, kind: contact_sheet}";
const BARS: &str = "-f lavfi -i smptehdbars=size=1280x720:rate=25:duration=0.2 -vf";

const SOURCES: &[(&str, &str)] = &[
    ("plain.mp4", "PICTURES TONE X264"),
    ("turned.mp4", "PICTURES X264"),
    ("upside-down.mov", "PICTURES X264"),
    ("mirrored.mp4", "PICTURES X264"),
    ("odd-size.webm", "-f lavfi -i testsrc2=size=161x121:rate=25:duration=1 -deadline realtime"),
    ("anamorphic.mp4", "PICTURES -vf setsar=16/11 X264"),
    ("no-time-stamps.h264", "PICTURES X264"),
    ("b-frames.avi", "PICTURES TONE X264 -c:a mp3"),
    ("old-camera.avi", "PICTURES TONE -c:v mjpeg -pix_fmt yuvj422p -c:a pcm_s16le"),
    ("windows.wmv", "PICTURES TONE -c:v wmv2 -c:a wmav2"),
    ("studio.mov", "PICTURES -c:v prores_ks -pix_fmt yuva444p10le"),
    ("late-clock.ts", "PICTURES TONE X264 -output_ts_offset 95000"),
    ("milliseconds.mkv", "-f lavfi -i testsrc2=size=320x180:rate=30000/1001:duration=2 X264"),
    (
        "jitter.mp4",
        "PICTURES -vf settb=1/90000,setpts='N*3600+mod(N*7,5)*300+gt(N,20)*90000' -fps_mode vfr \
         -enc_time_base 1:90000 X264 -bf 0",
    ),
    ("slides.gif", "-f lavfi -i testsrc2=size=320x180:rate=1/3:duration=9 -final_delay 300"),
];

#[tokio::test]
#[ignore = "needs ffmpeg and the S3 server: run make test"]
async fn the_result_has_the_frames_of_its_source_at_their_times() {
    let cluster = Cluster::start().await;
    for &(name, arguments) in SOURCES {
        let clip = cluster.make(name, arguments);
        match name {
            "turned.mp4" => turn(&clip, [0, 1, -1, 0]),
            "upside-down.mov" => turn(&clip, [-1, 0, 0, -1]),
            "mirrored.mp4" => turn(&clip, [-1, 0, 0, 1]),
            _ => {}
        }
        let made = cluster.whole(&clip, FILM).await;
        let film = made.film();
        assert!(largest_difference(&clip, &film) < 6.0, "{name}");
        assert_eq!(made.finished.video.as_ref().unwrap().frames, packets(&film).len() as u64);
        // Their packets have no presentation times.
        if !["no-time-stamps.h264", "b-frames.avi"].contains(&name) {
            assert!(largest_time_error_s(&clip, &film) < 0.002, "{name}");
            assert_near(length_s(&film), length_s(&clip), 0.05, name);
        }
        assert_eq!(probe(&film, "streams", "").len(), probe(&clip, "streams", "").len(), "{name}");
        let stream = video(&film);
        assert!(stream["side_data_list"].is_null(), "a player would turn {name} again");
        assert_eq!(
            stream["sample_aspect_ratio"],
            if name == "anamorphic.mp4" { "16:11" } else { "1:1" }
        );
    }
}

#[tokio::test]
#[ignore = "needs ffmpeg and the S3 server: run make test"]
async fn hidden_frames_are_not_shown() {
    let cluster = Cluster::start().await;
    let six_seconds = "-f lavfi -i testsrc2=size=320x180:rate=25:duration=6";
    cluster.make("long.mp4", &format!("{six_seconds} TONE X264 -g 50"));
    let trimmed = cluster.make("trimmed.mp4", "-ss 1.4 -i long.mp4 -t 3 -c copy");
    assert!(largest_difference(&trimmed, &cluster.whole(&trimmed, FILM).await.film()) < 6.0);

    let vp8 = format!(
        "{six_seconds} -c:v libvpx -cpu-used 5 -auto-alt-ref 1 -lag-in-frames 16 -b:v 100k"
    );
    let [_, clip] = [1, 2].map(|pass| cluster.make("clip.webm", &format!("{vp8} -pass {pass}")));
    assert!(packets(&clip).len() > 150, "this encoder hides no frames");
    let made = cluster.whole(&clip, FILM).await;
    assert_eq!(frames(&made.film()).len(), 150);
    assert_near(length_s(&made.film()), 6.0, 0.01, "length");
}

#[tokio::test]
#[ignore = "needs ffmpeg and the S3 server: run make test"]
async fn recordings_joined_end_to_end_play_through() {
    let cluster = Cluster::start().await;
    for (ending, codec) in [("ts", "X264"), ("mpg", "-c:v mpeg2video -b:v 2M")] {
        let [early, late] = [3, 200].map(|clock| {
            cluster.make(
                &format!("{clock}.{ending}"),
                &format!("PICTURES TONE {codec} -output_ts_offset {clock}"),
            )
        });
        for (first, second) in [(&late, &early), (&early, &late), (&early, &early)] {
            let clip = cluster.concatenate(&format!("clip.{ending}"), &[first, second]);
            let made = cluster.whole(&clip, &format!("{FILM}, {SHEET}")).await;
            assert_eq!(frames(&made.film()).len(), 100);
            assert_near(length_s(&made.film()), 4.0, 0.1, ending);
            assert_near(made.finished.video.unwrap().duration_s, 4.0, 0.1, ending);
        }
    }
}

#[tokio::test]
#[ignore = "needs ffmpeg and the S3 server: run make test"]
async fn frames_that_cannot_be_decoded_do_not_change_the_length() {
    let cluster = Cluster::start().await;
    let whole = cluster.make(
        "whole.ts",
        "-f lavfi -i testsrc2=rate=25:duration=5 -f lavfi -i sine=d=5 X264 -g 50",
    );
    let start = number(&packets(&whole)[10]["pos"]) as usize;
    let clip = cluster.path("clip.ts");
    fs::write(&clip, &fs::read(whole).unwrap()[start..]).unwrap();
    let made = cluster.whole(&clip, FILM).await;
    assert!(frames(&made.film()).len() < packets(&clip).len(), "all frames can be decoded");
    assert_near(length_s(&made.film()), 4.6, 0.15, "a recording that begins between keyframes");

    let clip = cluster.make("clip.mp4", "PICTURES X264 -g 10 -bf 0");
    let mut bytes = fs::read(&clip).unwrap();
    let packet = &packets(&clip)[13];
    let start = number(&packet["pos"]) as usize;
    bytes[start + 4..start + number(&packet["size"]) as usize].fill(255);
    fs::write(&clip, bytes).unwrap();
    let made = cluster.whole(&clip, FILM).await;
    assert!(frames(&made.film()).len() >= 49);
    assert_near(length_s(&made.film()), 2.0, 0.05, "a damaged frame");
}

#[tokio::test]
#[ignore = "needs ffmpeg and the S3 server: run make test"]
async fn a_picture_that_changes_midway_is_neither_stretched_nor_kept_small() {
    let cluster = Cluster::start().await;
    let part = |name, size, start| {
        let source = format!("-f lavfi -i testsrc2=size={size}:rate=25:duration=2");
        cluster.make(name, &format!("{source} X264 -output_ts_offset {start}"))
    };
    let parts = [part("a.ts", "160x90", 1), part("b.ts", "320x180", 3), part("c.ts", "90x160", 5)];
    let clip = cluster.concatenate("clip.ts", &parts.each_ref().map(|part| part.as_path()));
    let made = cluster.whole(&clip, &format!("{FILM}, {SHEET}")).await;
    assert_eq!(video(&made.film())["height"], 180);
    let all = frames(&made.film());
    let middle = frames_after(&made.film(), "crop=102:180");
    assert_eq!(all.len(), 150);
    for (found, part) in [&all[25], &all[75], &middle[125]].into_iter().zip(&parts) {
        assert!(difference(found, &frames(part)[25]) < 12.0, "{}", part.display());
    }
    assert!(all[125][0] < 8, "there is no black bar");
    let last_tile = frames_after(&made.file("sheet.jpg"), "crop=160:90:496:286").remove(0);
    assert!(difference(&last_tile, &all[145]) < 12.0);
}

#[tokio::test]
#[ignore = "needs ffmpeg and the S3 server: run make test"]
async fn a_song_with_one_picture_or_a_cover_shows_it_to_the_end() {
    let cluster = Cluster::start().await;
    cluster.make("still.mp4", "PICTURES -frames:v 1 X264");
    let song = "-i still.mp4 -f lavfi -i sine=duration=5 -map 0 -map 1";
    for (name, options) in [("clip.mp4", "-c:v copy"), ("song.mp3", "-c:v mjpeg")] {
        let made = cluster
            .whole(&cluster.make(name, &format!("{song} {options}")), &format!("{FILM}, {SHEET}"))
            .await;
        assert_near(length_s(&made.film()), 5.0, 0.1, name);
    }
}

#[tokio::test]
#[ignore = "needs ffmpeg and the S3 server: run make test"]
async fn a_raw_stream_plays_at_the_rate_that_it_declares() {
    let cluster = Cluster::start().await;
    for rate in ["25/2", "30000/1001", "240", "1000"] {
        let clip = cluster.make(
            "clip.h264",
            &format!("-f lavfi -i testsrc2=size=64x48:rate={rate}:duration=2 X264"),
        );
        assert_near(length_s(&cluster.whole(&clip, FILM).await.film()), 2.0, 0.1, rate);
    }
}

/// The first frame in RGB, shown by its tags or else as players guess.
fn colours(path: &Path) -> Vec<u8> {
    let stream = video(path);
    let guess = if stream["height"].as_u64() > Some(576) { "bt709" } else { "smpte170m" };
    let matrix = stream["color_space"].as_str().unwrap_or(guess).trim_end_matches("bg");
    decode(
        path,
        &format!(
            "-frames:v 1 -vf scale=64:36:flags=area:in_color_matrix={matrix},format=rgb24 \
             -f rawvideo"
        ),
    )
}

#[tokio::test]
#[ignore = "needs ffmpeg and the S3 server: run make test"]
async fn colours_stay_whatever_the_size_the_range_and_the_matrix() {
    let cluster = Cluster::start().await;
    let outputs = format!(
        "{FILM}, {{name: small.mp4, kind: transcode, height: 360}}, \
         {{name: poster.jpg, kind: poster}}"
    );
    for (range, tags) in [("tv", ""), ("pc", "-color_range pc -colorspace bt709")] {
        let filters = format!("scale=out_range={range}:out_color_matrix=bt709,format=yuv420p");
        let clip = cluster.make("clip.mp4", &format!("{BARS} {filters} X264 -crf 5 {tags}"));
        let made = cluster.whole(&clip, &outputs).await;
        for file in [made.film(), made.file("small.mp4")] {
            assert!(
                difference(&colours(&clip), &colours(&file)) < 3.0,
                "{range}: {}",
                file.display()
            );
            let stream = video(&file);
            assert!(stream["color_range"] == "tv" && stream["color_transfer"] == "bt709");
            assert!(stream["color_space"].is_string() && stream["color_primaries"].is_string());
        }
    }
    for matrix in ["bt470bg", "bt2020nc", "fcc", "smpte240m"] {
        let clip = cluster
            .make("clip.mp4", &format!("{BARS} format=yuv420p,setparams=colorspace={matrix} X264"));
        assert_eq!(video(&clip)["color_space"], matrix);
        let made = cluster.whole(&clip, &outputs).await;
        assert!(
            difference(&colours(&made.film()), &colours(&made.file("poster.jpg"))) < 10.0,
            "{matrix}"
        );
    }
}

#[tokio::test]
#[ignore = "needs ffmpeg and the S3 server: run make test"]
async fn hdr_becomes_sdr_with_the_colours_of_the_scene() {
    let cluster = Cluster::start().await;
    let scene = format!(
        "{BARS} scale=640:360:out_color_matrix=bt709,format=yuv420p X264 -crf 5 -colorspace bt709"
    );
    let scene = cluster.make("scene.mp4", &scene);
    for curve in ["smpte2084", "arib-std-b67"] {
        let arguments = format!(
            "-i scene.mp4 -vf zscale=tin=709:min=709:pin=709:p=709:t=linear:npl=203,\
             format=gbrpf32le,zscale=t={curve}:p=2020:m=2020_ncl:npl=203,format=yuv420p10le \
             -c:v libx265 -preset ultrafast -x265-params \
             log-level=none:crf=8:colorprim=bt2020:transfer={curve}:colormatrix=bt2020nc"
        );
        let made = cluster.whole(&cluster.make("clip.mp4", &arguments), FILM).await;
        assert!(difference(&colours(&scene), &colours(&made.film())) < 12.0, "{curve}");
        assert_eq!(video(&made.film())["color_transfer"], "bt709");
    }
}

/// A bar moves 8 pixels from field to field: in a frame of both, lines differ from their
/// neighbours.
#[tokio::test]
#[ignore = "needs ffmpeg and the S3 server: run make test"]
async fn interlaced_video_has_no_combs() {
    let cluster = Cluster::start().await;
    let combs = |path: &Path| {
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
        let clip = cluster.make("clip.mp4", &arguments);
        assert!(combs(&cluster.whole(&clip, FILM).await.film()) < combs(&clip) / 10, "{order}");
    }
    // MPEG-2 that begins progressive.
    let logo = cluster.make("logo.ts", "-f lavfi -i color=gray:size=320x180:duration=40");
    let fields = "-i clip.mp4 -flags +ildct+ilme -q:v 2 -output_ts_offset 40";
    let clip = cluster.concatenate("both.ts", &[&logo, &cluster.make("fields.ts", fields)]);
    assert!(combs(&cluster.whole(&clip, FILM).await.film()) < combs(&clip) / 10);
}
