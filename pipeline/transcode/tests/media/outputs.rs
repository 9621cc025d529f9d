//! Tests each kind of output, the preview, and files that are written in parts.

use std::fs;

use vp_jobs::keys;

use crate::fixture::{Fixture, Outputs, VIDEO, set_display_matrix};
use crate::player::{
    assert_near, compare_frame_times_s, compare_frames, decode_frames, measure_difference, probe,
    probe_duration_s, probe_frame_times, probe_packets,
};

const OTHERS: &str = "{name: audio.m4a, kind: audio}, {name: poster.jpg, kind: poster}, \
    {name: sheet.jpg, kind: contact_sheet}, {name: hls.m3u8, kind: hls, heights: [720, 180, 90]}, \
    {name: part.mp4, kind: transcode, effect: grayscale, seconds: 3, start_percent: 20}, \
    {name: thumbnails.vtt, kind: thumbnails, every_s: 2, columns: 2, rows: 2, tile_width: 80}";

/// Returns the number after each occurrence of a tag or an attribute in a playlist.
fn parse_values(playlist: &str, name: &str) -> Vec<f64> {
    let parse = |rest: &str| rest.split([',', '@', '\n']).next().unwrap().parse().unwrap();
    playlist.split(name).skip(1).map(parse).collect()
}

struct Bitrate {
    peak_bps: f64,
    average_bps: f64,
}

/// Measures a media playlist. The peak ignores segments shorter than half the target duration.
fn measure_bitrate(playlist: &str, target_s: f64) -> Bitrate {
    let durations_s = parse_values(playlist, "#EXTINF:");
    let sizes = parse_values(playlist, "#EXT-X-BYTERANGE:");

    let peak_bps = durations_s
        .iter()
        .zip(&sizes)
        .filter(|(duration_s, _)| **duration_s >= target_s / 2.0)
        .map(|(duration_s, bytes)| 8.0 * bytes / duration_s)
        .fold(0.0, f64::max);
    let average_bps = 8.0 * sizes.iter().sum::<f64>() / durations_s.iter().sum::<f64>();
    Bitrate { peak_bps, average_bps }
}

fn check_hls(result: &Outputs) {
    let master = result.text("hls.m3u8");
    let variants: Vec<_> = master.lines().filter(|line| line.ends_with("p.m3u8")).collect();
    assert_eq!(variants, ["hls-180p.m3u8", "hls-90p.m3u8"]);
    assert!(master.contains("RESOLUTION=180x320"), "{master}");
    assert!(master.contains(r#"CODECS="avc1.64"#), "{master}");
    assert_eq!(probe(&result.file("hls.m3u8"), "streams", "").len(), 3);

    let large = result.text("hls-180p.m3u8");
    let small = result.text("hls-90p.m3u8");
    let audio = result.text("hls-audio-1.m3u8");
    assert_eq!(parse_values(&large, "#EXTINF:"), parse_values(&small, "#EXTINF:"));

    let target_s = parse_values(&large, "TARGETDURATION:")[0];
    for playlist in [&large, &audio] {
        assert_eq!(parse_values(playlist, "TARGETDURATION:"), [target_s]);
        let durations_s = parse_values(playlist, "#EXTINF:");
        assert!(durations_s.len() > 2, "{playlist}");
        assert!(durations_s.iter().all(|duration_s| duration_s.round() <= target_s), "{playlist}");
    }

    let video_bitrate = measure_bitrate(&large, target_s);
    let audio_bitrate = measure_bitrate(&audio, target_s);
    let peak_bps = video_bitrate.peak_bps + audio_bitrate.peak_bps;
    let average_bps = video_bitrate.average_bps + audio_bitrate.average_bps;
    let declared_bps = parse_values(&master, ":BANDWIDTH=")[0];
    assert!((1.0..1.1).contains(&((declared_bps + 2.0) / peak_bps)), "{master}");
    assert_near(parse_values(&master, "AVERAGE-BANDWIDTH=")[0], average_bps, 10.0, "average");
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make test"]
async fn every_kind_of_output_is_the_same_chunked_and_unchunked() {
    let fixture = Fixture::new();
    let clip = fixture.make(
        "clip.mp4",
        "-f lavfi -i testsrc2=size=320x180:rate=30000/1001:duration=21 \
         -f lavfi -i sine=d=20 X264 -g 45",
    );
    set_display_matrix(&clip, [0, 1, -1, 0]);
    let outputs = format!("{VIDEO}, {OTHERS}");

    let unchunked = fixture.transcode_unchunked(&clip, &outputs).await;
    let chunked = fixture.transcode_chunked(&clip, &outputs).await;

    assert_eq!(unchunked.names(), chunked.names());
    assert_eq!(unchunked.finished.video, chunked.finished.video);
    for name in ["video.mp4", "part.mp4", "hls-180p.m3u8"] {
        assert!(compare_frames(&unchunked.file(name), &chunked.file(name)) < 5.0, "{name}");
        assert!(
            compare_frame_times_s(&unchunked.file(name), &chunked.file(name)) < 0.0001,
            "{name}"
        );
    }
    for name in ["poster.jpg", "sheet.jpg", "thumbnails-2.jpg", "thumbnails.vtt"] {
        assert!(
            fs::read(unchunked.file(name)).unwrap() == fs::read(chunked.file(name)).unwrap(),
            "{name}"
        );
    }

    for result in [&unchunked, &chunked] {
        check_hls(result);
        let cue = "00:00:08.000 --> 00:00:10.000\nthumbnails-2.jpg#xywh=0,0,80,142\n";
        assert!(result.text("thumbnails.vtt").contains(cue));

        let excerpt = result.file("part.mp4");
        assert_near(probe_duration_s(&excerpt), 3.0, 0.05, "excerpt");
        assert_eq!(probe_frame_times(&excerpt)[0], 0.0);
        assert_eq!(probe(&excerpt, "streams", "").len(), 1);

        let bytes = fs::read(result.video()).unwrap();
        assert_eq!(&bytes[36..40], b"moov", "the index is not at the beginning");
    }
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make e2e"]
async fn slow_a_variant_of_hls_has_a_limit_on_its_bitrate_and_the_same_bytes_each_time() {
    let fixture = Fixture::new();
    let clip = fixture.make(
        "clip.mp4",
        "-f lavfi -i testsrc2=size=320x180:duration=6 -vf noise=c0s=60:c0f=t X264",
    );
    let outputs = format!("{VIDEO}, {{name: hls.m3u8, kind: hls}}");

    let result = fixture.transcode_unchunked(&clip, &outputs).await;
    let unlimited_bps = fs::metadata(result.video()).unwrap().len() as f64 * 8.0 / 6.0;
    assert!(unlimited_bps > 1200e3);
    assert!(parse_values(&result.text("hls.m3u8"), ":BANDWIDTH=")[0] < 600e3);

    let repeated = fixture.transcode_unchunked(&clip, &outputs).await;
    assert_eq!(result.hashes(), repeated.hashes());
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make e2e"]
async fn slow_an_excerpt_of_a_slide_show_has_the_slide_of_its_time() {
    let fixture = Fixture::new();
    let clip = fixture.make("clip.mp4", "-f lavfi -i testsrc=size=128x72:rate=1/20:d=100 X264");

    for (percent, slide) in [(30, 1), (90, 4)] {
        let excerpt =
            format!("{{name: video.mp4, kind: transcode, seconds: 6, start_percent: {percent}}}");
        assert!(fixture.plan(&clip, &excerpt).await.unwrap().tasks.chunks.is_empty());
        let result = fixture.transcode_unchunked(&clip, &excerpt).await;
        assert_near(probe_duration_s(&result.video()), 6.0, 0.05, "duration");

        let first = decode_frames(&result.video()).remove(0);
        let slides = decode_frames(&clip);
        let distance =
            |number: &usize| (measure_difference(&first, &slides[*number]) * 100.0) as u32;
        assert_eq!((0..slides.len()).min_by_key(distance), Some(slide));
    }
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make e2e"]
async fn slow_the_unchunked_task_finishes_its_job_unless_later_tasks_need_its_artifacts() {
    let mut fixture = Fixture::new();
    let clip = fixture.make("clip.mp4", "SHORT_VIDEO TONE X264");
    let outputs = format!("{VIDEO}, {{name: poster.jpg, kind: poster}}");
    let job = fixture.plan(&clip, &outputs).await.unwrap();

    let finished = fixture.run(&job, &job.tasks.unchunked).await.unwrap().finished.unwrap();
    assert!(fixture.store().list(&keys::artifact(&job.plan.job, "")).await.unwrap().is_empty());
    let at_once = fixture.copy_outputs(finished);

    // A new driver may run either task, and neither writes an output again.
    let stored_video = fixture.runner.store.path(&keys::output(&job.plan.job, "video.mp4"));
    fs::remove_file(&stored_video).unwrap();
    for task in [&job.tasks.unchunked, &job.tasks.assemble] {
        assert_eq!(fixture.run(&job, task).await.unwrap().finished.unwrap(), at_once.finished);
        assert!(!stored_video.exists(), "{}", task.name);
    }

    fixture.runner.transcoder.part_bytes = fs::metadata(at_once.video()).unwrap().len() - 1;
    let job = fixture.plan(&clip, &outputs).await.unwrap();
    assert_eq!(fixture.run(&job, &job.tasks.unchunked).await.unwrap().finished, None);
    let in_parts = fixture.finish(&job.plan, &[]).await.unwrap();
    for name in at_once.names() {
        let expected = fs::read(at_once.file(name)).unwrap();
        assert!(fs::read(in_parts.file(name)).unwrap() == expected, "{name}");
    }
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make e2e"]
async fn slow_a_poster_is_not_black() {
    let fixture = Fixture::new();
    let clip = fixture.make("clip.mp4", "LONG_VIDEO -vf fade=in:st=12:d=0.1 X264 -g 50");
    let job = fixture.plan(&clip, "{name: poster.jpg, kind: poster}").await.unwrap();
    let result = fixture.finish(&job.plan, &job.tasks.chunks).await.unwrap();

    assert!(
        measure_difference(
            &decode_frames(&result.file("poster.jpg"))[0],
            &decode_frames(&clip)[325]
        ) < 6.0
    );
    // The first chunk gets no task, because it contains no candidate for the poster.
    assert_eq!(job.tasks.chunks[0].name, "video-00001");
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make e2e"]
async fn slow_the_preview_lists_what_the_tasks_write_and_the_first_two_make_it_playable() {
    let fixture = Fixture::new();
    let clip = fixture.make("clip.mp4", "LONG_VIDEO LONG_AUDIO X264 -g 50");
    let store = fixture.store();
    let job = fixture.plan(&clip, VIDEO).await.unwrap();
    let starts: Vec<_> = job.tasks.chunks.iter().map(|task| task.start_s).collect();
    assert!(job.tasks.has_preview);
    assert_eq!(starts[..3], [0.0, 0.0, 2.0]);
    assert!(starts.is_sorted(), "{starts:?}");

    let result = fixture.finish(&job.plan, &job.tasks.chunks).await.unwrap();
    for artifact in store.list(&keys::artifact(&job.plan.job, "")).await.unwrap() {
        let path = result.file(artifact.rsplit('/').next().unwrap());
        store.download(&artifact, &path).await.unwrap();
    }

    let preview = result.file("preview.m3u8");
    assert_eq!(compare_frames(&result.video(), &preview), 0.0);
    assert!(compare_frame_times_s(&result.video(), &preview) < 1e-5);
    assert_eq!(
        probe(&preview, "packets", "-select_streams a").len(),
        probe(&result.video(), "packets", "-select_streams a").len()
    );
    for name in ["preview-v0.m3u8", "preview-a0.m3u8"] {
        assert_near(parse_values(&result.text(name), "#EXTINF:").iter().sum(), 26.0, 0.03, name);
    }
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make e2e"]
async fn slow_a_large_file_is_written_in_parts_and_each_step_can_be_repeated() {
    let mut fixture = Fixture::new();
    let clip = fixture.make(
        "clip.mp4",
        "-f lavfi -i testsrc2=size=192x108:duration=20 LONG_AUDIO \
         -vf noise=alls=99:allf=t X264 -preset ultrafast -g 50",
    );
    let outputs = "{name: video.mp4, kind: transcode, video: {crf: 0, preset: ultrafast}}";
    let at_once = fixture.transcode_chunked(&clip, outputs).await;

    fixture.runner.transcoder.part_bytes = 5 << 20;
    let job = fixture.plan(&clip, outputs).await.unwrap();
    let result = fixture.finish(&job.plan, &job.tasks.chunks).await.unwrap();
    let repeated = fixture.finish(&job.plan, &[]).await.unwrap();

    let output = &result.finished.outputs[0];
    assert!(output.bytes > 10 << 20);
    assert_eq!(output.part_bytes, Some(5 << 20));
    assert_eq!(result.finished, repeated.finished);
    assert!(fs::read(at_once.video()).unwrap() == fs::read(result.video()).unwrap());
    assert_eq!(probe_packets(&result.video()).len(), 500);
}
