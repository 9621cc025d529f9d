//! Tests what functions see, and what becomes of their rows, their frames and their failures.

use std::fs;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};
use vp_jobs::tasks::TaskState;
use vp_jobs::{Recipe, keys};
use vp_media::model::warning::WarningCode;
use vp_transcode::archives::{PackedFunction, find_user_cache, pack_function};
use vp_transcode::planning::Job;

use crate::fixture::{Fixture, Outputs, VIDEO, set_display_matrix};
use crate::player::{
    assert_near, decode, decode_frames, measure_difference, probe_frame_times, probe_video,
};
use crate::video::SOURCES;
use crate::visible::make_captioned_clip;

pub const ROWS: &str = "{name: rows.jsonl, kind: rows, function: own}";
const IMAGES: &str = "{name: video.mp4, kind: transcode, video: {crf: 8}}, \
    {name: excerpt.mp4, kind: transcode, seconds: 1, video: {crf: 8}}, \
    {name: sheet.jpg, kind: contact_sheet}";
/// Frames jitter, and the one at 1.2 s stays for 0.7 s.
const VARIABLE_RATE: &str = "-vf settb=1/90000,setpts='N*3600+mod(N*7,5)*300+gt(N,30)*60000' \
    -fps_mode vfr -enc_time_base 1:90000";
/// A trim makes even a short video chunked, here into three tasks.
const TRIM: &str = r#"{"start_s": 0.3, "end_s": 4.5}"#;

const UNCHANGED: &str = "def transform(frame): return frame.pixels";
pub const CHECKSUMS: &str = "
import zlib
def rows(frame):
    describe = lambda frames: [(other.time_s, zlib.crc32(other.pixels)) for other in frames]
    yield {'before': describe(frame.before), 'own': describe([frame]),
           'after': describe(frame.after)}
    frame.pixels[:] = 0
";

/// Writes the function `own`, and returns its directory.
pub fn write_function(fixture: &Fixture, code: &str) -> PathBuf {
    let directory = fixture.path("own");
    fs::create_dir_all(&directory).unwrap();
    fs::write(directory.join("function.py"), code).unwrap();
    directory
}

/// A fixture whose jobs use the function `own`.
pub struct Harness {
    pub fixture: Fixture,
    packed: PackedFunction,
}

impl Harness {
    pub async fn new(code: &str) -> Self {
        let mut fixture = Fixture::new();
        fixture.runner.transcoder.cache = find_user_cache().unwrap();
        let packed = pack_function(&write_function(&fixture, code)).await.unwrap();
        fixture.runner.add_function(&packed).unwrap();
        Self { fixture, packed }
    }

    pub fn build_recipe(&self, outputs: &str) -> Recipe {
        let function = self.packed.function.clone();
        let transform = if function.interface.has_transform { "transform: own" } else { "" };
        let yaml = format!("summary: s\noutputs: [{outputs}]\n{transform}");
        let mut recipe = Recipe::parse("test", "test.yaml", &yaml).unwrap();
        recipe.bind("own", function).unwrap();
        recipe
    }

    async fn plan(&self, clip: &Path, outputs: &str) -> Job {
        self.fixture.plan_with(clip, self.build_recipe(outputs)).await.unwrap()
    }

    async fn run_chunked(&self, clip: &Path, outputs: &str) -> Outputs {
        let job = self.plan(clip, outputs).await;
        assert!(job.tasks.chunks.len() > 1, "{:?}", job.tasks.unchunked_reason);
        let result = self.fixture.runner.run_chunked(&job).await;
        self.fixture.copy_outputs(result.unwrap_or_else(|error| panic!("{clip:?}: {error}")))
    }

    pub async fn run_unchunked(&self, clip: &Path, outputs: &str) -> Outputs {
        let result = self.fixture.runner.run_unchunked(&self.plan(clip, outputs).await).await;
        self.fixture.copy_outputs(result.unwrap_or_else(|error| panic!("{clip:?}: {error}")))
    }

    /// Returns the rows, which must be the same with and without chunks.
    async fn compare_rows(&self, clip: &Path) -> Vec<Value> {
        let chunked = read_rows(&self.run_chunked(clip, ROWS).await);
        let unchunked = read_rows(&self.run_unchunked(clip, ROWS).await);
        for (left, right) in chunked.iter().zip(&unchunked) {
            assert_eq!(left, right, "{clip:?}");
        }
        assert_eq!(chunked.len(), unchunked.len(), "{clip:?}");
        chunked
    }
}

pub fn read_rows(outputs: &Outputs) -> Vec<Value> {
    outputs.text("rows.jsonl").lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

fn assert_same_audio_and_subtitles(expected: &Outputs, actual: &Outputs) {
    let options = "-map 0:a -map 0:s? -c copy -f framecrc";
    assert_eq!(decode(&expected.video(), options), decode(&actual.video(), options));
}

/// Compares the times, tags and pixels of two results of [`IMAGES`].
fn assert_same_images(expected: &Outputs, actual: &Outputs, case: &str) {
    for name in expected.names() {
        let files = [expected.file(name), actual.file(name)];
        let context = format!("{name} of {case}");
        assert_eq!(probe_frame_times(&files[0]), probe_frame_times(&files[1]), "{context}");

        let streams = files.each_ref().map(|file| probe_video(file));
        assert!(name == "sheet.jpg" || streams[1]["chroma_location"] == "left", "{context}");
        let colour_tags = ["color_range", "color_space", "color_transfer", "color_primaries"];
        let other_tags = ["width", "height", "sample_aspect_ratio", "duration"];
        for tag in colour_tags.into_iter().chain(other_tags) {
            assert_eq!(streams[0][tag], streams[1][tag], "{tag} in {context}");
        }

        // The test pattern has colours outside RGB, so it is compared as a screen shows it.
        let options = "-map 0:v -fps_mode passthrough -sws_flags area+accurate_rnd+full_chroma_int \
            -vf format=rgb24,scale=32:32 -f rawvideo";
        let [left, right] = files.map(|file| decode(&file, options));
        for (left, right) in left.chunks(32 * 32 * 3).zip(right.chunks(32 * 32 * 3)) {
            assert_near(measure_difference(left, right), 0.0, 2.5, &context);
        }
    }
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make e2e"]
async fn slow_rows_at_a_lower_rate_have_their_neighbours_across_chunks() {
    let code = format!("EVERY_S = 0.3\nFRAMES_BEFORE = 2\nFRAMES_AFTER = 1{CHECKSUMS}");
    let mut harness = Harness::new(&code).await;
    harness.fixture.edits = Some(TRIM.to_owned());
    let clip =
        harness.fixture.make("clip.mp4", &format!("LONG_VIDEO -t 6 {VARIABLE_RATE} X264 -g 10"));

    let rows = harness.compare_rows(&clip).await;
    let to_interval = |row: &Value| (row["time_s"].as_f64().unwrap() / 0.3 + 1e-9) as u32;
    let intervals: Vec<_> = rows.iter().map(to_interval).collect();
    assert_eq!(intervals, [0, 1, 2, 3, 5, 6, 7, 8, 9, 10, 11, 12, 13]);

    let frames: Vec<_> = rows.iter().map(|row| &row["own"][0]).collect();
    for (index, row) in rows.iter().enumerate() {
        assert_eq!(row["before"], json!(frames[index.saturating_sub(2)..index]));
        assert_eq!(row["after"], json!(frames[index + 1..frames.len().min(index + 2)]));
    }
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make test"]
async fn with_landlock_a_function_sees_upright_rgb_in_the_sandbox_and_may_yield_numpy_values() {
    let code = "
import numpy as np, os, pathlib, socket, tempfile
HEIGHT = 36
EVERY_S = 60
pathlib.Path(__file__).resolve().read_text()
open(os.devnull, 'w'), tempfile.NamedTemporaryFile(), pathlib.Path.home()
def is_denied(action):
    try: action()
    except OSError: return True
def rows(frame):
    actions = [socket.socket, os.fork, lambda: open('/etc/passwd'), lambda: open(__file__, 'a')]
    yield {'shape': frame.pixels.shape, 'top': (frame.pixels[4, 9] / 10).round().astype(int),
           'values': {np.int8(1): [np.float32('nan'), np.float32(0.12), np.True_, 'é']},
           'is_confined': all(map(is_denied, actions))}
";
    let harness = Harness::new(code).await;
    let left_half = "-f lavfi -i color=0xc86432:size=80x180:duration=0.2 -vf pad=160:180,setsar=2";
    let clip = harness.fixture.make("clip.mp4", &format!("{left_half} X264"));
    set_display_matrix(&clip, [0, 1, -1, 0]);

    let expected = json!({
        "time_s": 0.0,
        "shape": [64, 36, 3],
        "top": [20, 10, 5],
        "values": {"1": [null, 0.12, true, "é"]},
        "is_confined": true,
    });
    assert_eq!(read_rows(&harness.run_unchunked(&clip, ROWS).await), [expected]);
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make test"]
async fn a_function_has_a_home_with_directories_and_may_yield_tensors() {
    let code = "
import array, pathlib, shutil, sqlite3, tempfile
EVERY_S = 60
cache = pathlib.Path.home() / '.cache/library'
cache.mkdir(parents=True)
with tempfile.TemporaryDirectory() as directory:
    pathlib.Path(directory, 'model').write_text('weights')
    pathlib.Path(directory, 'model').rename(cache / 'original')
shutil.copy(cache / 'original', cache / 'copy')
shutil.copy2(cache / 'copy', cache / 'model')
sqlite3.connect(cache / 'index.db').execute('create table models (name)')
def rows(frame):
    yield {'model': (cache / 'model').read_text(), 'tensor': array.array('i', [1, 2]),
           'has_features': 'flags' in open('/proc/cpuinfo').read()}
";
    let harness = Harness::new(code).await;
    let clip = harness.fixture.make("clip.mp4", "SHORT_VIDEO -t 0.2 X264");

    let expected =
        json!({"time_s": 0.0, "model": "weights", "tensor": [1, 2], "has_features": true});
    assert_eq!(read_rows(&harness.run_unchunked(&clip, ROWS).await), [expected]);
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make test"]
async fn a_process_serves_the_next_video_of_its_owner_but_its_cache_and_state_do_no_harm() {
    let code = "
import functools, os
LOAD = os.urandom(8).hex()
shapes = set()
@functools.lru_cache
def is_bright(frame): return bool(frame.pixels.mean() > 128)
def rows(frame):
    shapes.add(frame.pixels.shape)
    assert len(shapes) == 1
    yield {'load': LOAD, 'is_bright': is_bright(frame)}
";
    let harness = Harness::new(code).await;
    let mut loads = Vec::new();
    for (colour, size, owner) in
        [("black", 32, "ada"), ("white", 32, "ada"), ("black", 32, "eve"), ("white", 64, "ada")]
    {
        let source = format!("-f lavfi -i color={colour}:size={size}x{size} -frames:v 1 X264");
        let clip = harness.fixture.make(&format!("{}.mp4", loads.len()), &source);
        let mut job = harness.plan(&clip, ROWS).await;
        job.plan.owner = owner.to_owned();

        let finished = harness.fixture.runner.run_unchunked(&job).await.unwrap();
        let row = read_rows(&harness.fixture.copy_outputs(finished)).remove(0);
        assert_eq!(row["is_bright"], colour == "white");
        loads.push(row["load"].clone());
    }
    let is_first_load: Vec<_> = loads.iter().map(|load| *load == loads[0]).collect();
    assert_eq!(is_first_load, [true, true, false, false]);
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make e2e"]
async fn slow_unchanged_frames_keep_their_times_colours_and_audio() {
    let code = format!("import os\nos.write(1, b'this is no frame')\n{UNCHANGED}");
    let mut harness = Harness::new(&code).await;
    harness.fixture.edits = Some(TRIM.to_owned());
    let arguments = format!("LONG_VIDEO LONG_AUDIO -t 6 {VARIABLE_RATE} X264 -g 10");
    let clip = harness.fixture.make("clip.mp4", &arguments);

    let expected = harness.fixture.transcode_chunked(&clip, IMAGES).await;
    let actual = harness.run_chunked(&clip, IMAGES).await;
    assert_same_images(&expected, &actual, "a variable rate");
    assert_same_audio_and_subtitles(&expected, &actual);
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make e2e"]
async fn slow_the_conversion_to_rgb_and_back_costs_less_than_a_step_of_crf() {
    // One step of x264's CRF costs about this much, and is our rule of thumb for an invisible loss.
    const MAX_LOSS_DB: f64 = 0.6;

    let harness = Harness::new(UNCHANGED).await;
    let sample = harness.fixture.path("bigbuckbunny.mp4");
    fs::copy(vp_testkit::components().join("samples/bigbuckbunny.mp4"), &sample).unwrap();

    let plain = harness.fixture.transcode_unchunked(&sample, VIDEO).await;
    let plain_db = measure_psnr_db(&plain.video(), &sample);
    let transformed = harness.run_unchunked(&sample, VIDEO).await;
    let transformed_db = measure_psnr_db(&transformed.video(), &sample);

    assert_near(transformed_db, plain_db, MAX_LOSS_DB, "the PSNR");
}

/// Returns the PSNR of a file's mean squared error against the source.
fn measure_psnr_db(file: &Path, source: &Path) -> f64 {
    let options = format!("-i {} -an -lavfi psnr=stats_file=- -f null", source.display());
    let statistics = String::from_utf8(decode(file, &options)).unwrap();
    let parse_error = |rest: &str| rest.split(' ').next().unwrap().parse::<f64>().unwrap();
    let total_error: f64 = statistics.split("mse_avg:").skip(1).map(parse_error).sum();

    let mean_error = total_error / statistics.lines().count() as f64;
    10.0 * (255.0 * 255.0 / mean_error).log10()
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make e2e"]
async fn slow_a_transform_reaches_every_output_and_only_the_first_attempt_counts() {
    let code = "
import numpy as np
def rows(frame): return {'noise': np.random.random(), 'mean': frame.pixels.mean()}
def transform(frame): return np.random.randint(0, 30, frame.pixels.shape, np.uint8)
";
    let mut harness = Harness::new(code).await;
    harness.fixture.edits = Some(r#"{"end_s": 3.4}"#.to_owned());
    let fixture = &harness.fixture;
    let clip = fixture.make("clip.mp4", "LONG_VIDEO -t 4 X264 -g 25");
    let outputs = format!(
        "{IMAGES}, {ROWS}, {{name: poster.jpg, kind: poster}}, {{name: hls.m3u8, kind: hls}}, \
         {{name: seek.vtt, kind: thumbnails, columns: 1, rows: 1}}"
    );
    let job = harness.plan(&clip, &outputs).await;
    let first = fixture.finish(&job.plan, &job.tasks.chunks).await.unwrap();

    let find_file = |key: String| fixture.runner.store.path(&key);
    let [header, segment] = ["v0.mp4", "video-00001-v0-1.m4s"]
        .map(|name| find_file(keys::artifact(&job.plan.job, name)));
    let preview = fixture.concatenate("preview.mp4", &[&header, &segment]);
    let unchunked = harness.run_unchunked(&clip, VIDEO).await;
    let names = ["video.mp4", "excerpt.mp4", "hls.m3u8", "sheet.jpg", "poster.jpg", "seek-1.jpg"];
    for file in names.map(|name| first.file(name)).into_iter().chain([preview, unchunked.video()]) {
        assert!(decode_frames(&file).concat().into_iter().max().unwrap() < 40, "{file:?}");
    }
    let rows = read_rows(&first);
    assert_eq!(rows.len(), 85);
    assert!(rows[0]["mean"].as_f64().unwrap() > 80.0, "rows must see the source");

    fs::remove_file(find_file(keys::report(&job.plan.job, "assemble"))).unwrap();
    let second = fixture.finish(&job.plan, &job.tasks.chunks[..1]).await.unwrap();
    assert_eq!(second.hashes(), first.hashes());
}

/// Runs `statement` for the frame at 1.2 s, and expects that the job fails without a fallback.
async fn assert_fatal(entry_point: &str, statement: &str, cause: &str) {
    let code = format!(
        "import ctypes, itertools, os, sys\nTIMEOUT_S = 1\nMEMORY_MB = 300\n\
         def {entry_point}(frame):\n if frame.time_s == 1.2: {statement}\n return {}",
        if entry_point == "rows" { "None" } else { "frame.pixels" }
    );
    let mut harness = Harness::new(&code).await;
    harness.fixture.edits = Some(r#"{"end_s": 1.4}"#.to_owned());
    let clip = harness.fixture.make("clip.mp4", "SHORT_VIDEO X264");
    let job = harness.plan(&clip, if entry_point == "rows" { ROWS } else { VIDEO }).await;

    let failure = harness.fixture.runner.run(&job).await.unwrap_err();
    assert_eq!(failure.state, TaskState::Fatal, "{failure}");
    let start = "video-00000: The function own failed on the frame at 1.200 s: ";
    assert!(failure.to_string().starts_with(start) && failure.reason.contains(cause), "{failure}");

    let keys = harness.fixture.store().list(&keys::work(&job.plan.job)).await.unwrap();
    assert!(!keys.iter().any(|key| key.contains("video-00000")), "{keys:?}");
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make e2e"]
async fn slow_an_exception_fails_the_job_with_the_time_of_its_frame() {
    assert_fatal("transform", "raise OSError('no face')", "OSError: no face.").await;
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make e2e"]
async fn slow_wrong_results_crashes_and_exceeded_limits_fail_the_job() {
    let large_file = "open('big', 'w').truncate(5 << 30); __import__('time').sleep(60)";
    let large_unnamed_file =
        "f = open('big', 'w'); os.unlink('big'); f.truncate(5 << 30); __import__('time').sleep(60)";
    for (entry_point, statement, cause) in [
        ("transform", "return", "must return an array"),
        ("transform", "return frame.pixels / 2", "not float64"),
        ("transform", "return frame.pixels[1:]", "not uint8 of shape (179, 320, 3)"),
        ("transform", "raise BrokenPipeError", "BrokenPipeError"),
        ("transform", "sys.exit(0)", "SystemExit"),
        ("transform", "os._exit(0)", "ended early"),
        ("transform", "ctypes.string_at(0)", "crashed"),
        ("transform", "sum(itertools.count())", "TIMEOUT_S"),
        ("transform", "bytearray(400 << 20)", "more than 300 MB"),
        ("rows", "os.fork()", "the sandbox allows no"),
        ("rows", large_file, "than 4 GB"),
        ("rows", large_unnamed_file, "than 4 GB"),
        ("rows", "list(map(os.unlink, os.listdir())); ctypes.string_at(0)", "crashed"),
        ("rows", "input()", "OSError"),
        ("rows", "return 5", "must be a dict"),
        ("rows", "return {'a': {1}}", "not JSON serializable"),
        ("rows", "return {'time_s': 0}", "stay in order"),
        ("rows", "return itertools.repeat({'a': 'b' * 999})", "limit of 1 MB"),
    ] {
        assert_fatal(entry_point, statement, cause).await;
    }
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make e2e"]
async fn slow_unchanged_frames_of_any_source_look_the_same() {
    let hdr = "-pix_fmt yuv420p10le -vf setparams=color_primaries=bt2020:color_trc=arib-std-b67:\
        colorspace=bt2020nc";
    let hdr = format!("SHORT_VIDEO X264 {hdr}");
    let more_sources = [
        ("hd.mp4", "-f lavfi -i smptehdbars=size=1280x720:duration=0.2 X264"),
        ("hdr.mp4", &hdr),
        ("interlaced.ts", "SHORT_VIDEO -vf tinterlace=interleave_top -flags +ildct+ilme -q:v 2"),
        ("portrait.ts", "-f lavfi -i testsrc2=size=90x160:duration=1 X264 -output_ts_offset 95002"),
        ("cover.jpg", "SHORT_VIDEO -frames:v 1"),
        ("song.mp3", "-i cover.jpg TONE -map 0 -map 1 -c:v copy"),
    ];
    let harness = Harness::new(UNCHANGED).await;
    let fixture = &harness.fixture;
    for &(name, arguments) in SOURCES.iter().chain(&more_sources) {
        let clip = fixture.make(name, arguments);
        match name {
            "upside-down.mov" | "mirrored.mp4" | "cover.jpg" => continue,
            "rotated.mp4" => set_display_matrix(&clip, [0, 1, -1, 0]),
            "portrait.ts" => {
                drop(fixture.concatenate(name, &[&fixture.path("late-clock.ts"), &clip]))
            }
            _ => {}
        }
        let expected = fixture.transcode_unchunked(&clip, IMAGES).await;
        assert_same_images(&expected, &harness.run_unchunked(&clip, IMAGES).await, name);
    }

    let audio = fixture.make("audio.m4a", "TONE");
    assert_eq!(harness.run_unchunked(&audio, IMAGES).await.names(), ["video.mp4"]);
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make e2e"]
async fn slow_chunks_of_any_container_give_the_same_rows_frames_and_subtitles() {
    for (name, options, settings, row_count) in [
        ("open-gop.mp4", "X264 -g 40 -x264-params open-gop=1", "FRAMES_BEFORE = 3", 650),
        ("sparse.mp4", "X264 -g 50", "EVERY_S = 7", 4),
        ("interlaced.ts", "-flags +ildct+ilme -bf 2", "FRAMES_BEFORE = 1\nFRAMES_AFTER = 2", 650),
        ("cues.mkv", "-i text.srt X264 -g 70", "EVERY_S = 0.7\nFRAMES_AFTER = 1", 38),
    ] {
        let mut harness = Harness::new(&format!("{settings}{CHECKSUMS}{UNCHANGED}")).await;
        let fixture = &mut harness.fixture;
        // Matroska is then planned from its cues alone.
        fixture.settings.kafka_bytes = 0;
        fs::write(fixture.path("text.srt"), "1\n00:00:01,000 --> 00:00:09,000\nHello\n").unwrap();
        let clip = fixture.make(name, &format!("LONG_VIDEO LONG_AUDIO {options}"));
        let logo = fs::read(fixture.make("logo.png", "SHORT_VIDEO -frames:v 1")).unwrap();
        let image = fixture.runner.add_watermark(logo).await.unwrap();
        fixture.edits =
            Some(json!({"watermark": {"image": image, "size_percent": 50}}).to_string());

        assert_eq!(harness.compare_rows(&clip).await.len(), row_count, "{name}");
        let expected = harness.fixture.transcode_chunked(&clip, IMAGES).await;
        assert_same_images(&expected, &harness.run_chunked(&clip, IMAGES).await, name);

        let expected = harness.fixture.transcode_unchunked(&clip, VIDEO).await;
        assert_same_audio_and_subtitles(&expected, &harness.run_unchunked(&clip, VIDEO).await);
    }
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make e2e"]
async fn slow_closed_captions_that_a_transform_drops_are_reported() {
    let harness = Harness::new(UNCHANGED).await;
    let clip = make_captioned_clip(&harness.fixture);

    let result = harness.run_chunked(&clip, "{name: hls.m3u8, kind: hls}").await;
    assert_eq!(result.warning_codes(), [WarningCode::ClosedCaptionsLost]);
    assert!(result.text("hls.m3u8").contains("CLOSED-CAPTIONS=NONE"));
}
