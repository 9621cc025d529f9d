//! Encodes the excerpts of a trial, on which the plan of a job depends.

use futures::{StreamExt, TryStreamExt, stream};
use vp_media::encode::command::Commands;
use vp_media::encode::files::INPUT;
use vp_media::model::fitting::{DAMAGED, Trial};
use vp_media::package::collect::Collector;
use vp_media::plan::job::Probe;
use vp_media::plan::trial::{Excerpt, Observation, TrialPlan};

use super::attempt::Attempt;
use crate::failure::Failure;
use crate::upload::fetch_slice;

/// The job's other tasks wait for the trial, so a second core is usually idle.
const CONCURRENT_EXCERPTS: usize = 2;

/// Returns an empty trial if none is needed.
pub async fn run(attempt: &Attempt<'_>, probe: &Probe) -> Result<Trial, Failure> {
    let Some(plan) = TrialPlan::new(&attempt.plan.spec.recipe, probe.clone()) else {
        return Ok(Trial::default());
    };

    let encodings = stream::iter(&plan.excerpts).map(async |excerpt| {
        match observe(attempt, &plan, excerpt).await {
            // The tasks that encode the video can often cope with the cause, or else explain it.
            Err(Failure::Bad(_)) => {
                let obstacle = Some("its trial has failed".to_owned());
                Ok(Observation { obstacle, ..Observation::default() })
            }
            result => result,
        }
    });
    let observations: Vec<_> = encodings.buffered(CONCURRENT_EXCERPTS).try_collect().await?;
    Ok(plan.evaluate(&observations))
}

async fn observe(
    attempt: &Attempt<'_>,
    plan: &TrialPlan,
    Excerpt { chunk, slice, .. }: &Excerpt,
) -> Result<Observation, Failure> {
    let TrialPlan { source, renditions, .. } = plan;
    let track = source.video_track.as_ref().ok_or_else(|| Failure::missing("the video"))?;
    let tools = attempt.create_tools()?;
    fetch_slice(attempt.store, attempt.plan, slice, &tools.scratch.path(INPUT)).await?;

    let commands = Commands { source, renditions, limits: &tools.limits };
    let arguments = commands.encode_video_chunk(track, chunk);
    let exit = tools.run_ffmpeg(arguments).await?;

    let collector = Collector::new(source, renditions, &tools.scratch, attempt.name);
    let mut observation = collector.observe_excerpt(track, chunk)?;
    observation.has_closed_captions = exit.has_closed_captions;
    if !exit.errors().is_empty() {
        observation.obstacle = Some(DAMAGED.to_owned());
    }
    Ok(observation)
}
