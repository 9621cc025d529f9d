//! Estimates the CPU time and the price of a batch (docs/using/price.md).
//!
//! The workers transcode the sample as a small batch of its own, because only they have the right
//! CPUs and the right ffmpeg.

use futures::{StreamExt, TryStreamExt, stream};
use serde::Serialize;
use vp_jobs::records::{JobResult, State};
use vp_jobs::{JobId, PlanOutline, keys};

use super::records::Batch;
use super::sampling::{Stratum, Total, extrapolate, stratify};
use super::selection::Selection;
use super::start::Draft;
use super::status::{Status, wait_until_ended};
use super::storage::{self, CONCURRENT_REQUESTS};
use crate::error::Error;
use crate::store::Store;

/// The output of `vpctl batch start --dry-run`.
#[derive(Debug, Default, Serialize)]
pub struct Estimate {
    pub total: usize,
    pub skipped: u64,
    pub ignored: u64,
    pub subtitles: u64,
    pub unmatched_subtitles: u64,
    /// The names of the items that will fail unless they are restored from Glacier.
    pub archived: Vec<String>,
    pub bytes: u64,
    pub sampled: usize,
    /// The CPU time that the sample itself has taken.
    pub sample_cpu_s: f64,
    pub cpu_s: f64,
    pub margin_s: f64,
    pub workers: Option<Workers>,
    /// The price of the CPU time and of the retrieval.
    pub dollars: Option<f64>,
    pub retrieval_dollars: f64,
    /// How long the batch takes if the largest number of workers do nothing else.
    pub min_duration_s: Option<f64>,
    pub failures: Vec<SampleFailure>,
}

/// The group of the workers, as `status.json` describes it.
#[derive(Debug, Serialize)]
pub struct Workers {
    pub instance_type: String,
    pub max: u32,
}

#[derive(Debug, Serialize)]
pub struct SampleFailure {
    pub name: String,
    pub reason: String,
    /// The estimate assumes that this many items fail in the same way, including this one.
    pub represents: usize,
}

/// What the job of one sampled item has shown.
struct Measurement {
    result: JobResult,
    /// The entire file should take this many times the job's CPU time.
    factor: f64,
}

/// A batch that transcodes excerpts of some of a draft's items.
pub struct Sample<'a> {
    pub id: String,
    draft: &'a Draft,
    strata: Vec<Stratum>,
}

impl<'a> Sample<'a> {
    pub async fn start(store: &Store, draft: &'a Draft, size: usize) -> Result<Self, Error> {
        let strata = stratify(&draft.selection.items, size);
        let chosen: Vec<_> = strata.iter().map(|stratum| stratum.representative.clone()).collect();
        let batch = Batch { is_sample: true, ..draft.batch.clone() };
        let id = storage::create(store, batch, &chosen, &[]).await?.id;
        Ok(Self { id, draft, strata })
    }

    /// Waits for the sample, and returns an estimate that has no price yet.
    pub async fn measure(
        &self,
        store: &Store,
        progress: impl Fn(Option<&Status>),
    ) -> Result<Estimate, Error> {
        let Self { id, draft, strata } = self;
        wait_until_ended(store, id, progress).await?;

        let numbers = stream::iter(0..strata.len() as u64);
        let reads = numbers.map(|number| read_measurement(store, id, number));
        let measurements: Vec<_> = reads.buffered(CONCURRENT_REQUESTS).try_collect().await?;

        let Selection { items, omitted, archived, retrieval_dollars } = &draft.selection;
        let skipped = storage::count_skipped(omitted);
        let subtitles = storage::count_subtitles(omitted);
        Ok(Estimate {
            total: items.len(),
            skipped,
            ignored: omitted.len() as u64 - skipped - subtitles,
            subtitles,
            unmatched_subtitles: storage::count_unmatched_subtitles(omitted),
            archived: archived.clone(),
            retrieval_dollars: *retrieval_dollars,
            bytes: items.iter().map(|item| item.size).sum(),
            workers: read_workers(store).await,
            ..Estimate::from_measurements(strata, &measurements)
        })
    }
}

async fn read_measurement(store: &Store, id: &str, number: u64) -> Result<Measurement, Error> {
    let job = JobId::from_batch(id, number);
    let result = store.objects.read::<JobResult>(&store.results, &keys::result(&job)).await?;
    let plan = store.objects.read::<PlanOutline>(&store.results, &keys::plan(&job)).await?;

    match (result, plan.and_then(|plan| plan.sample_factor)) {
        (Some(result), Some(factor)) if result.state == State::Done => {
            Ok(Measurement { result, factor })
        }
        (Some(result), _) if result.state == State::Failed => {
            Ok(Measurement { result, factor: 1.0 })
        }
        _ => Err(Error::refused(
            "there is no estimate, because the sample is incomplete",
            format!("`vpctl batch show {id}` shows how it has ended"),
        )),
    }
}

/// Errors are ignored, because the CPU time is useful even without a price.
async fn read_workers(store: &Store) -> Option<Workers> {
    let workers = crate::status::read_if_possible(store).await?.workers?;
    Some(Workers { instance_type: workers.instance_type, max: workers.max })
}

impl Estimate {
    fn from_measurements(strata: &[Stratum], measurements: &[Measurement]) -> Self {
        let mut estimate = Self { sampled: strata.len(), ..Self::default() };
        let mut entire_files_s = Vec::new();
        for (stratum, Measurement { result, factor }) in strata.iter().zip(measurements) {
            let excerpt_s = result.cpu_s.unwrap_or(0.0);
            estimate.sample_cpu_s += excerpt_s;
            entire_files_s.push(excerpt_s * factor);

            if result.state == State::Failed && !result.is_ignored {
                estimate.failures.push(SampleFailure {
                    name: stratum.representative.name.clone(),
                    reason: result.reason.clone().unwrap_or_default(),
                    represents: stratum.item_count,
                });
            }
        }

        let Total { cpu_s, margin_s } = extrapolate(strata, &entire_files_s);
        Self { cpu_s, margin_s, ..estimate }
    }

    /// If all of the sample has failed, a price of nothing would mislead.
    pub fn has_only_failures(&self) -> bool {
        self.sampled > 0 && self.failures.len() == self.sampled
    }

    /// `max_vcpus` are those of the largest number of workers.
    pub fn set_price(&mut self, dollars_per_vcpu_hour: f64, max_vcpus: f64) {
        if !self.has_only_failures() {
            let cpu_dollars = self.cpu_s / 3600.0 * dollars_per_vcpu_hour;
            self.dollars = Some(cpu_dollars + self.retrieval_dollars);
            self.min_duration_s = (max_vcpus > 0.0).then(|| self.cpu_s / max_vcpus);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::batches::records::ListedItem;

    /// There are 1,000 equal files. An excerpt takes 36 s, and is 1% of its file.
    #[test]
    fn excerpts_are_scaled_to_files_and_files_to_the_batch() {
        let item = ListedItem { name: "a.mp4".into(), size: 1 << 20, ..ListedItem::default() };
        let strata = stratify(&vec![item; 1000], 2);
        for (states, sample_s, hours, margin_hours, unpriced) in [
            ([State::Done; 2], 72, 1000, 0, 0),
            ([State::Done, State::Failed], 36, 500, 999, 500),
            ([State::Failed; 2], 0, 0, 0, 1000),
        ] {
            let measurements = states.map(|state| {
                let result =
                    JobResult::before_plan(JobId::from_batch("b", 0), state, "Why.".into());
                let cpu_s = (state == State::Done).then_some(36.0);
                Measurement { result: JobResult { cpu_s, ..result }, factor: 100.0 }
            });

            let Estimate { sample_cpu_s, cpu_s, margin_s, failures, .. } =
                Estimate::from_measurements(&strata, &measurements);
            let times = [sample_cpu_s, cpu_s / 3600.0, margin_s / 3600.0];
            assert_eq!(times.map(|time| time.round() as u64), [sample_s, hours, margin_hours]);
            assert_eq!(failures.iter().map(|failure| failure.represents).sum::<usize>(), unpriced);
        }
    }

    #[test]
    fn a_file_that_is_no_video_is_free_and_no_failure() {
        let item = ListedItem { name: "a.zip".into(), size: 1, ..ListedItem::default() };
        let refusal =
            JobResult::before_plan(JobId::from_batch("b", 0), State::Failed, String::new());
        let result = JobResult { is_ignored: true, ..refusal };

        let measurement = Measurement { result, factor: 1.0 };
        let estimate = Estimate::from_measurements(&stratify(&[item], 2), &[measurement]);
        assert!(estimate.failures.is_empty() && !estimate.has_only_failures(), "{estimate:?}");
    }
}
