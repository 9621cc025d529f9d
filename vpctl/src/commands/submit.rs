//! `submit`: uploads videos. With `--wait`, it also waits for the results, and can download them.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use indicatif::MultiProgress;
use serde::Serialize;
use tokio::sync::Semaphore;
use tokio::time::Instant;
use vp_cloud::s3::{StoreError, percent_encoded};
use vp_jobs::recipe::{self, RecipeError, is_recipe_name};
use vp_jobs::records::{Output, Submitted};
use vp_jobs::{JobId, keys};

use super::edits::Checked;
use super::results::{self, Job};
use super::watch_job::until_over;
use crate::arguments::{Format, SubmitArguments};
use crate::context::Pipeline;
use crate::failure::{EXIT_FAILED, EXIT_INTERRUPTED, Exit, Failure};
use crate::terminal::{Screen, Style, bytes_bar, until_ctrl_c};
use crate::view;
use crate::view::units::{file_name, millis, size, span};

const UPLOADS: usize = 3;
/// How long Ctrl-C waits for S3 to discard incomplete uploads.
const ABORT_WITHIN: Duration = Duration::from_secs(10);
const RECIPE_METADATA: &str = "vp-recipe";
/// Object metadata with the original file name, percent-encoded. The key cannot contain it, because
/// clients encode some characters in different ways.
const NAME_METADATA: &str = "vp-name";

#[derive(Debug, Clone, Serialize)]
struct Submission {
    file: String,
    job: JobId,
    key: String,
    bytes: u64,
    upload_ms: u64,
    /// With --wait: done, failed or cancelled; otherwise uploaded.
    state: String,
    reason: Option<String>,
    total_ms: u64,
    outputs: Vec<Output>,
    downloaded: Vec<String>,
}

/// All files of one call.
struct Batch<'a> {
    pipeline: &'a Pipeline,
    screen: &'a Screen,
    options: &'a SubmitArguments,
    owner: &'a str,
    /// As JSON.
    edits: Option<String>,
    bars: MultiProgress,
    upload_permits: Semaphore,
    /// File → job, for uploaded files.
    jobs: RefCell<BTreeMap<String, JobId>>,
    /// Keys of incomplete uploads.
    uploading: RefCell<BTreeSet<String>>,
}

/// Submits all files; returns 0 if all succeeded. `first_user` owns them unless another owner is
/// given.
pub async fn submit(
    pipeline: &Pipeline,
    screen: &Screen,
    options: SubmitArguments,
    first_user: &str,
) -> Exit {
    check_recipe(pipeline, &options.recipe).await?;
    let owner = options.owner.as_deref().unwrap_or(first_user);
    if !keys::is_owner(owner) {
        return Err(Failure::Usage(format!(
            "owner {owner:?}: letters, digits, - and _ are allowed, and dots inside; 64 at most"
        )));
    }
    for file in &options.files {
        let found = tokio::fs::metadata(file).await.map_err(Failure::file(file))?;
        if !found.is_file() {
            return Err(Failure::file(file)(std::io::Error::other("not a file")));
        }
    }
    // Checked before the work starts.
    if let Some(dir) = options.output.as_ref().filter(|dir| dir.exists() && !dir.is_dir()) {
        return Err(Failure::file(dir)(std::io::Error::other("not a directory")));
    }
    let edits = Checked::new(&options.edits, &options.files)?.store(pipeline, owner).await?;
    let batch = Batch {
        pipeline,
        screen,
        options: &options,
        owner,
        edits,
        bars: MultiProgress::new(),
        upload_permits: Semaphore::new(UPLOADS),
        jobs: RefCell::default(),
        uploading: RefCell::default(),
    };
    let files = options.files.iter().zip(directories(&options));
    let work = futures::future::join_all(files.map(|(file, directory)| batch.one(file, directory)));
    let limit = options.timeout.map_or(Duration::MAX, Duration::from_secs);
    let Some(ended) = until_ctrl_c(tokio::time::timeout(limit, work)).await else {
        batch.interrupted("interrupted").await;
        return Ok(EXIT_INTERRUPTED);
    };
    let Ok(ended) = ended else {
        batch.interrupted(&format!("not finished after {} s", limit.as_secs())).await;
        return Ok(EXIT_FAILED);
    };
    let mut code = 0;
    let mut submissions = Vec::new();
    for one in ended {
        match one {
            Ok(submission) => {
                if options.wait && submission.state != "done" {
                    code = EXIT_FAILED;
                }
                submissions.push(submission);
            }
            Err(failure) => {
                code = EXIT_FAILED;
                screen.print_error(&failure);
            }
        }
    }
    // Without JSON, a line was already printed for each file.
    view::show(screen, &submissions, "")?;
    Ok(code)
}

/// Refuses a recipe that the cluster does not have.
async fn check_recipe(pipeline: &Pipeline, name: &str) -> Result<(), Failure> {
    if !is_recipe_name(name) {
        return Err(Failure::Usage(format!(
            "recipe {name:?}: lower-case letters, digits and - are allowed; 40 at most"
        )));
    }
    match list_recipes(pipeline).await {
        Some(known) if !known.iter().any(|recipe| recipe == name) => {
            let error = RecipeError::Unknown { name: name.to_owned(), known: known.join(", ") };
            Err(Failure::Usage(error.to_string()))
        }
        _ => Ok(()),
    }
}

/// Returns `None` if the names cannot be read. That must not stop an upload, because the right to
/// upload does not include the cluster's bucket. An unknown recipe then fails the job.
async fn list_recipes(pipeline: &Pipeline) -> Option<Vec<String>> {
    if let Some(directory) = &pipeline.local_recipes {
        return recipe::known(directory).ok();
    }
    let bucket = pipeline.cluster.as_ref()?;
    pipeline.store.read(bucket, vp_config::keys::RECIPES).await.ok().flatten()
}

impl Batch<'_> {
    async fn one(&self, file: &Path, directory: Option<PathBuf>) -> Result<Submission, Failure> {
        let name = &label(file, &self.options.files);
        let started = Instant::now();
        let mut submission = self.upload(file, name).await?;
        if !self.options.wait {
            let state = self.screen.paint(Style::Good, "submitted");
            let Submission { bytes, job, .. } = &submission;
            self.print(&format!("{state}  {name}  {}  job {job}", size(*bytes)));
            return Ok(submission);
        }
        let job = until_over(self.pipeline, &submission.job, name, &self.bars, self.screen).await?;
        submission.total_ms = millis(started.elapsed());
        if job.state == "done"
            && let Some(directory) = directory
        {
            submission.downloaded =
                results::download(self.pipeline, &submission.job, &directory).await?;
        }
        self.print_result(name, &job, &submission);
        Ok(Submission { state: job.state, reason: job.reason, outputs: job.outputs, ..submission })
    }

    async fn upload(&self, file: &Path, label: &str) -> Result<Submission, Failure> {
        let name = &file_name(file);
        // An error means that the semaphore is closed, which never happens.
        let _permit = self.upload_permits.acquire().await.ok();
        let started = Instant::now();
        let bytes = tokio::fs::metadata(file).await.map_err(Failure::file(file))?.len();
        let bar = bytes_bar(&self.bars, label, bytes);
        bar.set_message("uploading");
        let key = format!("{}/{}/{}", self.owner, uuid::Uuid::new_v4(), key_name(name));
        let mut metadata = BTreeMap::from([
            (RECIPE_METADATA.to_owned(), self.options.recipe.clone()),
            (NAME_METADATA.to_owned(), percent_encoded(name)),
        ]);
        metadata.extend(self.edits.clone().map(|json| (keys::EDITS_METADATA.to_owned(), json)));
        let mut progress = |sent: u64| bar.set_position(sent);
        let Pipeline { store, uploads, .. } = self.pipeline;
        self.uploading.borrow_mut().insert(key.clone());
        let uploaded = store
            .upload_file(uploads, &key, file, content_type(name), &metadata, &mut progress)
            .await;
        self.uploading.borrow_mut().remove(&key);
        let etag = uploaded?;
        bar.finish_and_clear();
        let submitted = Submitted::now(uploads, &key, &etag, bytes, &self.options.recipe)
            .with_edits(self.edits.clone());
        let job = results::register(self.pipeline, &submitted).await;
        self.jobs.borrow_mut().insert(file.display().to_string(), job.clone());
        let upload_ms = millis(started.elapsed());
        if self.options.wait && !self.screen.is_live() {
            let took = span(upload_ms);
            self.screen.note(&format!("{label}: uploaded {} in {took}, job {job}", size(bytes)));
        }
        Ok(Submission {
            file: file.display().to_string(),
            job,
            key,
            bytes,
            upload_ms,
            state: "uploaded".to_owned(),
            reason: None,
            total_ms: upload_ms,
            outputs: vec![],
            downloaded: vec![],
        })
    }

    fn print_result(&self, name: &str, job: &Job, submission: &Submission) {
        let style = if job.state == "done" { Style::Good } else { Style::Bad };
        let reason = match &job.reason {
            Some(warning) if job.state == "done" => {
                format!("\n  {}  {warning}", self.screen.paint(Style::Warn, "warning"))
            }
            Some(reason) => format!(": {reason}"),
            None => String::new(),
        };
        let mut text = format!(
            "{}  {name}  in {}  job {}{reason}",
            self.screen.paint(style, &job.state),
            span(submission.total_ms),
            job.job
        );
        for output in &job.outputs {
            text += &format!("\n  {}  {}", output.name, size(output.bytes));
        }
        for path in &submission.downloaded {
            text += &format!("\n  verified  {path}");
        }
        if job.state == "done" && submission.downloaded.is_empty() {
            text += &format!("\n  fetch them with `vpctl jobs fetch {} --output DIR`", job.job);
        }
        self.print(&text);
    }

    fn print(&self, text: &str) {
        if self.screen.format != Format::Json {
            self.bars.suspend(|| self.screen.line(text));
        }
    }

    /// Tells S3 to discard incomplete uploads. Otherwise it keeps their parts for days, and no
    /// listing of objects shows them.
    async fn abort_uploads(&self) {
        let Pipeline { store, uploads, .. } = self.pipeline;
        let keys = self.uploading.take();
        // S3 may still store parts that were being uploaded. Then the upload must be aborted again:
        // https://docs.aws.amazon.com/AmazonS3/latest/API/API_AbortMultipartUpload.html
        let abort = async |key: &String| -> Result<(), StoreError> {
            while !store.abort_uploads(uploads, key, u64::MAX).await?.is_empty() {}
            Ok(())
        };
        let aborted = futures::future::try_join_all(keys.iter().map(abort));
        let confirmed =
            async { matches!(tokio::time::timeout(ABORT_WITHIN, aborted).await, Ok(Ok(_))) };
        // A second Ctrl-C ends the wait.
        if until_ctrl_c(confirmed).await != Some(true) {
            self.screen.note(
                "S3 did not confirm that incomplete uploads are discarded; \
                 it discards them after three days",
            );
        }
    }

    async fn interrupted(&self, why: &str) {
        // If this fails, only a progress bar stays on the screen.
        let _ = self.bars.clear();
        self.abort_uploads().await;
        let jobs = self.jobs.take();
        for file in &self.options.files {
            let file = file.display().to_string();
            let next = match jobs.get(&file) {
                Some(job) => format!("; the job continues: `vpctl jobs show {job}`"),
                None => " before it was uploaded: submit it again".to_owned(),
            };
            self.screen.note(&format!("{file}: {why}{next}"));
        }
    }
}

/// What messages call a file: its name, or its path if several of `all` have that name.
fn label(file: &Path, all: &[PathBuf]) -> String {
    let name = file_name(file);
    let is_unique = all.iter().filter(|other| file_name(other) == name).count() == 1;
    if is_unique { name } else { file.display().to_string() }
}

/// The directory for each file's results: DIR itself for a single file, otherwise a directory in DIR.
fn directories(options: &SubmitArguments) -> Vec<Option<PathBuf>> {
    let Some(dir) = &options.output else {
        return vec![None; options.files.len()];
    };
    if options.files.len() == 1 {
        return vec![Some(dir.clone())];
    }
    let mut taken = BTreeSet::new();
    let directory = |file: &PathBuf| {
        let stem = file.file_stem().unwrap_or("video".as_ref()).to_string_lossy();
        let mut name = stem.to_string();
        let mut n = 1;
        while !taken.insert(name.clone()) {
            n += 1;
            name = format!("{stem}-{n}");
        }
        Some(dir.join(name))
    };
    options.files.iter().map(directory).collect()
}

/// The file's name as part of a key: characters that need encoding become `_`.
fn key_name(name: &str) -> String {
    let safe = name.replace(|c: char| !c.is_ascii_alphanumeric() && !"-_.".contains(c), "_");
    // S3 allows keys of 1024 bytes. Some S3 servers store objects as files, whose names have at
    // most 255.
    let kept = &safe[safe.len().saturating_sub(150)..];
    if kept.trim_matches('.').is_empty() { "video".to_owned() } else { kept.to_owned() }
}

fn content_type(name: &str) -> &'static str {
    match name.rsplit_once('.').map(|(_, e)| e.to_ascii_lowercase()).as_deref() {
        Some("mp4" | "m4v") => "video/mp4",
        Some("mov") => "video/quicktime",
        Some("mkv") => "video/x-matroska",
        Some("webm") => "video/webm",
        Some("avi") => "video/x-msvideo",
        _ => "application/octet-stream",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_has_no_characters_that_need_encoding() {
        let names = [
            ("clip.mp4", "clip.mp4"),
            ("my clip (1).mp4", "my_clip__1_.mp4"),
            ("Ünïcode.mp4", "_n_code.mp4"),
            ("..", "video"),
            ("a%20b", "a_20b"),
        ];
        for (name, key) in names {
            assert_eq!(key_name(name), key, "{name}");
        }
        let long = format!("{}.mp4", "x".repeat(300));
        assert!(key_name(&long).len() == 150 && key_name(&long).ends_with("x.mp4"));
    }

    #[test]
    fn each_of_several_files_has_its_own_directory_for_results() {
        let options = |files: &[&str]| SubmitArguments {
            files: files.iter().map(PathBuf::from).collect(),
            recipe: "default".to_owned(),
            owner: None,
            wait: true,
            output: Some(PathBuf::from("out")),
            timeout: None,
            edits: Default::default(),
        };
        assert_eq!(directories(&options(&["a.mp4"])), [Some(PathBuf::from("out"))]);
        assert_eq!(
            directories(&options(&["a.mp4", "b/a.mov"])),
            [Some(PathBuf::from("out/a")), Some(PathBuf::from("out/a-2"))]
        );
    }
}
