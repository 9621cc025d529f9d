//! Plans uploads and runs their tasks.

use std::fs;
use std::path::{Path, PathBuf};

use futures::future::try_join_all;
use tempfile::TempDir;
use vp_cloud::{Endpoints, Session, s3::ObjectStore};
use vp_jobs::tasks::{Finished, Outcome, Request, Task, TaskState, Tasks};
use vp_jobs::{Plan, Recipe, hash, keys};
use vp_testkit::program::Program;
use vp_testkit::s3::{self, KEY};
use vp_transcode::Transcoder;
use vp_transcode::planning::{Settings, identify};

use crate::player::call;

pub const FILM: &str = "{name: film.mp4, kind: transcode}";

/// Abbreviations in the arguments of ffmpeg.
const WORDS: [(&str, &str); 5] = [
    ("PICTURES", "-f lavfi -i testsrc2=size=320x180:rate=25:duration=2"),
    ("TONE", "-f lavfi -i sine=duration=2"),
    ("LONG_VIDEO", "-f lavfi -i testsrc2=size=128x72:rate=25:duration=26"),
    ("LONG_AUDIO", "-f lavfi -i sine=333:duration=26:sample_rate=48000"),
    ("X264", "-c:v libx264 -preset veryfast -pix_fmt yuv420p"),
];

/// The state and the reason of the task that has failed.
pub type Refusal = (TaskState, String);

pub struct Cluster {
    pub transcoder: Transcoder,
    pub settings: Settings,
    /// Of the next uploads, as JSON.
    pub edits: Option<String>,
    directory: TempDir,
    _server: Program,
}

pub struct Job {
    pub plan: Plan,
    pub tasks: Tasks,
}

/// The files of a result.
pub struct Made {
    pub finished: Finished,
    directory: TempDir,
}

impl Made {
    pub fn file(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    pub fn film(&self) -> PathBuf {
        self.file("film.mp4")
    }

    pub fn text(&self, name: &str) -> String {
        fs::read_to_string(self.file(name)).unwrap()
    }
}

impl Cluster {
    pub async fn start() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let address = vp_testkit::address(vp_testkit::next_subnet(), 2);
        let server = s3::start((address, 7070).into(), directory.path(), &["--quiet"]).unwrap();
        let endpoints = Endpoints {
            s3_endpoint_url: Some(format!("http://{address}:7070")),
            credentials: Some((KEY.0.into(), KEY.1.into())),
            ..Endpoints::default()
        };
        let store = ObjectStore::new(&Session::load(endpoints).await);
        for bucket in ["uploads", "results"] {
            store.create_bucket(bucket).await.unwrap();
        }
        Self {
            transcoder: Transcoder {
                cache: directory.path().join("cache"),
                ..Transcoder::new(store, "results".into())
            },
            settings: Settings::default(),
            edits: None,
            directory,
            _server: server,
        }
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Makes a file with ffmpeg. The arguments can name earlier files.
    pub fn make(&self, name: &str, arguments: &str) -> PathBuf {
        let arguments =
            WORDS.iter().fold(arguments.to_owned(), |text, (word, full)| text.replace(word, full));
        call("ffmpeg", self.directory.path(), &format!("-nostdin -y {arguments} {name}"));
        self.path(name)
    }

    /// Makes a file of the bytes of others.
    pub fn concatenate(&self, name: &str, parts: &[&Path]) -> PathBuf {
        fs::write(
            self.path(name),
            Vec::from_iter(parts.iter().flat_map(|part| fs::read(part).unwrap())),
        )
        .unwrap();
        self.path(name)
    }

    /// Each call makes a new job. `outputs`: those of a recipe, separated by commas.
    pub async fn plan(&self, clip: &Path, outputs: &str) -> Result<Job, Refusal> {
        let recipe =
            Recipe::parse("test", "test.yaml", &format!("summary: s\noutputs: [{outputs}]"))
                .unwrap();
        self.plan_with(clip, recipe).await
    }

    pub async fn plan_with(&self, clip: &Path, recipe: Recipe) -> Result<Job, Refusal> {
        let store = &self.transcoder.store;
        let name = clip.file_name().unwrap().display();
        let key = format!("ada/{}/{name}", store.list("uploads", "").await.unwrap().len());
        store.put("uploads", &key, fs::read(clip).unwrap().into(), "video/mp4").await.unwrap();
        let upload = identify(store, "uploads", &key).await.unwrap().unwrap();
        let upload = self.transcoder.register(upload.with_edits(self.edits.clone())).await.unwrap();
        let plan = self.transcoder.plan(&upload, recipe, self.settings).await;
        let plan = plan.map_err(|failure| (TaskState::Failed, failure.to_string()))?;
        for block in 0..plan.blocks() {
            let value = self.transcoder.record_value(&plan, block).await.unwrap();
            store
                .put("results", &keys::block(&plan.job, &block.to_string()), value, "video/mp4")
                .await
                .unwrap();
        }
        Ok(Job {
            tasks: store.read("results", &keys::tasks(&plan.job)).await.unwrap().unwrap(),
            plan,
        })
    }

    pub async fn run(&self, job: &Job, task: &Task) -> Result<Outcome, Refusal> {
        // Through JSON, as the driver sends it.
        let request = serde_json::to_string(&Request {
            plan: job.plan.clone(),
            task: task.clone(),
            nice: 0,
            dropped: 0,
        });
        let outcome = self.transcoder.run(&serde_json::from_str(&request.unwrap()).unwrap()).await;
        match outcome.state {
            TaskState::Done => Ok(outcome),
            state => Err((state, format!("{}: {}", task.name, outcome.reason.unwrap()))),
        }
    }

    /// Runs these tasks and all that follow. It fetches the result, and verifies its hashes.
    pub async fn finish(&self, job: &Job, first: &[Task]) -> Result<Made, Refusal> {
        for tasks in first.chunks(2) {
            try_join_all(tasks.iter().map(|task| self.run(job, task))).await?;
        }
        let mut outcome = self.run(job, &job.tasks.assemble).await?;
        while outcome.finished.is_none() {
            outcome = self.run_stages(job, outcome).await?;
        }
        self.fetch(outcome).await
    }

    /// Runs the stages of an outcome, and returns that of their last task.
    pub async fn run_stages(&self, job: &Job, mut outcome: Outcome) -> Result<Outcome, Refusal> {
        for stage in std::mem::take(&mut outcome.stages) {
            for tasks in stage.chunks(2) {
                outcome =
                    try_join_all(tasks.iter().map(|task| self.run(job, task))).await?.remove(0);
            }
        }
        Ok(outcome)
    }

    pub async fn fetch(&self, outcome: Outcome) -> Result<Made, Refusal> {
        let made =
            Made { finished: outcome.finished.unwrap(), directory: tempfile::tempdir().unwrap() };
        for output in &made.finished.outputs {
            let path = made.file(&output.name);
            let bytes = self
                .transcoder
                .store
                .get_to_file("results", &output.key, None, &path)
                .await
                .unwrap();
            assert_eq!(
                (bytes, &hash::of_file(&path, output.part_bytes).unwrap()),
                (output.bytes, &output.sha256)
            );
        }
        Ok(made)
    }

    pub async fn try_unchunked(&self, clip: &Path, outputs: &str) -> Result<Made, Refusal> {
        let job = self.plan(clip, outputs).await?;
        self.finish(&job, std::slice::from_ref(&job.tasks.whole)).await
    }

    pub async fn whole(&self, clip: &Path, outputs: &str) -> Made {
        self.try_unchunked(clip, outputs)
            .await
            .unwrap_or_else(|error| panic!("{}: {error:?}", clip.display()))
    }

    pub async fn in_chunks(&self, clip: &Path, outputs: &str) -> Made {
        let job = self.plan(clip, outputs).await.unwrap();
        assert!(job.tasks.ranges.len() > 1, "{} is not divided", clip.display());
        for task in job.tasks.measurements.concat() {
            self.run(&job, &task).await.unwrap();
        }
        self.finish(&job, &job.tasks.ranges)
            .await
            .unwrap_or_else(|error| panic!("{}: {error:?}", clip.display()))
    }
}

/// Replaces the bytes at `offset` after the first occurrence of `name` in a file.
pub fn patch(path: &Path, name: &[u8; 4], offset: usize, numbers: &[i32]) {
    let mut bytes = fs::read(path).unwrap();
    let at = bytes.windows(4).position(|found| found == name).unwrap() + 4 + offset;
    bytes
        .splice(at..at + 4 * numbers.len(), numbers.iter().flat_map(|number| number.to_be_bytes()));
    fs::write(path, bytes).unwrap();
}

/// Gives the first track of an MP4 a display matrix.
pub fn turn(path: &Path, matrix: [i32; 4]) {
    let [a, b, c, d] = matrix.map(|value| value << 16);
    patch(path, b"tkhd", 40, &[a, b, 0, c, d, 0, 0, 0, 1 << 30]);
}
