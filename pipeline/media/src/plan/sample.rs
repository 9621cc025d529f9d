//! Plans an excerpt whose measured CPU time predicts that of the entire file.

use std::ops::Range;

use crate::error::BadVideo;
use crate::model::limits::Limits;
use crate::model::recipe::Recipe;
use crate::model::task::Work;
use crate::plan::boundaries::Opening;
use crate::plan::cost::TASK_OVERHEAD_S;
use crate::plan::job::{JobPlan, Probe};

/// This is the duration of two ordinary chunks.
const EXCERPT_S: f64 = 16.0;
/// An unchunked task downloads and probes the entire file even for an excerpt. That time is
/// multiplied with the rest, so it must be small beside the time for encoding.
const MIN_UNCHUNKED_SHARE: f64 = 0.05;

/// The plan for an excerpt of a file.
pub struct SamplePlan {
    pub plan: JobPlan,
    /// The entire file should take this many times the excerpt's CPU time.
    pub factor: f64,
}

impl SamplePlan {
    /// Narrows the trim in `recipe` to an excerpt, and plans that.
    ///
    /// # Errors
    /// They are those of [`JobPlan::new`], for the entire file or for the excerpt.
    pub fn new(recipe: &mut Recipe, limits: &Limits, probe: Probe) -> Result<Self, BadVideo> {
        let entire = JobPlan::new(recipe, limits, probe.clone())?;
        let Some(excerpt_s) = choose_excerpt_s(&entire) else {
            return Ok(Self { plan: entire, factor: 1.0 });
        };

        recipe.edits.start_s = Some(excerpt_s.start);
        recipe.edits.end_s = Some(excerpt_s.end);
        recipe.edits.poster_s = None;
        let plan = JobPlan::with_opening(recipe, limits, probe, |_| Opening::Full)?;
        let factor = sum_costs_s(&entire) / sum_costs_s(&plan);
        Ok(Self { plan, factor })
    }
}

/// Returns times in the untrimmed source, or `None` if all of it should be transcoded.
fn choose_excerpt_s(entire: &JobPlan) -> Option<Range<f64>> {
    let source = entire.source.as_ref().filter(|source| source.duration_s > EXCERPT_S)?;
    let skipped_s = source.skipped_s();
    let Ok(chunks) = &entire.chunks else {
        // An unchunked task cannot seek, so it takes the beginning.
        let duration_s = EXCERPT_S.max(MIN_UNCHUNKED_SHARE * source.duration_s);
        return Some(skipped_s..skipped_s + duration_s);
    };

    // Titles and credits are not typical, so the excerpt is from the middle. It starts where a
    // chunk does, because that is usually a keyframe.
    let centred_start_s = (source.duration_s - EXCERPT_S) / 2.0;
    let mut video_tasks = chunks.tasks.iter().filter(|task| matches!(task.work, Work::Video(_)));
    let first_task = video_tasks.rfind(|task| task.start_s <= centred_start_s);
    let start_s = skipped_s + first_task.map_or(centred_start_s, |task| task.start_s);
    Some(start_s..start_s + EXCERPT_S)
}

/// The planned costs are rough, but their error is alike for a file and its excerpt.
fn sum_costs_s(plan: &JobPlan) -> f64 {
    let Ok(chunks) = &plan.chunks else { return plan.unchunked_cost_s + TASK_OVERHEAD_S };
    let tasks = chunks.measurements.iter().flatten().chain(&chunks.tasks);
    let assembly_s = TASK_OVERHEAD_S;
    tasks.map(|task| task.cost_s + TASK_OVERHEAD_S).sum::<f64>() + assembly_s
}
