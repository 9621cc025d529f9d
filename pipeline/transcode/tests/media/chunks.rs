//! Checks that a chunked transcode has the frames, timestamps and audio of an unchunked one.

use std::ops::Range;
use std::path::Path;
use std::{fs, io, slice};

use vp_jobs::keys;
use vp_jobs::tasks::{Task, TaskState};
use vp_media::container::ReadAt;
use vp_media::probe::ContainerIndex;
use vp_transcode::local::TaskFailure;
use vp_transcode::planning::Settings;

use crate::fixture::{Fixture, Outputs, VIDEO, patch_box, set_display_matrix};
use crate::player::{
    assert_near, compare_frame_times_s, decode, decode_samples, find_onset, find_peak, inspect,
    probe_duration_s, probe_frame_times, probe_packets,
};

/// This output is lossless, so that frames can be compared by their checksums. It has no B-frames.
const EXACT: &str =
    "{name: exact.mp4, kind: transcode, mute: true, video: {crf: 0, preset: ultrafast}}";
const X265: &str = "-c:v libx265 -preset ultrafast -x265-params log-level=none:keyint=50";
pub const PLAIN: &str = "LONG_VIDEO LONG_AUDIO X264 -g 50";
const INTERLACED: &str = "-flags +ildct+ilme -vf setfield=tff";

fn checksum_frames(result: &Outputs) -> Vec<String> {
    let options = "-fps_mode passthrough -enc_time_base 1:90000 -f framecrc";
    let text = String::from_utf8(decode(&result.file("exact.mp4"), options)).unwrap();
    text.lines().map(|line| line.rsplit(',').next().unwrap().to_owned()).collect()
}

/// Returns the largest discontinuity in a 333 Hz tone at 48 kHz, as a fraction of its peak. In a
/// pure sine, the two samples at a given distance from a third add up to a fixed multiple of it.
fn measure_click(samples: &[f64]) -> f64 {
    let distance = 24;
    let factor = 2.0 * (std::f64::consts::TAU * 333.0 * distance as f64 / 48_000.0).cos();
    let without_edges = &samples[2 * 48_000..samples.len() - 48_000];

    let errors: Vec<_> = without_edges
        .windows(2 * distance + 1)
        .map(|window| window[0] + window[2 * distance] - factor * window[distance])
        .collect();
    find_peak(&errors) / find_peak(without_edges)
}

/// The boundaries are at 8 s and at 24 s. Only the chunk after the second one begins to decode in
/// the middle of the file.
#[tokio::test]
#[ignore = "needs ffmpeg: run make e2e"]
async fn slow_inexact_audio_timestamps_cause_no_click_and_keep_the_sync() {
    let fixture = Fixture::new();
    fixture.make("tone.mp4", "LONG_AUDIO -c:a aac -aac_coder fast");
    fixture.make("tone.mkv", "-i tone.mp4 -c copy");

    for (format, timestamp, end_s) in [
        ("mp4", r"TS*1.004+gt(N\,2)*sin(N*N)*0.003/TB", 26.104),
        // Matroska rounds to milliseconds, and the frames before the gap do not tell by how much.
        ("mkv", r"TS+gt(N\,20)*0.5073/TB", 26.529),
    ] {
        let name = &format!("clip.{format}");
        let arguments = format!("-i tone.{format} -c copy -bsf:a setts=ts={timestamp}");
        let clip = fixture.make(name, &arguments);
        let tone =
            decode_samples(&fixture.transcode_chunked(&clip, VIDEO).await.video(), 0, 48_000);

        assert_near(measure_click(&tone), 0.0, 0.05, name);
        let last = tone.iter().rposition(|sample| sample.abs() > 2000.0).unwrap();
        assert_near(last as f64 / 48_000.0, end_s, 0.015, name);
    }
}

/// Checks that a clip gives the same result chunked and unchunked, and returns the unchunked one.
pub async fn compare(fixture: &Fixture, clip: &Path) -> Outputs {
    let unchunked = fixture.transcode_unchunked(clip, &format!("{VIDEO}, {EXACT}")).await;
    compare_with(fixture, clip, &unchunked).await;
    unchunked
}

async fn compare_with(fixture: &Fixture, clip: &Path, unchunked: &Outputs) {
    let name = &clip.display().to_string();
    let chunked = fixture.transcode_chunked(clip, &format!("{VIDEO}, {EXACT}")).await;

    check_same_video(unchunked, &chunked, name);
    if unchunked.finished.audio.is_some() {
        check_same_audio(unchunked, &chunked, name);
    }
}

fn check_same_video(unchunked: &Outputs, chunked: &Outputs, name: &str) {
    let expected = checksum_frames(unchunked);
    let actual = checksum_frames(chunked);
    assert_eq!(actual.len(), expected.len(), "{name}");
    let differing: Vec<_> =
        (0..actual.len()).filter(|&line| actual[line] != expected[line]).collect();
    assert!(differing.is_empty(), "{name} has different checksums in the lines {differing:?}");

    for file in [chunked.video(), chunked.file("exact.mp4")] {
        assert!(compare_frame_times_s(&unchunked.video(), &file) < 0.0011, "{name}");
    }
    assert_near(
        probe_frame_times(&chunked.video())[0],
        probe_frame_times(&unchunked.video())[0],
        0.0011,
        name,
    );
    assert_near(
        probe_duration_s(&chunked.video()),
        probe_duration_s(&unchunked.video()),
        0.002,
        name,
    );
}

fn check_same_audio(unchunked: &Outputs, chunked: &Outputs, name: &str) {
    let expected = decode_samples(&unchunked.video(), 0, 48_000);
    let actual = decode_samples(&chunked.video(), 0, 48_000);
    assert_near(actual.len() as f64, expected.len() as f64, 2048.0, name);

    let expected_onset = find_onset(&expected, 1000.0) as f64;
    assert_near(find_onset(&actual, 1000.0) as f64, expected_onset, 96.0, name);

    let baseline = measure_click(&expected);
    let click = measure_click(&actual);
    assert!(click < baseline + 0.03, "{name} has a click: {click} against {baseline}");
}

async fn compare_all(fixture: &Fixture, sources: &[(&str, &str)]) {
    for (name, arguments) in sources {
        compare(fixture, &fixture.make(name, arguments)).await;
    }
}

/// With these settings every upload counts as large, so its plan comes from its index alone.
pub fn build_index_only_settings() -> Settings {
    Settings { kafka_bytes: 0, scan_bytes: 0, ..Settings::default() }
}

async fn compare_by_packets_and_by_cues(fixture: &mut Fixture, name: &str, arguments: &str) {
    let clip = fixture.make(name, arguments);
    let unchunked = compare(fixture, &clip).await;

    fixture.settings = build_index_only_settings();
    compare_with(fixture, &clip, &unchunked).await;
    fixture.settings = Settings::default();
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make test"]
async fn mp4_is_chunked() {
    let mut fixture = Fixture::new();
    fixture.settings = build_index_only_settings();
    compare_all(&fixture, &[("plain.mp4", PLAIN)]).await;
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make e2e"]
async fn slow_mp4_of_every_kind_is_chunked() {
    let mut fixture = Fixture::new();
    fixture.settings = build_index_only_settings();
    fixture.make("plain.mp4", PLAIN);
    let sources = [
        ("trimmed.mp4", "-ss 3.3 -i plain.mp4 -t 20 -c copy"),
        ("late-video.mp4", "-itsoffset 1.5 -i plain.mp4 -i plain.mp4 -map 0:v -map 1:a -c copy"),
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
    compare_all(&fixture, &sources).await;

    set_display_matrix(&fixture.path("plain.mp4"), [0, 1, -1, 0]);
    // The edit list ends before the last frames.
    patch_box(&fixture.path("plain.mp4"), b"elst", 8, &[21_000]);
    compare(&fixture, &fixture.path("plain.mp4")).await;
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make e2e"]
async fn slow_matroska_is_chunked_by_its_packets_and_by_its_cues_alone() {
    let mut fixture = Fixture::new();
    let video = "-f lavfi -i testsrc2=size=128x72:rate=24000/1001:duration=26";
    let arguments = format!("{video} LONG_AUDIO X264 -g 48 -c:a aac -ar 44100");
    compare_by_packets_and_by_cues(&mut fixture, "aac.mkv", &arguments).await;
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make e2e"]
async fn slow_matroska_of_every_kind_is_chunked() {
    let mut fixture = Fixture::new();
    let sources = [
        ("opus.webm", "LONG_VIDEO LONG_AUDIO -deadline realtime -cpu-used 8 -g 125 -c:a libopus"),
        ("surround.mkv", &format!("LONG_VIDEO LONG_AUDIO {X265} -c:a ac3 -ac 6")),
        ("vorbis.mkv", &format!("LONG_VIDEO LONG_AUDIO X264 -g 300 {INTERLACED} -c:a libvorbis")),
    ];
    for (name, arguments) in sources {
        compare_by_packets_and_by_cues(&mut fixture, name, arguments).await;
    }

    compare_all(&fixture, &[("browser.webm", "-i opus.webm -c copy -live 1")]).await;
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make e2e"]
async fn slow_a_transport_stream_is_chunked() {
    let arguments = format!("{PLAIN} -c:a aac -output_ts_offset 10");
    compare_all(&Fixture::new(), &[("late.ts", &arguments)]).await;
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make e2e"]
async fn slow_streams_of_every_kind_are_chunked() {
    let sources = [
        ("hevc.ts", &*format!("LONG_VIDEO {X265}")),
        (
            "dvd.mpg",
            &format!("LONG_VIDEO LONG_AUDIO -s 352x288 -c:v mpeg2video -q:v 2 -bf 2 {INTERLACED}"),
        ),
        ("obs.flv", "LONG_VIDEO LONG_AUDIO X264 -g 50 -c:a aac"),
    ];
    compare_all(&Fixture::new(), &sources).await;
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make e2e"]
async fn slow_a_file_that_cannot_be_read_from_the_middle_gets_one_task() {
    let fixture = Fixture::new();
    let sources = [
        ("short.mp4", "SHORT_VIDEO X264"),
        ("raw.h264", "LONG_VIDEO X264"),
        ("jumps.ts", "LONG_VIDEO -vf setpts='PTS+gte(N,300)*40/TB' -fps_mode vfr X264"),
        ("still.mp4", "-f lavfi -i color=size=64x36:rate=5:duration=100 X264 -g 9999"),
    ];
    for (name, arguments) in sources {
        let job = fixture.plan(&fixture.make(name, arguments), VIDEO).await.unwrap();
        assert!(job.tasks.chunks.is_empty() && !job.tasks.has_preview, "{name}");
    }
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make e2e"]
async fn slow_adjacent_chunks_notice_a_frame_that_only_claims_to_be_a_keyframe() {
    let fixture = Fixture::new();
    let clip = fixture.make(
        "clip.mov",
        "LONG_VIDEO -s 128x96 -c:v h263 -g 100 -sc_threshold 1000000000 -movflags +faststart",
    );
    // The index now lists a false keyframe, at which the second chunk begins.
    patch_box(&clip, b"stss", 12, &[51]);

    for (first, second) in [(0, 1), (1, 0)] {
        let job = fixture.plan(&clip, VIDEO).await.unwrap();
        fixture.run(&job, &job.tasks.chunks[first]).await.unwrap();
        let failure = fixture.run(&job, &job.tasks.chunks[second]).await.unwrap_err();
        assert_eq!(failure.state, TaskState::Failed, "{failure}");
        assert!(failure.reason.contains("differ in their common frame"), "{failure}");

        let failure = fixture.finish(&job.plan, &job.tasks.chunks[2..]).await.err().unwrap();
        assert_eq!(failure.task, "assemble", "{failure}");

        // The fallback ignores the artifacts that the chunks have left.
        let result =
            fixture.finish(&job.plan, slice::from_ref(&job.tasks.unchunked)).await.unwrap();
        assert_eq!(probe_packets(&result.video()).len(), 650);
    }
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make e2e"]
async fn slow_badly_interleaved_audio_is_not_replaced_by_silence() {
    let mut fixture = Fixture::new();
    fixture.settings.kafka_bytes = 0;
    let long = "-f lavfi -i testsrc2=size=64x36:rate=5:duration=60 -f lavfi -i sine=d=60 \
        X264 -g 5 -c:a aac";
    let clip = fixture
        .make("clip.mkv", &format!("{long} -audio_preload 20000000 -max_interleave_delta 0"));

    let job = fixture.plan(&clip, VIDEO).await.unwrap();
    let TaskFailure { state, reason, .. } =
        fixture.finish(&job.plan, &job.tasks.chunks).await.err().unwrap();
    assert_eq!(state, TaskState::Failed, "{reason}");
    assert!(reason.contains("badly interleaved"), "{reason}");
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make test"]
async fn tasks_transcode_the_bytes_from_kafka_and_do_not_trust_them() {
    let fixture = Fixture::new();
    let clip = fixture
        .make("clip.mp4", "LONG_VIDEO LONG_AUDIO -vf noise=alls=30:allf=t X264 -g 50 -crf 10");
    let store = fixture.store();
    let job = fixture.plan(&clip, VIDEO).await.unwrap();
    assert!(job.plan.upload().unwrap().block_count() > 1);
    assert_eq!(job.tasks.chunks[0].blocks, [0]);

    let forged = fixture.plan(&clip, VIDEO).await.unwrap();
    for plan in [&job.plan, &forged.plan] {
        for block in 0..plan.upload().unwrap().block_count() {
            let value = fixture.runner.transcoder.record_value(plan, block).await.unwrap();
            let key = keys::block(&plan.job, &block.to_string());
            store.put(&key, value, "video/mp4").await.unwrap();
        }
    }

    // Without its upload, the first job can only succeed by reading the blocks.
    fs::remove_file(fixture.runner.store.upload_path(&job.plan.upload().unwrap().object)).unwrap();
    let expected = fixture.finish(&job.plan, &job.tasks.chunks).await.unwrap();

    // The second job has a forged block and a missing one, so it must read its upload.
    let zeros = vec![0; 1_000_000];
    store.put(&keys::block(&forged.plan.job, "0"), zeros.into(), "video/mp4").await.unwrap();
    fs::remove_file(fixture.runner.store.path(&keys::block(&forged.plan.job, "1"))).unwrap();
    assert!(fixture.run(&forged, &forged.tasks.chunks[0]).await.unwrap().upload_bytes > 0);

    let reversed: Vec<_> = forged.tasks.chunks.iter().rev().cloned().collect();
    let actual = fixture.finish(&forged.plan, &reversed).await.unwrap();
    assert!(fs::read(expected.video()).unwrap() == fs::read(actual.video()).unwrap());
}

fn count_input_bytes(task: &Task) -> u64 {
    let input = task.work.input().unwrap();
    input.ranges.iter().chain([&input.header]).map(|range| range.end - range.start).sum()
}

/// Counts the reads of a parser. Each one costs at most one request to S3.
struct ReadCounter {
    file: fs::File,
    reads: u32,
}

impl ReadAt for ReadCounter {
    fn size(&self) -> u64 {
        self.file.size()
    }

    fn read(&mut self, range: Range<u64>) -> io::Result<Vec<u8>> {
        self.reads += 1;
        self.file.read(range)
    }
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make e2e"]
async fn slow_what_a_task_reads_does_not_grow_with_the_video() {
    let mut fixture = Fixture::new();
    fixture.settings = build_index_only_settings();
    fixture.make("part.mp4", "LONG_VIDEO LONG_AUDIO X264 -g 50");

    for extension in ["mp4", "mkv"] {
        let mut largest = Vec::new();
        for repeats in [9, 199] {
            let clip = fixture.make(
                &format!("clip.{extension}"),
                &format!("-stream_loop {repeats} -i part.mp4 -c copy"),
            );
            let job = fixture.plan(&clip, VIDEO).await.unwrap();
            largest.push(job.tasks.chunks.iter().map(count_input_bytes).max().unwrap() as f64);

            let mut counter = ReadCounter { file: fs::File::open(&clip).unwrap(), reads: 0 };
            ContainerIndex::read(&mut counter, false).unwrap();
            assert!(counter.reads <= 30, "the index of {extension} takes {} reads", counter.reads);

            // Parsing so many packets as JSON would take longer than the rest of the test.
            let options = "-select_streams v -show_entries packet=pts_time -of csv=p=0";
            let times = String::from_utf8(inspect("ffprobe", &clip, options)).unwrap();
            let last_s = times.lines().next_back().unwrap().parse().unwrap();
            assert_near(job.plan.duration_s.unwrap(), last_s, 0.5, extension);
        }
        assert_near(largest[1], largest[0], largest[0] / 10.0, extension);
    }
}
