//! The kinds of outputs, the preview, and large files.

use std::fs;

use vp_jobs::keys;

use crate::fixture::{Cluster, FILM, Made, turn};
use crate::player::{
    assert_near, difference, frames, largest_difference, largest_time_error_s, length_s, packets,
    probe, times,
};

const OTHERS: &str = "{name: audio.m4a, kind: audio}, {name: poster.jpg, kind: poster}, \
    {name: sheet.jpg, kind: contact_sheet}, {name: hls.m3u8, kind: hls, heights: [720, 180, 90]}, \
    {name: part.mp4, kind: transcode, effect: grayscale, seconds: 3, start_percent: 20}, \
    {name: thumbnails.vtt, kind: thumbnails, every_s: 2, columns: 2, rows: 2, tile_width: 80}";

/// The numbers after a tag or an attribute in a playlist.
fn numbers(playlist: &str, name: &str) -> Vec<f64> {
    let number = |rest: &str| rest.split([',', '@', '\n']).next().unwrap().parse().unwrap();
    playlist.split(name).skip(1).map(number).collect()
}

fn check_hls(made: &Made) {
    let master = made.text("hls.m3u8");
    assert_eq!(
        Vec::from_iter(master.lines().filter(|line| line.ends_with("p.m3u8"))),
        ["hls-180p.m3u8", "hls-90p.m3u8"]
    );
    assert!(
        master.contains("RESOLUTION=180x320") && master.contains(r#"CODECS="avc1.64"#),
        "{master}"
    );
    assert_eq!(probe(&made.file("hls.m3u8"), "streams", "").len(), 3);
    let [large, small, audio] =
        ["180p", "90p", "audio-1"].map(|name| made.text(&format!("hls-{name}.m3u8")));
    assert_eq!(numbers(&large, "#EXTINF:"), numbers(&small, "#EXTINF:"));
    let target = numbers(&large, "TARGETDURATION:")[0];
    let rates = |playlist: &String| {
        assert_eq!(numbers(playlist, "TARGETDURATION:"), [target]);
        let seconds = numbers(playlist, "#EXTINF:");
        let bytes = numbers(playlist, "#EXT-X-BYTERANGE:");
        assert!(seconds.len() > 2 && seconds.iter().all(|one| one.round() <= target));
        let counted = seconds.iter().zip(&bytes).filter(|(seconds, _)| **seconds >= target / 2.0);
        let peak = counted.map(|(seconds, bytes)| 8.0 * bytes / seconds).fold(0.0, f64::max);
        (peak, 8.0 * bytes.iter().sum::<f64>() / seconds.iter().sum::<f64>())
    };
    let video = rates(&large);
    let audio = rates(&audio);
    let peak = numbers(&master, ":BANDWIDTH=")[0];
    assert!((1.0..1.1).contains(&((peak + 2.0) / (video.0 + audio.0))), "{master}");
    assert_near(numbers(&master, "AVERAGE-BANDWIDTH=")[0], video.1 + audio.1, 10.0, "average");
}

#[tokio::test]
#[ignore = "needs ffmpeg and the S3 server: run make test"]
async fn ranges_give_every_kind_of_output_as_the_whole_file_does() {
    let cluster = Cluster::start().await;
    let clip = cluster.make(
        "clip.mp4",
        "-f lavfi -i testsrc2=size=320x180:rate=30000/1001:duration=21 \
         -f lavfi -i sine=d=20 X264 -g 45",
    );
    turn(&clip, [0, 1, -1, 0]);
    let outputs = format!("{FILM}, {OTHERS}");
    let whole = cluster.whole(&clip, &outputs).await;
    let ranges = cluster.in_chunks(&clip, &outputs).await;
    let names =
        |made: &Made| Vec::from_iter(made.finished.outputs.iter().map(|one| one.name.clone()));
    assert_eq!((names(&whole), &whole.finished.video), (names(&ranges), &ranges.finished.video));
    for name in ["film.mp4", "part.mp4", "hls-180p.m3u8"] {
        assert!(largest_difference(&whole.file(name), &ranges.file(name)) < 5.0, "{name}");
        assert!(largest_time_error_s(&whole.file(name), &ranges.file(name)) < 0.0001, "{name}");
    }
    for name in ["poster.jpg", "sheet.jpg", "thumbnails-2.jpg", "thumbnails.vtt"] {
        assert!(
            fs::read(whole.file(name)).unwrap() == fs::read(ranges.file(name)).unwrap(),
            "{name}"
        );
    }
    for made in [&whole, &ranges] {
        check_hls(made);
        assert!(
            made.text("thumbnails.vtt")
                .contains("00:00:08.000 --> 00:00:10.000\nthumbnails-2.jpg#xywh=0,0,80,142\n")
        );
        let part = made.file("part.mp4");
        assert_near(length_s(&part), 3.0, 0.05, "excerpt");
        assert_eq!((times(&part)[0], probe(&part, "streams", "").len()), (0.0, 1));
        let bytes = fs::read(made.film()).unwrap();
        assert_eq!(&bytes[36..40], b"moov", "the index is not at the beginning");
    }
}

#[tokio::test]
#[ignore = "needs ffmpeg and the S3 server: run make test"]
async fn a_variant_of_hls_has_a_limit_on_its_bit_rate_and_the_same_bytes_each_time() {
    let cluster = Cluster::start().await;
    let clip = cluster.make(
        "clip.mp4",
        "-f lavfi -i testsrc2=size=320x180:duration=6 -vf noise=c0s=60:c0f=t X264",
    );
    let outputs = format!("{FILM}, {{name: hls.m3u8, kind: hls}}");
    let made = cluster.whole(&clip, &outputs).await;
    let again = cluster.whole(&clip, &outputs).await;
    let unlimited = fs::metadata(made.film()).unwrap().len() as f64 * 8.0 / 6.0;
    assert!(numbers(&made.text("hls.m3u8"), ":BANDWIDTH=")[0] < 600e3 && unlimited > 1200e3);
    let hashes =
        |made: &Made| Vec::from_iter(made.finished.outputs.iter().map(|one| one.sha256.clone()));
    assert_eq!(hashes(&made), hashes(&again));
}

#[tokio::test]
#[ignore = "needs ffmpeg and the S3 server: run make test"]
async fn an_excerpt_of_a_slide_show_has_the_slide_of_its_time() {
    let cluster = Cluster::start().await;
    let clip = cluster.make("clip.mp4", "-f lavfi -i testsrc=size=128x72:rate=1/20:d=100 X264");
    for (percent, slide) in [(30, 1), (90, 4)] {
        let excerpt =
            format!("{{name: film.mp4, kind: transcode, seconds: 6, start_percent: {percent}}}");
        assert!(cluster.plan(&clip, &excerpt).await.unwrap().tasks.ranges.is_empty());
        let made = cluster.whole(&clip, &excerpt).await;
        assert_near(length_s(&made.film()), 6.0, 0.05, "length");
        let first = frames(&made.film()).remove(0);
        let slides = frames(&clip);
        let distance = |number: &usize| (difference(&first, &slides[*number]) * 100.0) as u32;
        assert_eq!((0..slides.len()).min_by_key(distance), Some(slide));
    }
}

#[tokio::test]
#[ignore = "needs ffmpeg and the S3 server: run make test"]
async fn a_poster_is_not_black() {
    let cluster = Cluster::start().await;
    let clip = cluster.make("clip.mp4", "LONG_VIDEO -vf fade=in:st=12:d=0.1 X264 -g 50");
    let job = cluster.plan(&clip, "{name: poster.jpg, kind: poster}").await.unwrap();
    let made = cluster.finish(&job, &job.tasks.ranges).await.unwrap();
    assert!(difference(&frames(&made.file("poster.jpg"))[0], &frames(&clip)[325]) < 6.0);
    // The first ranges have none of the pictures.
    assert_eq!(job.tasks.ranges[0].name, "video-00002");
}

#[tokio::test]
#[ignore = "needs ffmpeg and the S3 server: run make test"]
async fn the_preview_lists_what_the_tasks_write_and_the_first_two_make_it_playable() {
    let cluster = Cluster::start().await;
    let clip = cluster.make("clip.mp4", "LONG_VIDEO LONG_AUDIO X264");
    let store = &cluster.transcoder.store;
    let job = cluster.plan(&clip, FILM).await.unwrap();
    let starts = Vec::from_iter(job.tasks.ranges.iter().map(|task| task.start_s));
    assert!(
        job.tasks.has_preview && starts[..3] == [0.0, 0.0, 1.0] && starts.is_sorted(),
        "{starts:?}"
    );
    let made = cluster.finish(&job, &job.tasks.ranges).await.unwrap();
    for artifact in store.list("results", &keys::artifact(&job.plan.job, "")).await.unwrap() {
        let path = made.file(artifact.key.rsplit('/').next().unwrap());
        store.get_to_file("results", &artifact.key, None, &path).await.unwrap();
    }
    let preview = made.file("preview.m3u8");
    assert!(
        largest_difference(&made.film(), &preview) == 0.0
            && largest_time_error_s(&made.film(), &preview) < 1e-5
    );
    assert_eq!(
        probe(&preview, "packets", "-select_streams a").len(),
        probe(&made.film(), "packets", "-select_streams a").len()
    );
    for name in ["preview-v0.m3u8", "preview-a0.m3u8"] {
        assert_near(numbers(&made.text(name), "#EXTINF:").iter().sum(), 26.0, 0.03, name);
    }
}

#[tokio::test]
#[ignore = "needs ffmpeg and the S3 server: run make e2e"]
async fn slow_a_large_file_is_written_in_parts_and_each_step_can_be_repeated() {
    let mut cluster = Cluster::start().await;
    let clip = cluster.make(
        "clip.mp4",
        "-f lavfi -i testsrc2=size=192x108:duration=20 LONG_AUDIO \
         -vf noise=alls=99:allf=t X264 -preset ultrafast -g 50",
    );
    let outputs = "{name: film.mp4, kind: transcode, video: {crf: 0, preset: ultrafast}}";
    let at_once = cluster.in_chunks(&clip, outputs).await;
    cluster.transcoder.part_bytes = 5 << 20;
    let job = cluster.plan(&clip, outputs).await.unwrap();
    let made = cluster.finish(&job, &job.tasks.ranges).await.unwrap();
    let again = cluster.finish(&job, &[]).await.unwrap();
    let output = &made.finished.outputs[0];
    assert!(
        output.bytes > 10 << 20
            && output.part_bytes == Some(5 << 20)
            && made.finished == again.finished
    );
    assert!(fs::read(at_once.film()).unwrap() == fs::read(made.film()).unwrap());
    assert_eq!(packets(&made.film()).len(), 500);
}
