//! Runs the functions of `examples/` and of the user guide on real video, with `vp-transcode`.

use std::fs;
use std::path::Path;

use serde_json::Value;
use vp_testkit::{components, repository};

use crate::cli::run_for_json;
use crate::fixture::Fixture;
use crate::functions::write_function;
use crate::player::{decode, decode_filtered_frames, measure_difference};

/// PySceneDetect finds these cuts in `bikes.mp4`, which lasts 10 s.
const BIKES_CUTS_MS: [u64; 5] = [1200, 3040, 5480, 7480, 9680];

/// This part of `carphone_pristine.mp4` lies within the face in every frame.
const FACE: &str = "scale=176:144,crop=32:32:62:52";
/// The face never covers this part, whose stripes a blur would erase.
const SEAT: &str = "scale=176:144,crop=16:48:0:48";
/// [`measure_face_detail`] gave at least 53 for the original face, and at most 6 after the blur.
const MAX_BLURRED_DETAIL: u8 = 20;

fn copy_sample(fixture: &Fixture, sample: &str, name: &str) {
    fs::copy(components().join("samples").join(sample), fixture.path(name)).unwrap();
}

/// The outputs go to the directory `out`.
fn run_example(fixture: &Fixture, example: &str, arguments: &[&str]) -> Value {
    let function = format!("--function={}/examples/{example}", repository().display());
    run_for_json(fixture, &[&["run", &function, "--output=out"], arguments].concat())
}

/// Returns the guide's code blocks in this language.
fn read_guide_blocks(language: &str) -> Vec<String> {
    let guide = fs::read_to_string(repository().join("docs/using/functions.md")).unwrap();
    let first_line = format!("{language}\n");
    let blocks = guide.split("```").filter_map(|block| block.strip_prefix(&first_line));
    blocks.map(str::to_owned).collect()
}

/// Returns for each frame the largest step in brightness between two lines of the face. This judges
/// a blur without a face detector, which would miss the same faces as the example does.
fn measure_face_detail(path: &Path) -> Vec<u8> {
    const SIDE_PX: usize = 32;
    let options = format!("-vf {FACE} -fps_mode passthrough -pix_fmt gray -f rawvideo");
    let find_largest_step = |face: &[u8]| {
        let pairs = face.iter().zip(&face[SIDE_PX..]);
        pairs.map(|(above, below)| above.abs_diff(*below)).max().unwrap()
    };
    decode(path, &options).chunks(SIDE_PX * SIDE_PX).map(find_largest_step).collect()
}

#[test]
#[ignore = "needs ffmpeg and NumPy: run make e2e"]
fn slow_the_first_function_of_the_guide_gives_the_rows_shown_there() {
    let fixture = Fixture::new();
    copy_sample(&fixture, "clip-10s.mp4", "talk.mp4");
    let code = &read_guide_blocks("python")[0];
    assert!(code.lines().count() <= 10);
    fs::rename(write_function(&fixture, code), fixture.path("brightness")).unwrap();

    let command = shell_words::split(&read_guide_blocks("sh")[0]).unwrap();
    let arguments: Vec<&str> = command[1..].iter().map(String::as_str).collect();
    run_for_json(&fixture, &arguments);

    let shown_rows = &read_guide_blocks("json")[0];
    let rows = fs::read_to_string(fixture.path("talk-brightness/brightness.jsonl")).unwrap();
    assert!(rows.starts_with(shown_rows), "{rows}");
    assert_eq!(rows.lines().count(), 10);

    // The guide's recipe and its transform must leave the rows as they are.
    fs::write(fixture.path("measure.yaml"), &read_guide_blocks("yaml")[0]).unwrap();
    write_function(&fixture, &read_guide_blocks("python")[1]);
    let run = ["run", "talk.mp4", "--recipe=measure.yaml", "--end=2", "--output=both"];
    run_for_json(&fixture, &[&run[..], &["--function=brightness", "--function=own"]].concat());

    assert_eq!(&fs::read_to_string(fixture.path("both/brightness.jsonl")).unwrap(), shown_rows);
    let corners = decode_filtered_frames(&fixture.path("both/video.mp4"), "crop=192:96:0:0");
    assert!(corners.concat().into_iter().max().unwrap() < 8);
}

#[test]
#[ignore = "needs ffmpeg and OpenCV: run make e2e"]
fn slow_cuts_finds_each_cut_once_even_where_a_chunk_begins() {
    let fixture = Fixture::new();
    copy_sample(&fixture, "bikes.mp4", "bikes.mp4");
    // The clip has keyframes only at its cuts, so that is where the chunks begin.
    fixture.make("twice.mp4", "-stream_loop 1 -i bikes.mp4 -c copy");
    let plan = run_example(&fixture, "cuts", &["twice.mp4", "--dry-run"]);
    assert_eq!(plan["tasks"][1]["name"], "video-00001");

    run_example(&fixture, "cuts", &["twice.mp4"]);

    let rows = fs::read_to_string(fixture.path("out/cuts.jsonl")).unwrap();
    let parse_time_ms = |line| {
        let row: Value = serde_json::from_str(line).unwrap();
        (row["time_s"].as_f64().unwrap() * 1000.0).round() as u64
    };
    let cuts_ms: Vec<u64> = rows.lines().map(parse_time_ms).collect();
    let repeated_ms = BIKES_CUTS_MS.map(|time_ms| time_ms + 10_000);
    assert_eq!(cuts_ms, [&BIKES_CUTS_MS[..], &[10_000], &repeated_ms].concat());
}

#[test]
#[ignore = "needs ffmpeg and OpenCV: run make e2e"]
fn slow_blur_hides_the_face_in_every_frame_and_the_poster_but_keeps_the_background() {
    let fixture = Fixture::new();
    copy_sample(&fixture, "carphone_pristine.mp4", "car.mp4");
    // This one is shrunk for the search, and shows the head at its strongest tilt.
    fixture.make("large.mp4", "-ss 3 -i car.mp4 -frames:v 8 -vf scale=1056:864 X264");

    for name in ["car.mp4", "large.mp4"] {
        run_example(&fixture, "blur", &[name]);
        let source = fixture.path(name);
        let video = fixture.path("out/video.mp4");

        let original = measure_face_detail(&source);
        let blurred = measure_face_detail(&video);
        assert_eq!(blurred.len(), original.len(), "{name}");
        assert!(original.iter().all(|&detail| detail > MAX_BLURRED_DETAIL), "{name}: {original:?}");
        assert!(blurred.iter().all(|&detail| detail <= MAX_BLURRED_DETAIL), "{name}: {blurred:?}");
        assert!(measure_face_detail(&fixture.path("out/poster.jpg"))[0] <= MAX_BLURRED_DETAIL);

        let seat_before = decode_filtered_frames(&source, SEAT).concat();
        let seat_after = decode_filtered_frames(&video, SEAT).concat();
        let difference = measure_difference(&seat_before, &seat_after);
        assert!(difference < 4.0, "{name}: {difference}");
        fs::remove_dir_all(fixture.path("out")).unwrap();
    }
}

#[test]
#[ignore = "needs ffmpeg and Matplotlib: run make e2e"]
fn slow_a_library_that_keeps_a_cache_works_as_it_is() {
    let fixture = Fixture::new();
    copy_sample(&fixture, "bikes.mp4", "bikes.mp4");
    let function = format!("--function={}/tests/functions/plot", repository().display());
    run_for_json(&fixture, &["run", "bikes.mp4", &function, "--end=1", "--output=out"]);

    let rows = fs::read_to_string(fixture.path("out/plot.jsonl")).unwrap();
    assert_eq!(rows.trim_end(), r#"{"time_s": 0.0, "format": "PNG"}"#);
}
