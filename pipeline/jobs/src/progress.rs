//! Progress of a job: how many of its segments are converted.

use std::collections::BTreeSet;

use crate::{ids::SegmentId, keys, plan::Plan};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// Segments whose outputs all exist.
    pub done: u32,
    /// Segments in the plan.
    pub total: u32,
}

impl Progress {
    /// Counts the outputs in a listing of `work/JOB/out/`. Ignores keys that are not in the plan.
    pub fn of<'a>(plan: &Plan, listed: impl IntoIterator<Item = &'a str>) -> Self {
        let listed: BTreeSet<&str> = listed.into_iter().collect();
        let done = plan.segments.iter().filter(|segment| {
            let key = |name| keys::segment_output(&plan.job, SegmentId(segment.index), name);
            plan.recipe.outputs.iter().all(|output| listed.contains(key(&output.name).as_str()))
        });
        Self {
            done: u32::try_from(done.count()).unwrap_or(u32::MAX),
            total: u32::try_from(plan.segments.len()).unwrap_or(u32::MAX),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ids::JobId, plan, recipe::Recipe};

    #[test]
    fn a_segment_counts_when_every_output_of_the_recipe_is_there() {
        let job = JobId::of("b", "k", "e", "default");
        let recipe = Recipe::parse(
            "default",
            "default.yaml",
            "summary: s\noutputs:\n  - {name: a.mp4, kind: transcode, height: 360}\n\
             \x20 - {name: b.jpg, kind: contact_sheet}\n",
        )
        .unwrap();
        let segment = |index| plan::Segment {
            index,
            sha256: String::new(),
            bytes: 1,
            parts: 1,
            frames: 1,
            first_pts: 0,
            last_pts: 0,
            end_pts: 1,
        };
        let plan = Plan {
            version: 1,
            job: job.clone(),
            bucket: "b".into(),
            key: "k".into(),
            etag: "e".into(),
            recipe,
            format: "mov".into(),
            video: None,
            whole: None,
            segments: vec![segment(0), segment(1)],
            warning: None,
            readable_bytes: None,
            limits: plan::Limits::default(),
        };
        let key = |segment, name| keys::segment_output(&job, SegmentId(segment), name);
        let listed = [
            key(0, "a.mp4"),
            key(0, "b.jpg"),
            key(1, "a.mp4"),
            key(1, "other"),
            key(7, "a.mp4"),
            "work/x/out/00001/b.jpg".to_owned(),
        ];
        let progress = Progress::of(&plan, listed.iter().map(String::as_str));
        assert_eq!(progress, Progress { done: 1, total: 2 });
        assert_eq!(Plan::from_bytes(&plan.to_bytes().unwrap()).unwrap(), plan);
    }
}
