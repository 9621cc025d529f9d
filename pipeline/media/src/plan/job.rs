//! Decides how an upload is transcoded: in chunks if it can be split, and otherwise by one task.

use crate::error::BadVideo;
use crate::model::fitting::{Fitting, Trial};
use crate::model::limits::Limits;
use crate::model::recipe::Recipe;
use crate::model::renditions::Renditions;
use crate::model::source::Source;
use crate::plan::boundaries::Opening;
use crate::plan::chunks::ChunkPlan;
use crate::plan::copying;
use crate::plan::cost::Cost;
use crate::probe::index::Index;

/// The cost of a file that was not probed is estimated as if it were 1080p at 8 Mbit/s.
const ASSUMED_BYTES_PER_CPU_S: f64 = 700_000.0;
/// A file gets the time limit for ffprobe once for each part of this size.
const BYTES_PER_PROBE_LIMIT: u64 = 10_000_000_000;

/// What probing has found out about a file.
#[derive(Clone)]
pub struct Probe {
    pub source: Source,
    /// Where its packets are, or why that is unknown.
    pub index: Result<Index, String>,
    pub trial: Trial,
}

impl Probe {
    /// Describes a file that has had no trial.
    pub fn new(source: Source, index: Result<Index, String>) -> Self {
        Self { source, index, trial: Trial::default() }
    }

    /// Applies the recipe's trim, and notes in the source which of its tracks can be copied.
    pub(super) fn trim_and_assess(
        self,
        recipe: &Recipe,
    ) -> Result<(Source, Result<Index, String>), BadVideo> {
        let Self { mut source, mut index, trial } = self;
        match &mut index {
            Ok(index) => {
                index.apply_trim(&mut source, &recipe.edits)?;
                source.fitting = Some(copying::assess(&source, index, trial));
            }
            Err(reason) => {
                // The duration is known only once the unchunked task has joined the sections.
                if !source.has_sections {
                    source.apply_trim(&recipe.edits, &[])?;
                }
                source.fitting = Some(Fitting::new(reason, trial));
            }
        }
        Ok((source, index))
    }
}

/// The decisions from which the tasks of a job follow.
#[derive(Clone, Debug, PartialEq)]
pub struct JobPlan {
    /// The source after the trim, or `None` if the file was not probed.
    pub source: Option<Source>,
    /// It is empty if the file was not probed.
    pub renditions: Renditions,
    /// The chunks, or why the file cannot be split.
    pub chunks: Result<ChunkPlan, String>,
    /// An estimate of the CPU time that one task needs for the entire file.
    pub unchunked_cost_s: f64,
}

impl JobPlan {
    /// Applies the recipe's trim, chooses the renditions, and splits the work into chunks.
    ///
    /// # Errors
    /// The trim or the recipe does not fit the source, or the job would exceed a limit.
    pub fn new(recipe: &Recipe, limits: &Limits, probe: Probe) -> Result<Self, BadVideo> {
        Self::with_opening(recipe, limits, probe, Opening::for_playback)
    }

    /// `choose_opening` gets the duration after the trim, in seconds.
    pub(super) fn with_opening(
        recipe: &Recipe,
        limits: &Limits,
        probe: Probe,
        choose_opening: fn(f64) -> Opening,
    ) -> Result<Self, BadVideo> {
        let (mut source, index) = probe.trim_and_assess(recipe)?;
        let mut renditions = Renditions::new(recipe, &source)?;
        limits.check(&source, &renditions)?;

        let opening = choose_opening(source.duration_s);
        let chunks = index.and_then(|index| {
            ChunkPlan::new(&source, &renditions, &index, opening).map_err(str::to_owned)
        });
        // Only chunks are copied, so that the unchunked task can take over if a copy is damaged.
        if chunks.is_err()
            && let Some(fitting) = &mut source.fitting
        {
            fitting.veto = Some("one task transcodes the entire file".to_owned());
            renditions = Renditions::new(recipe, &source)?;
        }
        let unchunked_cost_s = Cost::estimate(&source, &renditions).total_s();
        Ok(Self { source: Some(source), renditions, chunks, unchunked_cost_s })
    }

    /// Plans a file that was not probed. Its only task both probes and transcodes it.
    pub fn from_file_size(file_bytes: u64) -> Self {
        Self {
            source: None,
            renditions: Renditions::default(),
            chunks: Err("it could not be indexed beforehand".to_owned()),
            unchunked_cost_s: file_bytes as f64 / ASSUMED_BYTES_PER_CPU_S,
        }
    }
}

/// Gives ffprobe more time for a large file, because one pass reads all of it.
///
/// # Errors
/// The file is empty.
pub fn scale_limits(limits: Limits, file_bytes: u64) -> Result<Limits, BadVideo> {
    if file_bytes == 0 {
        return Err(BadVideo("The file is empty.".to_owned()));
    }
    let probe_s = limits.probe_s.saturating_mul(file_bytes.div_ceil(BYTES_PER_PROBE_LIMIT));
    Ok(Limits { probe_s, ..limits })
}
