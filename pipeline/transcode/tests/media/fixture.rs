//! Makes clips with ffmpeg, and transcodes them with the runner of `vp-transcode`.

use std::fs;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};

use tempfile::TempDir;
use vp_common::process::find_binary;
use vp_jobs::tasks::{Finished, Outcome, TRIAL_TASK, Task, TaskState};
use vp_jobs::{Plan, Recipe, hash};
use vp_media::model::subtitle_bundle::SubtitleBundle;
use vp_media::model::warning::WarningCode;
use vp_transcode::local::{Event, Runner, TaskFailure};
use vp_transcode::planning::{Job, Settings};
use vp_transcode::store::Store;

use crate::player::call;

/// The output that most tests ask for. [`Outputs::video`] is its file.
pub const VIDEO: &str = "{name: video.mp4, kind: transcode}";
/// Tests run side by side, so each one takes only a few cores.
const CORES: NonZeroUsize = NonZeroUsize::new(2).unwrap();

/// [`Fixture::make`] expands these words in ffmpeg's arguments.
const ABBREVIATIONS: [(&str, &str); 5] = [
    ("SHORT_VIDEO", "-f lavfi -i testsrc2=size=320x180:rate=25:duration=2"),
    ("TONE", "-f lavfi -i sine=duration=2"),
    ("LONG_VIDEO", "-f lavfi -i testsrc2=size=128x72:rate=25:duration=26"),
    ("LONG_AUDIO", "-f lavfi -i sine=333:duration=26:sample_rate=48000"),
    ("X264", "-c:v libx264 -preset veryfast -pix_fmt yuv420p"),
];

pub struct Fixture {
    pub runner: Runner,
    pub settings: Settings,
    /// The edits of the next jobs, as JSON.
    pub edits: Option<String>,
    /// The subtitle files of the next jobs.
    pub subtitles: SubtitleBundle,
    directory: TempDir,
}

/// A copy of a job's output files, whose sizes and hashes were verified.
pub struct Outputs {
    pub finished: Finished,
    directory: TempDir,
}

impl Outputs {
    pub fn file(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    pub fn video(&self) -> PathBuf {
        self.file("video.mp4")
    }

    pub fn names(&self) -> Vec<&str> {
        self.finished.outputs.iter().map(|output| output.name.as_str()).collect()
    }

    pub fn hashes(&self) -> Vec<&str> {
        self.finished.outputs.iter().map(|output| output.sha256.as_str()).collect()
    }

    pub fn warning_codes(&self) -> Vec<WarningCode> {
        self.finished.warnings.iter().map(|warning| warning.code).collect()
    }

    pub fn text(&self, name: &str) -> String {
        fs::read_to_string(self.file(name)).unwrap()
    }
}

impl Fixture {
    pub fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let store_directory = directory.path().join("store");
        fs::create_dir(&store_directory).unwrap();

        let mut runner = Runner::new(&store_directory, forbid_crashes);
        runner.cores = CORES;
        let subtitles = SubtitleBundle::default();
        Self { runner, settings: Settings::default(), edits: None, subtitles, directory }
    }

    pub fn store(&self) -> &(dyn Store + 'static) {
        &*self.runner.store
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Makes a file with ffmpeg. The arguments can name earlier files.
    pub fn make(&self, name: &str, arguments: &str) -> PathBuf {
        let mut arguments = arguments.to_owned();
        for (word, expansion) in ABBREVIATIONS {
            arguments = arguments.replace(word, expansion);
        }
        call("ffmpeg", self.directory.path(), &format!("-nostdin -y {arguments} {name}"));
        self.path(name)
    }

    /// Makes a file from the bytes of others.
    pub fn concatenate(&self, name: &str, parts: &[&Path]) -> PathBuf {
        let bytes: Vec<u8> = parts.iter().flat_map(|part| fs::read(part).unwrap()).collect();
        fs::write(self.path(name), bytes).unwrap();
        self.path(name)
    }

    /// Plans a new job. `outputs` are those of a recipe, separated by commas.
    pub async fn plan(&self, clip: &Path, outputs: &str) -> Result<Job, TaskFailure> {
        let yaml = format!("summary: s\noutputs: [{outputs}]");
        self.plan_with(clip, Recipe::parse("test", "test.yaml", &yaml).unwrap()).await
    }

    /// Plans a new job. A refusal is returned as the failure of a task named `plan`.
    pub async fn plan_with(&self, clip: &Path, recipe: Recipe) -> Result<Job, TaskFailure> {
        // A cluster takes the system's ffmpeg as it is, and only `vp-transcode` runs any other.
        if find_binary("ffmpeg").is_some_and(|path| !path.starts_with("/usr/bin")) {
            vp_transcode::ffmpeg::inspect().await.unwrap();
        }

        let edits = self.edits.clone();
        let result = self.runner.plan(clip, recipe, edits, &self.subtitles, self.settings).await;
        if let Ok(job) = &result
            && self.settings.scan_bytes == 0
        {
            let needs_only_trial =
                job.tasks.indexing.iter().flatten().all(|task| task.name == TRIAL_TASK);
            assert!(needs_only_trial, "the index of {} is not used", clip.display());
        }
        result.map_err(|failure| TaskFailure {
            task: "plan".to_owned(),
            state: failure.task_state(),
            reason: failure.to_string(),
            traceback: None,
        })
    }

    pub async fn run(&self, job: &Job, task: &Task) -> Result<Outcome, TaskFailure> {
        self.runner.run_task(&job.plan, task).await
    }

    /// Runs these tasks, and then assembles the outputs.
    pub async fn finish(&self, plan: &Plan, tasks: &[Task]) -> Result<Outputs, TaskFailure> {
        self.runner.run_stage(plan, tasks).await?;
        Ok(self.copy_outputs(self.runner.assemble(plan).await?))
    }

    pub async fn try_unchunked(&self, clip: &Path, outputs: &str) -> Result<Outputs, TaskFailure> {
        let job = self.plan(clip, outputs).await?;
        Ok(self.copy_outputs(self.runner.run_unchunked(&job).await?))
    }

    pub async fn transcode_unchunked(&self, clip: &Path, outputs: &str) -> Outputs {
        let result = self.try_unchunked(clip, outputs).await;
        result.unwrap_or_else(|failure| panic!("{}: {failure}", clip.display()))
    }

    /// Fails the test where a job would fall back to the unchunked task.
    pub async fn transcode_chunked(&self, clip: &Path, outputs: &str) -> Outputs {
        let job = self.plan(clip, outputs).await.unwrap();
        assert!(job.tasks.chunks.len() > 1, "{}: {:?}", clip.display(), job.tasks.unchunked_reason);

        let result = self.runner.run_chunked(&job).await;
        self.copy_outputs(result.unwrap_or_else(|failure| panic!("{}: {failure}", clip.display())))
    }

    pub fn copy_outputs(&self, finished: Finished) -> Outputs {
        let outputs = Outputs { finished, directory: tempfile::tempdir().unwrap() };
        for output in &outputs.finished.outputs {
            let copy = outputs.file(&output.name);
            assert_eq!(fs::copy(self.runner.store.path(&output.key), &copy).unwrap(), output.bytes);
            assert_eq!(hash::digest_file(&copy, output.part_bytes).unwrap(), output.sha256);
        }
        outputs
    }
}

/// A retry must not hide that ffmpeg crashes or runs out of memory now and then.
fn forbid_crashes(event: Event<'_>) {
    if let Event::Retry(failure) = event {
        assert_eq!(failure.state, TaskState::Broken, "{failure}");
    }
}

/// Overwrites 32-bit fields of an MP4's first box of this type, from `offset` in its body.
pub fn patch_box(path: &Path, box_type: &[u8; 4], offset: usize, fields: &[i32]) {
    let mut bytes = fs::read(path).unwrap();
    let start = bytes.windows(4).position(|window| window == box_type).unwrap() + 4 + offset;
    let end = start + 4 * fields.len();
    bytes.splice(start..end, fields.iter().flat_map(|field| field.to_be_bytes()));
    fs::write(path, bytes).unwrap();
}

/// Rotates or mirrors the first track of an MP4.
pub fn set_display_matrix(path: &Path, matrix: [i32; 4]) {
    let [a, b, c, d] = matrix.map(|value| value << 16);
    patch_box(path, b"tkhd", 40, &[a, b, 0, c, d, 0, 0, 0, 1 << 30]);
}
