//! The tasks for captions (`docs/captions.md`).
//!
//! ```text
//! split ─> a task for each piece of the audio ─> join ─> finished
//! ```

use std::cell::Cell;
use std::fs;
use std::io::Write;
use std::ops::Range;

use futures::{StreamExt, TryStreamExt, stream};
use serde::{Deserialize, Serialize};
use vp_jobs::keys;
use vp_jobs::records::{Captions, Output};
use vp_jobs::tasks::{Finished, Outcome, Task};
use vp_media::encode::command;
use vp_media::package::assemble::{File, Speech};
use vp_media::package::captions::{self, Step, Word};
use vp_media::package::text::Cue;
use vp_media::plan::chunks::Work;
use vp_media::probe::index::ReadAt;

use crate::planning::task;
use crate::tasks::Attempt;
use crate::{AT_ONCE, Failure, bad};

/// An estimate. A machine's first task also fetches the model.
const SPLIT_COST_S: f64 = 20.0;
/// With a model of this size, one core recognizes about a second of speech in a second.
const REAL_TIME_MODEL_BYTES: f64 = 600e6;

/// The report of `split`.
#[derive(Serialize, Deserialize)]
struct Split {
    /// Of the output.
    name: String,
    /// All pieces get the same model, also if the operator changes it meanwhile.
    settings: Captions,
    /// `None` if there is no speech.
    language: Option<String>,
    /// On the timeline.
    pieces: Vec<Range<f64>>,
}

fn task_name(step: Step) -> String {
    match step {
        Step::Split => "captions-split".to_owned(),
        Step::Recognize(number) => format!("captions-{number:05}"),
        Step::Join => "captions-join".to_owned(),
    }
}

fn task_of(step: Step, cost_s: f64) -> Task {
    task(&task_name(step), cost_s, Work::Captions(step))
}

pub(crate) fn first_task() -> Task {
    task_of(Step::Split, SPLIT_COST_S)
}

fn piece_name(number: usize) -> String {
    format!("speech-{number}.pcm")
}

fn no_speech() -> Outcome {
    let reason = Some("No speech was found, so there are no captions.".to_owned());
    Outcome { finished: Some(Finished { reason, ..Finished::default() }), ..Outcome::default() }
}

impl Attempt<'_> {
    pub async fn captions(&self, step: Step) -> Result<Outcome, Failure> {
        let key = keys::report(&self.plan.job, &task_name(Step::Split));
        // The first report counts, because the other tasks depend on it.
        let split = match self.transcoder.read(&key).await? {
            Some(split) => split,
            None => self.transcoder.settle(&key, self.split().await?).await?,
        };
        let Split { language: Some(language), settings, pieces, .. } = &split else {
            return Ok(no_speech());
        };
        match step {
            Step::Split => {
                let cost = settings.model_bytes as f64 / REAL_TIME_MODEL_BYTES;
                let of_piece = |(number, span): (usize, &Range<f64>)| {
                    task_of(Step::Recognize(number), cost * (span.end - span.start))
                };
                let tasks = pieces.iter().enumerate().map(of_piece).collect();
                let stages = vec![tasks, vec![task_of(Step::Join, 0.0)]];
                Ok(Outcome { stages, ..Outcome::default() })
            }
            Step::Recognize(number) => {
                self.recognize(&split, language, number).await?;
                Ok(Outcome::default())
            }
            Step::Join => self.join(&split, language).await,
        }
    }

    async fn split(&self) -> Result<Split, Failure> {
        let Some(settings) = self.transcoder.read::<Captions>(keys::CAPTIONS).await? else {
            return bad("Captions are off. An operator turns them on with `vpctl captions on`.");
        };
        let Speech { audio_track, language } = self.read_speech().await?;
        let directory = self.tools.directory;
        let ranges = self.decode(&audio_track).await?;
        let names: Vec<String> = (0..ranges.len()).map(piece_name).collect();
        for (name, range) in names.iter().zip(&ranges) {
            let pcm = directory.file(command::PCM)?.read(range.clone())?;
            fs::write(directory.path(name), &pcm)?;
            self.transcoder.put(&keys::artifact(&self.plan.job, name), pcm).await?;
        }
        // The recognizer gets nothing but PCM.
        fs::remove_file(directory.path(command::INPUT))?;
        let language = match language {
            Some(language) => Some(language),
            None => {
                let arguments = [vec!["detect".to_owned()], names].concat();
                let lines = self.transcoder.recognize(&self.tools, &settings, &arguments).await?;
                lines.into_iter().find(|line| captions::is_language(line))
            }
        };
        let span =
            |bytes: &Range<u64>| captions::seconds(bytes.start)..captions::seconds(bytes.end);
        Ok(Split {
            name: audio_track.name,
            settings,
            language,
            pieces: ranges.iter().map(span).collect(),
        })
    }

    /// Writes the audio as PCM into the temporary directory. Returns the bytes of each piece.
    async fn decode(&self, audio_track: &File) -> Result<Vec<Range<u64>>, Failure> {
        let mut input = fs::File::create(self.tools.directory.path(command::INPUT))?;
        input.write_all(&audio_track.header)?;
        let segments =
            stream::iter(&audio_track.extents).map(|segment| self.read_artifact(segment));
        let mut segments = segments.buffered(AT_ONCE);
        while let Some(segment) = segments.try_next().await? {
            input.write_all(&segment)?;
        }
        self.tools.ffmpeg(command::pcm(), &Cell::default()).await?.check()?;
        Ok(captions::split(&mut self.tools.directory.file(command::PCM)?)?)
    }

    async fn recognize(&self, split: &Split, language: &str, number: usize) -> Result<(), Failure> {
        let transcoder = self.transcoder;
        let job = &self.plan.job;
        let name = piece_name(number);
        // A new driver starts all pieces again.
        if transcoder.read::<Vec<Word>>(&keys::report(job, self.name)).await?.is_some() {
            return Ok(());
        }
        let key = keys::artifact(job, &name);
        let path = self.tools.directory.path(&name);
        transcoder.store.get_to_file(&transcoder.results_bucket, &key, None, &path).await?;
        let arguments = [language.to_owned(), name];
        let lines = transcoder.recognize(&self.tools, &split.settings, &arguments).await?;
        let words = lines.iter().map(|line| serde_json::from_str(line));
        self.finish(&words.collect::<Result<Vec<Word>, _>>()?).await
    }

    async fn join(&self, split: &Split, language: &str) -> Result<Outcome, Failure> {
        let tasks = (0..split.pieces.len()).map(|number| task_name(Step::Recognize(number)));
        let words: Vec<Vec<Word>> = self.read_reports(tasks).await?;
        let pieces = words.iter().zip(&split.pieces);
        let cues: Vec<Cue> = pieces.flat_map(|(words, span)| captions::cues(words, span)).collect();
        if cues.is_empty() {
            return Ok(no_speech());
        }
        let file = File::of_bytes((split.name.clone(), captions::webvtt(language, &cues)));
        let output = self.write_small_file(&file).await?;
        let outputs = vec![Output { language: Some(language.to_owned()), ..output }];
        let finished = Some(Finished { outputs, ..Finished::default() });
        Ok(Outcome { finished, ..Outcome::default() })
    }
}
