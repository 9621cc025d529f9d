//! A video that is transcoded in ranges has exactly the frames, the times and the audio of one that
//! is transcoded as a whole.

use std::fs;
use std::path::Path;

use vp_jobs::keys;
use vp_jobs::tasks::TaskState;
use vp_transcode::planning::Settings;

use crate::fixture::{Cluster, FILM, Made, patch, turn};
use crate::player::{
    assert_near, decode, largest_time_error_s, length_s, packets, peak, read, samples, times,
};

/// Without loss, so that the frames can be compared by their checksums. It has no B-frames.
const EXACT: &str =
    "{name: exact.mp4, kind: transcode, mute: true, video: {crf: 0, preset: ultrafast}}";
const X265: &str = "-c:v libx265 -preset ultrafast -x265-params log-level=none:keyint=50";
const PLAIN: &str = "LONG_VIDEO LONG_AUDIO X264 -g 50";
const INTERLACED: &str = "-flags +ildct+ilme -vf setfield=tff";

fn checksums(made: &Made) -> String {
    let options = "-fps_mode passthrough -enc_time_base 1:90000 -f framecrc";
    let text = String::from_utf8(decode(&made.file("exact.mp4"), options)).unwrap();
    text.lines().map(|line| format!("{}\n", line.rsplit(',').next().unwrap())).collect()
}

/// The largest jump in a tone of 333 Hz, as a share of its peak. Each sample of a sine is the same
/// multiple of the mean of the two samples at a given distance.
fn largest_click(all: &[f64]) -> f64 {
    let distance = 24;
    let factor = 2.0 * (std::f64::consts::TAU * 333.0 * distance as f64 / 48_000.0).cos();
    let inner = &all[2 * 48_000..all.len() - 48_000];
    let errors = inner
        .windows(2 * distance + 1)
        .map(|run| run[0] + run[2 * distance] - factor * run[distance]);
    peak(&errors.collect::<Vec<_>>()) / peak(inner)
}

/// The boundaries are at 8 s and at 24 s. Only the chunk after the second one begins to decode in
/// the middle of the file.
#[tokio::test]
#[ignore = "needs ffmpeg and the S3 server: run make test"]
async fn inexact_audio_timestamps_cause_no_click_and_keep_the_sync() {
    let cluster = Cluster::start().await;
    cluster.make("tone.mp4", "LONG_AUDIO -c:a aac -aac_coder fast");
    cluster.make("tone.mkv", "-i tone.mp4 -c copy");
    for (format, timestamp, end_s) in [
        ("mp4", r"TS*1.004+gt(N\,2)*sin(N*N)*0.003/TB", 26.104),
        // Matroska rounds to milliseconds, and the frames before the gap do not tell by how much.
        ("mkv", r"TS+gt(N\,20)*0.5073/TB", 26.529),
    ] {
        let name = &format!("clip.{format}");
        let arguments = format!("-i tone.{format} -c copy -bsf:a setts=ts={timestamp}");
        let clip = cluster.make(name, &arguments);
        let tone = samples(&cluster.in_chunks(&clip, FILM).await.film(), 0, 48_000);

        assert_near(largest_click(&tone), 0.0, 0.05, name);
        let last = tone.iter().rposition(|sample| sample.abs() > 2000.0).unwrap();
        assert_near(last as f64 / 48_000.0, end_s, 0.015, name);
    }
}

/// Returns the result of the whole file.
async fn compare(cluster: &Cluster, clip: &Path) -> Made {
    let whole = cluster.whole(clip, &format!("{FILM}, {EXACT}")).await;
    compare_with(cluster, clip, &whole).await;
    whole
}

async fn compare_with(cluster: &Cluster, clip: &Path, whole: &Made) {
    let name = &clip.display().to_string();
    let ranges = cluster.in_chunks(clip, &format!("{FILM}, {EXACT}")).await;
    let wanted = checksums(whole);
    let found = checksums(&ranges);
    let pairs = wanted.lines().zip(found.lines()).enumerate();
    let differing = Vec::from_iter(pairs.filter(|(_, (a, b))| a != b).map(|(line, _)| line));
    assert!(wanted == found, "{name} has other frames, in the lines {differing:?}");
    for file in [ranges.film(), ranges.file("exact.mp4")] {
        assert!(largest_time_error_s(&whole.film(), &file) < 0.0011, "{name}");
    }
    assert_near(times(&ranges.film())[0], times(&whole.film())[0], 0.0011, name);
    assert_near(length_s(&ranges.film()), length_s(&whole.film()), 0.002, name);
    if whole.finished.audio.is_some() {
        let [wanted, found] = [whole, &ranges].map(|made| samples(&made.film(), 0, 48_000));
        assert_near(found.len() as f64, wanted.len() as f64, 2048.0, name);
        let start =
            |all: &[f64]| all.iter().position(|sample| sample.abs() > 1000.0).unwrap() as f64;
        assert_near(start(&found), start(&wanted), 96.0, name);
        let clicks = [largest_click(&wanted), largest_click(&found)];
        assert!(clicks[1] < clicks[0] + 0.03, "{name} has a click: {clicks:?}");
    }
}

async fn compare_all(cluster: &Cluster, sources: &[(&str, &str)]) {
    for (name, arguments) in sources {
        compare(cluster, &cluster.make(name, arguments)).await;
    }
}

/// With these settings every upload counts as large, so its plan comes from its index alone.
fn index_only() -> Settings {
    Settings { kafka_bytes: 0, scan_bytes: 0, ..Settings::default() }
}

async fn compare_by_packets_and_by_cues(cluster: &mut Cluster, name: &str, arguments: &str) {
    let clip = cluster.make(name, arguments);
    let whole = compare(cluster, &clip).await;
    cluster.settings = index_only();
    compare_with(cluster, &clip, &whole).await;
    cluster.settings = Settings::default();
}

#[tokio::test]
#[ignore = "needs ffmpeg and the S3 server: run make test"]
async fn mp4_is_divided() {
    let mut cluster = Cluster::start().await;
    cluster.settings = index_only();
    compare_all(&cluster, &[("plain.mp4", PLAIN)]).await;
}

#[tokio::test]
#[ignore = "needs ffmpeg and the S3 server: run make e2e"]
async fn slow_mp4_of_every_kind_is_divided() {
    let mut cluster = Cluster::start().await;
    cluster.settings = index_only();
    cluster.make("plain.mp4", PLAIN);
    let sources = [
        ("trimmed.mp4", "-ss 3.3 -i plain.mp4 -t 20 -c copy"),
        ("late-picture.mp4", "-itsoffset 1.5 -i plain.mp4 -i plain.mp4 -map 0:v -map 1:a -c copy"),
        ("late-audio.mp4", "-i plain.mp4 -itsoffset 0.3 -i plain.mp4 -map 0:v -map 1:a -c copy"),
        ("fragments.mp4", "-i plain.mp4 -c copy -movflags +frag_keyframe+empty_moov"),
        ("negative.mp4", "-i plain.mp4 -an -c copy -movflags +negative_cts_offsets"),
        ("pcm.mov", "-i plain.mp4 -c:v copy -c:a pcm_s24le -ar 96000"),
        ("open-gop.mp4", "LONG_VIDEO X264 -x264-params open-gop=1:keyint=48:scenecut=0"),
        ("one-keyframe.mp4", "LONG_VIDEO X264 -g 9999 -sc_threshold 0"),
        ("hevc.mp4", &format!("LONG_VIDEO {X265}")),
        ("interlaced.mp4", &format!("LONG_VIDEO X264 -g 50 {INTERLACED}")),
        (
            "variable.mp4",
            "LONG_VIDEO -vf select='not(mod(n,3))+lt(mod(n,10),5)' -fps_mode vfr X264 -g 24",
        ),
        ("slides.mp4", "-f lavfi -i testsrc2=size=128x72:rate=1/5:duration=40 X264 -g 2"),
    ];
    compare_all(&cluster, &sources).await;
    turn(&cluster.path("plain.mp4"), [0, 1, -1, 0]);
    // The edit list ends before the last frames.
    patch(&cluster.path("plain.mp4"), b"elst", 8, &[21_000]);
    compare(&cluster, &cluster.path("plain.mp4")).await;
}

#[tokio::test]
#[ignore = "needs ffmpeg and the S3 server: run make test"]
async fn matroska_is_divided_by_its_packets_and_by_its_cues_alone() {
    let mut cluster = Cluster::start().await;
    let film = "-f lavfi -i testsrc2=size=128x72:rate=24000/1001:duration=26";
    let arguments = format!("{film} LONG_AUDIO X264 -g 48 -c:a aac -ar 44100");
    compare_by_packets_and_by_cues(&mut cluster, "aac.mkv", &arguments).await;
}

#[tokio::test]
#[ignore = "needs ffmpeg and the S3 server: run make e2e"]
async fn slow_matroska_of_every_kind_is_divided() {
    let mut cluster = Cluster::start().await;
    let sources = [
        ("opus.webm", "LONG_VIDEO LONG_AUDIO -deadline realtime -cpu-used 8 -g 125 -c:a libopus"),
        ("surround.mkv", &format!("LONG_VIDEO LONG_AUDIO {X265} -c:a ac3 -ac 6")),
        ("vorbis.mkv", &format!("LONG_VIDEO LONG_AUDIO X264 -g 300 {INTERLACED} -c:a libvorbis")),
    ];
    for (name, arguments) in sources {
        compare_by_packets_and_by_cues(&mut cluster, name, arguments).await;
    }
    compare_all(&cluster, &[("browser.webm", "-i opus.webm -c copy -live 1")]).await;
}

#[tokio::test]
#[ignore = "needs ffmpeg and the S3 server: run make test"]
async fn a_transport_stream_is_divided() {
    let arguments = format!("{PLAIN} -c:a aac -output_ts_offset 10");
    compare_all(&Cluster::start().await, &[("late.ts", &arguments)]).await;
}

#[tokio::test]
#[ignore = "needs ffmpeg and the S3 server: run make e2e"]
async fn slow_streams_of_every_kind_are_divided() {
    let sources = [
        ("hevc.ts", &*format!("LONG_VIDEO {X265}")),
        (
            "dvd.mpg",
            &format!("LONG_VIDEO LONG_AUDIO -s 352x288 -c:v mpeg2video -q:v 2 -bf 2 {INTERLACED}"),
        ),
        ("obs.flv", "LONG_VIDEO LONG_AUDIO X264 -g 50 -c:a aac"),
    ];
    compare_all(&Cluster::start().await, &sources).await;
}

#[tokio::test]
#[ignore = "needs ffmpeg and the S3 server: run make test"]
async fn a_file_that_cannot_be_read_from_the_middle_gets_one_task() {
    let cluster = Cluster::start().await;
    let sources = [
        ("short.mp4", "PICTURES X264"),
        ("raw.h264", "LONG_VIDEO X264"),
        ("jumps.ts", "LONG_VIDEO -vf setpts='PTS+gte(N,300)*40/TB' -fps_mode vfr X264"),
        ("still.mp4", "-f lavfi -i color=size=64x36:rate=5:duration=100 X264 -g 9999"),
    ];
    for (name, arguments) in sources {
        let job = cluster.plan(&cluster.make(name, arguments), FILM).await.unwrap();
        assert!(job.tasks.ranges.is_empty() && !job.tasks.has_preview, "{name}");
    }
}

#[tokio::test]
#[ignore = "needs ffmpeg and the S3 server: run make test"]
async fn neighbours_notice_a_frame_that_only_claims_to_be_a_keyframe() {
    let cluster = Cluster::start().await;
    let clip = cluster.make(
        "clip.mov",
        "LONG_VIDEO -s 128x96 -c:v h263 -g 100 -sc_threshold 1000000000 -movflags +faststart",
    );
    patch(&clip, b"stss", 12, &[51]);
    // The third range begins there.
    for order in [[1, 2], [2, 1]] {
        let job = cluster.plan(&clip, FILM).await.unwrap();
        cluster.run(&job, &job.tasks.ranges[order[0]]).await.unwrap();
        let (state, reason) = cluster.run(&job, &job.tasks.ranges[order[1]]).await.unwrap_err();
        assert!(
            state == TaskState::Failed && reason.contains("differ in their common frame"),
            "{reason}"
        );
        let (_, reason) = cluster.finish(&job, &job.tasks.ranges[4..]).await.err().unwrap();
        assert!(reason.starts_with("assemble"), "{reason}");
        // The fallback ignores what the ranges have left.
        let made = cluster.finish(&job, std::slice::from_ref(&job.tasks.whole)).await.unwrap();
        assert_eq!(packets(&made.film()).len(), 650);
    }
}

#[tokio::test]
#[ignore = "needs ffmpeg and the S3 server: run make test"]
async fn audio_that_is_far_from_its_pictures_is_not_replaced_by_silence() {
    let mut cluster = Cluster::start().await;
    cluster.settings.kafka_bytes = 0;
    let long = "-f lavfi -i testsrc2=size=64x36:rate=5:duration=60 -f lavfi -i sine=d=60 \
        X264 -g 5 -c:a aac";
    let clip = cluster
        .make("clip.mkv", &format!("{long} -audio_preload 20000000 -max_interleave_delta 0"));
    let job = cluster.plan(&clip, FILM).await.unwrap();
    let (state, reason) = cluster.finish(&job, &job.tasks.ranges).await.err().unwrap();
    assert!(state == TaskState::Failed && reason.contains("far from its pictures"), "{reason}");
}

#[tokio::test]
#[ignore = "needs ffmpeg and the S3 server: run make test"]
async fn tasks_transcode_the_bytes_from_kafka_and_do_not_trust_them() {
    let cluster = Cluster::start().await;
    let clip = cluster
        .make("clip.mp4", "LONG_VIDEO LONG_AUDIO -vf noise=alls=30:allf=t X264 -g 50 -crf 10");
    let store = &cluster.transcoder.store;
    let job = cluster.plan(&clip, FILM).await.unwrap();
    assert!(job.plan.blocks() > 1 && job.tasks.ranges[0].blocks == [0]);
    let forged = cluster.plan(&clip, FILM).await.unwrap();
    store.delete("uploads", &job.plan.key).await.unwrap();
    let wanted = cluster.finish(&job, &job.tasks.ranges).await.unwrap();

    store
        .put("results", &keys::block(&forged.plan.job, "0"), vec![0; 1_000_000].into(), "video/mp4")
        .await
        .unwrap();
    store.delete("results", &keys::block(&forged.plan.job, "1")).await.unwrap();
    assert!(cluster.run(&forged, &forged.tasks.ranges[0]).await.unwrap().upload_bytes > 0);
    let found = cluster
        .finish(&forged, &Vec::from_iter(forged.tasks.ranges.iter().rev().cloned()))
        .await
        .unwrap();
    assert!(fs::read(wanted.film()).unwrap() == fs::read(found.film()).unwrap());
}

#[tokio::test]
#[ignore = "needs ffmpeg and the S3 server: run make e2e"]
async fn slow_what_a_task_reads_does_not_grow_with_the_video() {
    let mut cluster = Cluster::start().await;
    cluster.settings = index_only();
    cluster.make("part.mp4", "LONG_VIDEO LONG_AUDIO X264 -g 50");
    for ending in ["mp4", "mkv"] {
        let mut largest = Vec::new();
        for repeats in [9, 199] {
            let clip = cluster.make(
                &format!("clip.{ending}"),
                &format!("-stream_loop {repeats} -i part.mp4 -c copy"),
            );
            let job = cluster.plan(&clip, FILM).await.unwrap();
            let inputs = job.tasks.ranges.iter().map(|task| task.work.input().unwrap());
            let bytes = inputs.map(|input| {
                input.ranges.iter().chain([&input.header]).map(|at| at.end - at.start).sum::<u64>()
            });
            largest.push(bytes.max().unwrap() as f64);
            // Parsing so many packets as JSON would take longer than the rest of the test.
            let options = "-select_streams v -show_entries packet=pts_time -of csv=p=0";
            let times = String::from_utf8(read("ffprobe", &clip, options)).unwrap();
            let last_s = times.lines().next_back().unwrap().parse().unwrap();
            assert_near(job.plan.duration_s.unwrap(), last_s, 0.5, ending);
        }
        assert_near(largest[1], largest[0], largest[0] / 10.0, ending);
    }
}
