//! Snapshot tests: recorded probe output and a shipped recipe give a plan, ffmpeg's command lines
//! and playlists. They start no process.
//!
//! After an intended change, run them with `INSTA_UPDATE=always` and review the diff. With
//! `VP_RECORD=1` they run ffprobe and ffmpeg to renew the recordings in `inputs/`.
#![allow(clippy::unwrap_used, reason = "a test's unwrap is its assertion, in its helpers too")]

mod recorded;
mod render;

use std::fs;

use insta::assert_snapshot;
use serde_json::json;
use vp_media::encode::command::{self, Commands};
use vp_media::encode::ffprobe::{show_header, show_packets};
use vp_media::encode::live::LiveCommands;
use vp_media::encode::loudness::Gain;
use vp_media::live;
use vp_media::model::edits::Edits;
use vp_media::model::function::{Function, Interface};
use vp_media::model::limits::Limits;
use vp_media::model::live_chunk::Surroundings;
use vp_media::model::recipe::Recipe;
use vp_media::model::renditions::Renditions;
use vp_media::model::source::Source;
use vp_media::model::task::Work;
use vp_media::package::assemble::assemble;
use vp_media::package::hls;
use vp_media::package::subtitle_files::FileTracks;
use vp_media::plan::chunks::ChunkPlan;
use vp_media::plan::job::{JobPlan, Probe};
use vp_media::plan::sample::SamplePlan;

use render::{render_command, render_plan, render_text_file};

const RECIPES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../recipes");
const HD: &str = "720p.mp4";
const MULTILINGUAL: &str = "multilingual.mkv";
// The fastest preset comes first.
const H264_PRESETS: &[&str] =
    &["ultrafast", "superfast", "veryfast", "faster", "fast", "medium", "slow"];
const AV1_PRESETS: &[&str] = &["12", "11", "10", "9", "8", "7", "6", "5", "4"];

/// A probed input, with the renditions that a recipe asks for.
struct Job {
    source: Source,
    chunks: Result<ChunkPlan, String>,
    renditions: Renditions,
    limits: Limits,
}

impl Job {
    fn new(input: &str, recipe_name: &str) -> Self {
        Self::with_edits(input, recipe_name, Edits::default())
    }

    fn with_edits(input: &str, recipe_name: &str, edits: Edits) -> Self {
        let path = format!("{RECIPES}/{recipe_name}.yaml");
        let yaml = fs::read_to_string(&path).unwrap();
        let recipe = Recipe { edits, ..Recipe::parse(recipe_name, &path, &yaml).unwrap() };
        Self::from_recipe(input, &recipe)
    }

    fn from_recipe(input: &str, recipe: &Recipe) -> Self {
        let (source, index) = recorded::probe(input);
        let limits = Limits::default();
        let JobPlan { source, renditions, chunks, .. } =
            JobPlan::new(recipe, &limits, Probe::new(source, Ok(index))).unwrap();
        Self { source: source.unwrap(), chunks, renditions, limits }
    }

    fn plan(&self) -> ChunkPlan {
        self.chunks.clone().unwrap()
    }

    fn commands(&self) -> Commands<'_> {
        Commands { source: &self.source, renditions: &self.renditions, limits: &self.limits }
    }

    /// Renders the commands of the planned tasks with these names.
    fn render_tasks(&self, names: &[&str], gains: &[Gain]) -> String {
        let plan = self.plan();
        let commands = self.commands();

        let mut text = String::new();
        for name in names {
            let mut tasks = plan.measurements.iter().flatten().chain(&plan.tasks);
            let task = tasks.find(|task| task.name == *name).expect(name);
            let arguments = match &task.work {
                Work::Video(chunk) => {
                    commands.encode_video_chunk(self.source.video_track.as_ref().unwrap(), chunk)
                }
                Work::Audio(chunk) => commands.encode_audio_chunk(chunk, gains),
                Work::Measure { chunk, .. } => commands.measure_chunk(chunk, &[]),
                other => panic!("a chunk plan has the task {other:?}"),
            };
            text += &render_command(name, &arguments);
        }
        text
    }

    fn render_unchunked(&self, gains: &[Gain]) -> String {
        render_command("unchunked", &self.commands().encode_unchunked("input", gains))
    }
}

#[test]
fn probe_commands() {
    let limits = Limits::default();
    let header = render_command("header", &show_header("input", &limits));
    let packets = render_command("packets", &show_packets("input", &limits));
    assert_snapshot!(header + &packets);
}

#[test]
fn a_sample_is_an_excerpt_within_the_trim_of_its_recipe() {
    let yaml = "summary: s\noutputs: [{name: video.mp4, kind: transcode}]";
    let mut text = String::new();
    for (case, input, start_s, end_s, has_index) in [
        ("chunked", HD, None, None, true),
        ("trimmed", HD, Some(2.0), None, true),
        ("short", HD, None, Some(12.0), true),
        ("audio", "audio-only.m4a", None, None, true),
        ("unchunked", HD, Some(2.0), None, false),
    ] {
        let edits = Edits { start_s, end_s, ..Edits::default() };
        let mut recipe = Recipe { edits, ..Recipe::parse("test", "test.yaml", yaml).unwrap() };
        let (source, index) = recorded::probe(input);
        let index = if has_index { Ok(index) } else { Err("it has no index".to_owned()) };

        let SamplePlan { plan, factor } =
            SamplePlan::new(&mut recipe, &Limits::default(), Probe::new(source, index)).unwrap();
        let tasks = plan.chunks.unwrap_or_default().tasks.len();
        text += &format!("{case}: {}, {tasks} chunks, factor {factor:.2}\n", json!(recipe.edits));
    }
    assert_snapshot!("samples", text);
}

#[test]
fn plans() {
    for (input, recipe_name) in
        [(HD, "web"), (MULTILINGUAL, "hls"), ("interlaced.ts", "web"), ("audio-only.m4a", "audio")]
    {
        let plan = Job::new(input, recipe_name).plan();
        assert_snapshot!(format!("plan-{input}"), render_plan(&plan));
    }
}

#[test]
fn commands_of_every_shipped_recipe() {
    for entry in fs::read_dir(RECIPES).unwrap() {
        let path = entry.unwrap().path();
        let recipe_name = path.file_stem().unwrap().to_str().unwrap();
        let job = Job::new(HD, recipe_name);

        let mut text = job.render_unchunked(&[]);
        if !job.renditions.stills.is_empty() {
            text += &render_command("sheets", &command::tile_sheets(&job.renditions.stills));
        }
        assert_snapshot!(format!("recipe-{recipe_name}"), text);
    }
}

#[test]
fn commands_of_chunks() {
    let cases: [(&str, &str, &[&str]); 4] = [
        (HD, "web", &["video-00000", "video-00001", "video-00002", "audio-00000", "audio-00001"]),
        (HD, "av1", &["video-00001"]),
        (MULTILINGUAL, "hls", &["video-00001", "audio-00001"]),
        ("interlaced.ts", "web", &["video-00001"]),
    ];
    for (input, recipe_name, tasks) in cases {
        let text = Job::new(input, recipe_name).render_tasks(tasks, &[]);
        assert_snapshot!(format!("chunks-{input}-{recipe_name}"), text);
    }
}

/// Plans one MP4 whose encoder has these settings.
fn plan_with_encoder(settings: &str) -> Job {
    let output = format!("{{name: a.mp4, kind: transcode, video: {{{settings}}}}}");
    let yaml = format!("{{summary: s, outputs: [{output}]}}");
    Job::from_recipe(HD, &Recipe::parse("own", "own.yaml", &yaml).unwrap())
}

#[test]
fn only_the_default_preset_gets_another_trellis_level() {
    for preset in H264_PRESETS {
        let job = plan_with_encoder(&format!("preset: {preset}"));
        for command in [job.render_unchunked(&[]), job.render_tasks(&["video-00001"], &[])] {
            assert_eq!(command.contains("trellis"), *preset == "veryfast", "{command}");
        }
    }
}

#[test]
fn a_slower_preset_has_a_higher_cost() {
    for (codec, presets) in [("h264", H264_PRESETS), ("av1", AV1_PRESETS)] {
        let estimate_cost_s = |preset: &&str| -> f64 {
            let job = plan_with_encoder(&format!("codec: {codec}, preset: {preset}"));
            job.plan().tasks.iter().map(|task| task.cost_s).sum()
        };
        let costs_s: Vec<f64> = presets.iter().map(estimate_cost_s).collect();
        assert!(costs_s.is_sorted_by(|faster, slower| faster < slower), "{codec}: {costs_s:?}");
    }
}

#[test]
fn hdr_is_tone_mapped() {
    assert_snapshot!(Job::new("hdr.mp4", "web").render_unchunked(&[]));
}

#[test]
fn trim_loudness_and_watermark() {
    let edits = json!({
        "start_s": 1.5,
        "end_s": 18.25,
        "loudness_lufs": -16,
        "watermark": {"image": "logo.png", "position": "top-left"},
    });
    let job = Job::with_edits(HD, "web", serde_json::from_value(edits).unwrap());
    let gain = json!({"db": 4.5, "ceiling_db": -2, "trials_db": []});
    let gains = [serde_json::from_value(gain).unwrap()];

    let plan = job.plan();
    assert_snapshot!("edits-plan", render_plan(&plan));

    let tasks = [&plan.measurements[0][0].name, "video-00000", "audio-00001"];
    assert_snapshot!("edits-chunks", job.render_tasks(&tasks, &gains));
    assert_snapshot!("edits-unchunked", job.render_unchunked(&gains));
}

#[test]
fn functions() {
    let yaml = "summary: s\ntransform: own\noutputs:
      - {name: video.mp4, kind: transcode}
      - {name: poster.jpg, kind: poster}
      - {name: rows.jsonl, kind: rows, function: own}";
    let mut recipe = Recipe::parse("test", "test.yaml", yaml).unwrap();
    let unbound = Renditions::new(&recipe, &recorded::probe(HD).0).unwrap_err();
    assert!(unbound.0.contains("own is missing"), "{unbound}");

    let interface = Interface {
        has_rows: true,
        has_transform: false,
        height: Some(90),
        every_ms: Some(500),
        frames_before: 1,
        frames_after: 2,
        timeout_s: 60,
        memory_mb: 1024,
    };
    let mut function =
        Function { code_sha256: String::new(), packages_sha256: String::new(), interface };
    assert!(recipe.bind("own", function.clone()).unwrap_err().contains("transform(frame)"));
    function.interface.has_transform = true;
    recipe.bind("own", function).unwrap();

    let job = Job::from_recipe(HD, &recipe);
    let plan = job.plan();
    let task = plan.tasks.iter().find(|task| task.name == "video-00002").unwrap();
    let Work::Video(chunk) = &task.work else { panic!("{task:?}") };

    let mut text = render_plan(&plan) + "\n";
    for pass in job.commands().list_chunk_passes(job.source.video_track.as_ref().unwrap(), chunk) {
        let step = pass.function.unwrap();
        text += &render_command("decoder", &pass.ffmpeg);
        text += &format!("# Python\n{}\n\n", serde_json::to_string(&step.settings).unwrap());
        text.extend(step.encoder.map(|arguments| render_command("encoder", &arguments)));
    }
    assert_snapshot!(text);
}

#[test]
fn preview_playlists() {
    let job = Job::new(HD, "web");

    let mut text = String::new();
    for (name, content) in hls::write_preview(&job.source, &job.renditions, &job.plan()) {
        text += &render_text_file(&name, &content);
    }
    assert_snapshot!(text);
}

#[test]
fn hls_playlists() {
    let job = Job::new(MULTILINGUAL, "hls");
    let report = recorded::transcode(MULTILINGUAL, "hls", &job.commands());
    let assembly =
        assemble(&job.source, &job.renditions, &[report], &[], &FileTracks::default()).unwrap();

    let mut text = String::new();
    for file in assembly.files {
        if !file.name.ends_with(".m4s") {
            text += &render_text_file(&file.name, &file.header);
        }
    }
    assert_snapshot!(text);
}

#[test]
fn live_command() {
    let (first_recording, _index) = recorded::probe(HD);
    let source = live::describe_broadcast(first_recording).unwrap();
    let renditions = live::plan_renditions(&live::recipe(), &source).unwrap();

    let video_track = source.video_track.as_ref().unwrap();
    let recording = live::Recording::parse(include_bytes!("inputs/live.mp4")).unwrap();
    let arrival = live::Arrival { connected_unix_s: 0.0, completed_unix_s: 2.0 };
    let mut timeline = live::Timeline::new(video_track, live::Cutting::SHORT, None);
    let chunks = timeline.append(recording, arrival);

    let commands =
        Commands { source: &source, renditions: &renditions, limits: &Limits::default() };
    let around = Surroundings { chunk: &chunks[0].chunk, neighbours: Vec::new() };
    let commands = LiveCommands { job: commands, track: video_track, around: &around };
    let first_rendition = live::find_first_rendition(&renditions, true);
    let pass = commands.create_video_pass(&live::list_encoded(&renditions, Some(first_rendition)));
    assert_snapshot!("live-command", render_command("live", &pass.ffmpeg));
}
