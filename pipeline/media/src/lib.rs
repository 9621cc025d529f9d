//! Every decision about media. The functions start no program and open no file: `vp-worker` does
//! that for them. `docs/internals/pipeline.md` explains the design.
//!
//! ```text
//! ingest    probe, index ─> source, trim ─┬─> limits
//!           recipe, edits ────────────────┴─> renditions ─> plan: a task for each range
//! live      recordings ─> live: a task for each range
//! a task    command, with filters ─> ffmpeg ─> segments ─> report
//! the end   reports ─> assemble, with mp4, hls, stills and text ─> the files of the result
//! captions  the audio of the result ─> captions: artifacts ─> the recognizer ─> cues
//! ```

pub mod container;
pub mod encode;
pub mod live;
pub mod model;
pub mod package;
pub mod plan;
pub mod probe;

pub use probe::duration::in_words;

/// The video cannot be transcoded this way. The sentence is for the person who uploaded it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct BadVideo(pub String);

/// The error of a function that reads through [`index::ReadAt`].
#[derive(Debug, thiserror::Error)]
pub enum MediaError {
    #[error(transparent)]
    Io(#[from] std::io::Error),
    #[error(transparent)]
    Bad(#[from] BadVideo),
}

fn bad<T>(sentence: impl Into<String>) -> Result<T, BadVideo> {
    Err(BadVideo(sentence.into()))
}
