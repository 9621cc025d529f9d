//! `submit` uploads videos. With `--wait`, it also waits for the results, and can download them.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use indicatif::MultiProgress;
use serde::Serialize;
use tokio::sync::Semaphore;
use tokio::time::Instant;
use vp_aws::s3::StoreError;
use vp_jobs::records::{MAX_METADATA_BYTES, Metadata, Output};
use vp_jobs::{JobId, keys};
use vp_media::model::subtitle_bundle::SubtitleBundle;
use vp_media::model::subtitle_name::is_subtitle_file;
use vp_store::jobs::{self, Job, JobState, NewUpload};
use vp_store::{ClusterStore, Store};
use vp_transcode::cli::{LoadedSubtitles, SubtitlePath};

use super::download::download;
use super::edits::CheckedEdits;
use super::watch::wait_until_finished;
use crate::arguments::{Format, SubmitArguments};
use crate::commands::recipes;
use crate::commands::user::warn_of_unknown_owner;
use crate::failure::{EXIT_FAILED, EXIT_INTERRUPTED, Exit, Failure};
use crate::terminal::{Screen, Style, add_bytes_bar, until_ctrl_c};
use crate::view;
use crate::view::units::{file_name, format_duration, format_size, to_millis};

const CONCURRENT_UPLOADS: usize = 3;
/// How long Ctrl-C waits for S3 to discard incomplete uploads.
const ABORT_TIMEOUT: Duration = Duration::from_secs(10);

/// The output of `vpctl submit` for one file.
#[derive(Debug, Clone, Serialize)]
struct Submission {
    file: String,
    job: JobId,
    key: String,
    bytes: u64,
    upload_ms: u64,
    /// The job's final state with `--wait`, and otherwise `uploaded`.
    state: JobState,
    reason: Option<String>,
    total_ms: u64,
    outputs: Vec<Output>,
    downloaded: Vec<String>,
}

/// Submits all files of one call.
struct Submitter<'a> {
    store: &'a Store,
    screen: &'a Screen,
    options: &'a SubmitArguments,
    owner: &'a str,
    recipe_version: Option<String>,
    /// The edits as JSON, for the metadata of each upload.
    edits: Option<String>,
    metadata: Metadata,
    bars: MultiProgress,
    upload_permits: Semaphore,
    /// The job of each file that has been uploaded.
    jobs: RefCell<BTreeMap<String, JobId>>,
    /// The keys of incomplete uploads.
    uploading: RefCell<BTreeSet<String>>,
}

/// Submits all files; returns 0 if all succeeded. `first_user` owns them unless another owner is
/// given.
pub async fn run(
    store: &Store,
    screen: &Screen,
    mut options: SubmitArguments,
    first_user: &str,
) -> Exit {
    refuse_urls(&options.files)?;
    let metadata = collect_metadata(&options.metadata)?;
    let recipe_version = pin_recipe(store, &options.recipe).await?;
    let owner = &options.owner.clone().unwrap_or_else(|| first_user.to_owned());
    if !keys::is_owner(owner) {
        return Err(Failure::Usage(format!(
            "owner {owner:?}: letters, digits, - and _ are allowed, and dots inside; 64 at most"
        )));
    }
    if let Ok(web) = ClusterStore::open(store) {
        warn_of_unknown_owner(&web, screen, options.owner.as_deref()).await;
    }
    check_paths(&options).await?;
    let subtitles = take_subtitles(&mut options)?;
    subtitles.iter().flat_map(|loaded| &loaded.notes).for_each(|note| screen.note(note));
    let edits = CheckedEdits::new(&options.edits, &options.files)?.store(store, owner).await?;

    let submitter = Submitter {
        store,
        screen,
        options: &options,
        owner,
        recipe_version,
        edits,
        metadata,
        bars: MultiProgress::new(),
        upload_permits: Semaphore::new(CONCURRENT_UPLOADS),
        jobs: RefCell::default(),
        uploading: RefCell::default(),
    };
    let files = options.files.iter().zip(choose_directories(&options)).zip(&subtitles);
    let work =
        futures::future::join_all(files.map(|((file, directory), loaded)| {
            submitter.submit_file(file, &loaded.bundle, directory)
        }));

    let limit = options.timeout.map_or(Duration::MAX, Duration::from_secs);
    let Some(outcomes) = until_ctrl_c(tokio::time::timeout(limit, work)).await else {
        submitter.abandon("interrupted").await;
        return Ok(EXIT_INTERRUPTED);
    };
    let Ok(outcomes) = outcomes else {
        submitter.abandon(&format!("not finished after {} s", limit.as_secs())).await;
        return Ok(EXIT_FAILED);
    };
    report_results(screen, outcomes, options.wait)
}

fn refuse_urls(files: &[PathBuf]) -> Result<(), Failure> {
    let Some(url) = files.iter().find(|file| file.to_string_lossy().contains("://")) else {
        return Ok(());
    };
    Err(Failure::Usage(format!(
        "{} is not a local file; for videos in S3, use `vpctl batch start` with a prefix, \
         or POST /api/jobs of the HTTP API with one object",
        url.display()
    )))
}

/// Leaves only the videos in `files`, and returns the subtitles of each.
fn take_subtitles(options: &mut SubmitArguments) -> Result<Vec<LoadedSubtitles>, Failure> {
    let paths = options.files.extract_if(.., |file| is_subtitle_file(&file.to_string_lossy()));
    options.subtitles.subtitles.extend(paths.map(|path| SubtitlePath { path, language: None }));
    if options.files.is_empty() {
        let advice =
            "name its video too, or use `vpctl jobs subtitles JOB FILE` for a finished one";
        return Err(Failure::Usage(format!("a subtitle file cannot be submitted alone; {advice}")));
    }
    options.subtitles.load(&options.files).map_err(|error| Failure::Usage(error.to_string()))
}

fn collect_metadata(entries: &[(String, String)]) -> Result<Metadata, Failure> {
    let metadata = entries.iter().cloned().collect();
    if jobs::encode_metadata(&metadata).len() > MAX_METADATA_BYTES {
        let rule = format!("--metadata can have at most {MAX_METADATA_BYTES} bytes, as JSON");
        return Err(Failure::Usage(rule));
    }
    Ok(metadata)
}

/// Refuses wrong paths now, so that they do not show up only after a long upload.
async fn check_paths(options: &SubmitArguments) -> Result<(), Failure> {
    for file in &options.files {
        let metadata = tokio::fs::metadata(file).await.map_err(Failure::file(file))?;
        if !metadata.is_file() {
            return Err(Failure::file(file)(std::io::Error::other("not a file")));
        }
    }
    if let Some(directory) =
        options.output.as_ref().filter(|directory| directory.exists() && !directory.is_dir())
    {
        return Err(Failure::file(directory)(std::io::Error::other("not a directory")));
    }
    Ok(())
}

fn report_results(
    screen: &Screen,
    outcomes: Vec<Result<Submission, Failure>>,
    has_waited: bool,
) -> Exit {
    let mut exit_code = 0;
    let mut submissions = Vec::new();
    for outcome in outcomes {
        match outcome {
            Ok(submission) => {
                if has_waited && submission.state != JobState::Done {
                    exit_code = EXIT_FAILED;
                }
                submissions.push(submission);
            }
            Err(failure) => {
                exit_code = EXIT_FAILED;
                screen.print_error(&failure);
            }
        }
    }

    // Without JSON, a line was already printed for each file.
    view::show(screen, &submissions, "")?;
    Ok(exit_code)
}

/// Returns the current version of a recipe, and refuses one that the cluster cannot use.
pub(super) async fn pin_recipe(store: &Store, name: &str) -> Result<Option<String>, Failure> {
    match recipes::find_version(store, name).await {
        Ok(version) => {
            vp_store::recipes::refuse_outdated(store, name).await?;
            Ok(Some(version))
        }
        Err(unusable @ (Failure::Usage(_) | Failure::Refused(_))) => Err(unusable),
        // Uploaders may have no access to the cluster bucket, so `ingest` then finds the version.
        Err(_) => Ok(None),
    }
}

impl Submitter<'_> {
    /// Uploads one file and, with `--wait`, waits for its job and downloads the outputs.
    async fn submit_file(
        &self,
        file: &Path,
        subtitles: &SubtitleBundle,
        directory: Option<PathBuf>,
    ) -> Result<Submission, Failure> {
        let name = &choose_label(file, &self.options.files);
        let started = Instant::now();
        let mut submission = self.upload(file, subtitles, name).await?;
        if !self.options.wait {
            let state = self.screen.paint(Style::Good, "submitted");
            let Submission { bytes, job, .. } = &submission;
            self.print(&format!("{state}  {name}  {}  job {job}", format_size(*bytes)));
            return Ok(submission);
        }

        let job =
            wait_until_finished(self.store, &submission.job, name, &self.bars, self.screen).await?;
        submission.total_ms = to_millis(started.elapsed());
        if job.state == JobState::Done
            && let Some(directory) = directory
        {
            submission.downloaded = download(self.store, &job, &directory).await?;
        }
        self.print_result(name, &job, &submission);
        Ok(Submission { state: job.state, reason: job.reason, outputs: job.outputs, ..submission })
    }

    async fn upload(
        &self,
        file: &Path,
        subtitles: &SubtitleBundle,
        label: &str,
    ) -> Result<Submission, Failure> {
        let name = &file_name(file);
        // An error means that the semaphore is closed, which never happens.
        let _permit = self.upload_permits.acquire().await.ok();
        let started = Instant::now();
        let bytes = tokio::fs::metadata(file).await.map_err(Failure::file(file))?.len();
        let bar = add_bytes_bar(&self.bars, label, bytes);
        bar.set_message("uploading");

        let subtitles = jobs::store_subtitles(self.store, self.owner, subtitles).await?;
        let key = jobs::create_key(self.owner, name);
        let upload = NewUpload {
            path: file,
            bytes,
            name,
            key: &key,
            recipe: &self.options.recipe,
            recipe_version: self.recipe_version.as_deref(),
            edits: self.edits.as_deref(),
            subtitles: subtitles.as_deref(),
            metadata: &self.metadata,
        };
        self.uploading.borrow_mut().insert(key.clone());
        let submitted = jobs::submit(self.store, upload, &mut |sent| bar.set_position(sent)).await;
        self.uploading.borrow_mut().remove(&key);
        let job = submitted?;
        bar.finish_and_clear();

        let upload_ms = to_millis(started.elapsed());
        self.jobs.borrow_mut().insert(file.display().to_string(), job.clone());

        if self.options.wait && !self.screen.can_draw_bars() {
            let took = format_duration(upload_ms);
            self.screen
                .note(&format!("{label}: uploaded {} in {took}, job {job}", format_size(bytes)));
        }
        Ok(Submission {
            file: file.display().to_string(),
            job,
            key,
            bytes,
            upload_ms,
            state: JobState::Uploaded,
            reason: None,
            total_ms: upload_ms,
            outputs: vec![],
            downloaded: vec![],
        })
    }

    fn print_result(&self, name: &str, job: &Job, submission: &Submission) {
        let style = if job.state == JobState::Done { Style::Good } else { Style::Bad };
        let reason = match &job.reason {
            Some(warning) if job.state == JobState::Done => {
                format!("\n  {}  {warning}", self.screen.paint(Style::Warn, "warning"))
            }
            Some(reason) => format!(": {reason}"),
            None => String::new(),
        };

        let mut text = format!(
            "{}  {name}  in {}  job {}{reason}",
            self.screen.paint(style, &job.state.to_string()),
            format_duration(submission.total_ms),
            job.job
        );
        for output in &job.outputs {
            text += &format!("\n  {}  {}", output.name, format_size(output.bytes));
        }
        for path in &submission.downloaded {
            text += &format!("\n  verified  {path}");
        }
        if job.state == JobState::Done && submission.downloaded.is_empty() {
            text += &format!("\n  fetch them with `vpctl jobs fetch {} --output DIR`", job.job);
        }
        self.print(&text);
    }

    fn print(&self, text: &str) {
        if self.screen.format != Format::Json {
            self.bars.suspend(|| self.screen.print_line(text));
        }
    }

    /// Tells S3 to discard incomplete uploads. Otherwise it keeps their parts for days, and no
    /// listing of objects shows them.
    async fn abort_uploads(&self) {
        let Store { objects, uploads, .. } = self.store;
        let keys = self.uploading.take();
        // S3 may still store parts that were being uploaded. Then the upload must be aborted again:
        // https://docs.aws.amazon.com/AmazonS3/latest/API/API_AbortMultipartUpload.html
        let abort = async |key: &String| -> Result<(), StoreError> {
            while !objects.abort_uploads(uploads, key, u64::MAX).await?.is_empty() {}
            Ok(())
        };

        let aborted = futures::future::try_join_all(keys.iter().map(abort));
        let confirmed =
            async { matches!(tokio::time::timeout(ABORT_TIMEOUT, aborted).await, Ok(Ok(_))) };
        // A second Ctrl-C ends the wait.
        if until_ctrl_c(confirmed).await != Some(true) {
            self.screen.note(
                "S3 did not confirm that incomplete uploads are discarded; \
                 it discards them after three days",
            );
        }
    }

    /// Cleans up after Ctrl-C or a timeout, and says what has become of each file.
    async fn abandon(&self, reason: &str) {
        // If this fails, only a progress bar stays on the screen.
        let _ = self.bars.clear();
        self.abort_uploads().await;

        let jobs = self.jobs.take();
        for file in &self.options.files {
            let file = file.display().to_string();
            let advice = match jobs.get(&file) {
                Some(job) => format!("; the job continues: `vpctl jobs show {job}`"),
                None => " before it was uploaded: submit it again".to_owned(),
            };
            self.screen.note(&format!("{file}: {reason}{advice}"));
        }
    }
}

/// Chooses what messages call a file: its name, or its path if several files share that name.
fn choose_label(file: &Path, files: &[PathBuf]) -> String {
    let name = file_name(file);
    let is_unique = files.iter().filter(|other| file_name(other) == name).count() == 1;
    if is_unique { name } else { file.display().to_string() }
}

/// Chooses where each file's outputs go: into `--output` itself for a single file, and otherwise
/// into a subdirectory that is named after the file.
fn choose_directories(options: &SubmitArguments) -> Vec<Option<PathBuf>> {
    let Some(parent) = &options.output else {
        return vec![None; options.files.len()];
    };
    if options.files.len() == 1 {
        return vec![Some(parent.clone())];
    }

    let mut taken = BTreeSet::new();
    let choose_subdirectory = |file: &PathBuf| {
        let stem = file.file_stem().unwrap_or("video".as_ref()).to_string_lossy();
        let mut name = stem.to_string();
        let mut suffix = 1;
        while !taken.insert(name.clone()) {
            suffix += 1;
            name = format!("{stem}-{suffix}");
        }
        Some(parent.join(name))
    };
    options.files.iter().map(choose_subdirectory).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_of_several_files_has_its_own_directory_for_results() {
        let options = |files: &[&str]| SubmitArguments {
            files: files.iter().map(PathBuf::from).collect(),
            recipe: "default".to_owned(),
            owner: None,
            metadata: Vec::new(),
            wait: true,
            output: Some(PathBuf::from("out")),
            timeout: None,
            edits: Default::default(),
            subtitles: Default::default(),
        };
        assert_eq!(choose_directories(&options(&["a.mp4"])), [Some(PathBuf::from("out"))]);
        assert_eq!(
            choose_directories(&options(&["a.mp4", "b/a.mov"])),
            [Some(PathBuf::from("out/a")), Some(PathBuf::from("out/a-2"))]
        );
    }
}
