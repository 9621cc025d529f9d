//! Estimates the CPU time and the price of a batch (docs/using/price.md).
//!
//! The workers transcode the sample as a small batch of its own, because only they have the right
//! CPUs and the right ffmpeg.

use futures::{StreamExt, TryStreamExt, stream};
use serde::{Deserialize, Serialize};
use vp_deploy::WorkerPrice;
use vp_jobs::batch::{Batch, ListedItem};
use vp_jobs::records::{JobResult, State};
use vp_jobs::{JobId, Plan, keys};
use vp_store::Store;

use super::records::fetch;
use super::sampling::{Stratum, Total, extrapolate, stratify};
use super::{CONCURRENT_REQUESTS, records, request_cancel, wait_until_ended};
use crate::failure::Failure;
use crate::terminal::{Screen, until_ctrl_c};
use crate::view::table::render_fields;
use crate::view::units::{format_cpu_time, format_seconds, format_size};

/// Above this relative margin, the operator is advised to take a larger sample.
const WIDE_MARGIN: f64 = 0.25;

/// The output of `vpctl batch start --dry-run`.
#[derive(Debug, Default, Serialize)]
pub struct Estimate {
    total: usize,
    skipped: u64,
    bytes: u64,
    sampled: usize,
    /// The CPU time that the sample itself has taken.
    sample_cpu_s: f64,
    pub cpu_s: f64,
    margin_s: f64,
    workers: Option<Workers>,
    dollars: Option<f64>,
    /// How long the batch takes if the largest number of workers do nothing else.
    min_duration_s: Option<f64>,
    failures: Vec<SampleFailure>,
}

/// The group of the workers, as `status.json` describes it.
#[derive(Debug, Serialize, Deserialize)]
struct Workers {
    instance_type: String,
    max: u32,
}

#[derive(Debug, Serialize)]
struct SampleFailure {
    name: String,
    reason: String,
    /// The estimate assumes that this many items fail in the same way, including this one.
    represents: usize,
}

/// What the job of one sampled item has shown.
struct Measurement {
    result: JobResult,
    /// The entire file should take this many times the job's CPU time.
    factor: f64,
}

/// Has the workers transcode a sample of `items`. Returns `None` after Ctrl-C.
pub async fn measure(
    store: &Store,
    screen: &Screen,
    draft: &Batch,
    items: &[ListedItem],
    sample_size: usize,
) -> Result<Option<Estimate>, Failure> {
    let strata = stratify(items, sample_size);
    let chosen: Vec<_> = strata.iter().map(|stratum| stratum.representative.clone()).collect();
    let sample = Batch { is_sample: true, ..draft.clone() };
    let sample = records::create(store, sample, &chosen).await?;

    screen.note("transcoding excerpts of a sample, to estimate the price; --yes skips this");
    let Some(ended) = until_ctrl_c(wait_until_ended(store, screen, &sample)).await else {
        request_cancel(store, &sample).await?;
        return Ok(None);
    };
    ended?;

    let reads =
        stream::iter(0..sample.item_count).map(|number| read_measurement(store, &sample, number));
    let measurements: Vec<_> = reads.buffered(CONCURRENT_REQUESTS).try_collect().await?;
    let mut estimate = Estimate {
        total: items.len(),
        skipped: draft.skipped,
        bytes: items.iter().map(|item| item.size).sum(),
        ..Estimate::from_measurements(&strata, &measurements)
    };
    if let Some(workers) = read_workers(store).await {
        estimate.add_price(workers);
    }
    Ok(Some(estimate))
}

async fn read_measurement(
    store: &Store,
    sample: &Batch,
    number: u64,
) -> Result<Measurement, Failure> {
    let job = JobId::from_batch(&sample.id, number);
    let (result, plan) = tokio::try_join!(
        fetch::<JobResult>(store, keys::result(&job)),
        fetch::<Plan>(store, keys::plan(&job))
    )?;

    match (result, plan.and_then(|plan| plan.sample_factor)) {
        (Some(result), Some(factor)) if result.state == State::Done => {
            Ok(Measurement { result, factor })
        }
        (Some(result), _) if result.state == State::Failed => {
            Ok(Measurement { result, factor: 1.0 })
        }
        _ => Err(Failure::with_advice(
            "there is no estimate, because the sample is incomplete",
            format!("`vpctl batch show {}` shows how it has ended", sample.id),
        )),
    }
}

/// Errors are ignored, because the CPU time is useful even without a price.
async fn read_workers(store: &Store) -> Option<Workers> {
    let workers = vp_store::status::read_if_possible(store).await?.workers?;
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

            if result.state == State::Failed {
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

    fn add_price(&mut self, workers: Workers) {
        if let Some(price) = WorkerPrice::find(&workers.instance_type)
            && !self.has_only_failures()
        {
            let max_vcpus = f64::from(workers.max) * price.vcpus;
            self.dollars = Some(self.cpu_s / 3600.0 * price.dollars_per_vcpu_hour);
            self.min_duration_s = (workers.max > 0).then(|| self.cpu_s / max_vcpus);
        }
        self.workers = Some(workers);
    }

    pub fn render(&self, screen: &Screen) -> String {
        let mut rows = vec![("files", format!("{}, {}", self.total, format_size(self.bytes)))];
        if self.skipped > 0 {
            rows.push(("skipped", format!("{}, done earlier and unchanged", self.skipped)));
        }
        let sample_time = format_cpu_time(self.sample_cpu_s);
        rows.push(("sample", format!("{}, which took {sample_time} of CPU time", self.sampled)));
        rows.push(("CPU time", self.describe_cpu_time()));
        rows.push(("price", self.describe_price()));
        let unpriced: usize = self.failures.iter().map(|failure| failure.represents).sum();
        if unpriced > 0 {
            rows.push(("unpriced", format!("{unpriced} of the files, which may cost extra")));
        }
        if let Some(duration_s) = self.min_duration_s
            && let Some(Workers { max, .. }) = &self.workers
        {
            let duration = format_seconds(duration_s);
            rows.push(("duration", format!("at least {duration}, with workers limited to {max}")));
        }

        let mut text = render_fields(&rows, screen);
        if self.dollars.is_some() {
            text += "\nThe price is that of us-east-1, without idle time, disks, S3 and Lambda.\n";
        }
        let title = "Not in the estimate, because they failed in the sample";
        text + &screen.render_section(title, &self.render_failures())
    }

    fn describe_cpu_time(&self) -> String {
        if self.has_only_failures() {
            return "unknown".to_owned();
        }
        let mut text = format!("about {}", format_cpu_time(self.cpu_s));
        if self.margin_s > 0.0 {
            text += &format!(" ± {:.0} %", 100.0 * self.margin_s / self.cpu_s);
        }
        if self.margin_s > WIDE_MARGIN * self.cpu_s {
            text += " (a larger --sample narrows this)";
        }
        text
    }

    fn describe_price(&self) -> String {
        let Some(Workers { instance_type, .. }) = &self.workers else {
            return "unknown, because the workers' type cannot be read".to_owned();
        };
        match self.dollars {
            Some(..0.01) => format!("less than $0.01 on {instance_type}, on demand"),
            Some(dollars) => format!("about ${dollars:.2} on {instance_type}, on demand"),
            None if self.has_only_failures() => "unknown".to_owned(),
            None => format!("unknown; see EC2's price list for {instance_type}"),
        }
    }

    fn render_failures(&self) -> String {
        let mut text = String::new();
        for SampleFailure { name, reason, represents } in &self.failures {
            let [name, reason] = [name, reason].map(|text| text.replace(char::is_control, " "));
            text += &format!("  {name}");
            if *represents > 1 {
                text += &format!(", which stands for {represents} files of similar size");
            }
            text += &format!("\n    {reason}\n");
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Renders the estimate for 1,000 equal files. An excerpt takes 36 s, and is 1% of its file.
    fn render(states: [State; 2], instance_type: &str) -> String {
        let item = ListedItem { name: "a\n.mp4".into(), etag: String::new(), size: 1 << 20 };
        let measurements = states.map(|state| {
            let result = JobResult::before_plan(JobId::from_batch("b", 0), state, "Why.".into());
            let cpu_s = (state == State::Done).then_some(36.0);
            Measurement { result: JobResult { cpu_s, ..result }, factor: 100.0 }
        });

        let measured = Estimate::from_measurements(&stratify(&vec![item; 1000], 2), &measurements);
        let mut estimate = Estimate { total: 1000, bytes: 1000 << 20, ..measured };
        estimate.add_price(Workers { instance_type: instance_type.into(), max: 10 });
        estimate.render(&Screen::plain())
    }

    #[test]
    fn excerpts_are_scaled_to_files_and_files_to_the_batch() {
        let expected = "\
files     1000, 1000.0 MiB
sample    2, which took 1 min 12 s of CPU time
CPU time  about 1000.0 h
price     about $42.50 on c6i.xlarge, on demand
duration  at least 25 h 0 min, with workers limited to 10
";
        let text = render([State::Done; 2], "c6i.xlarge");
        assert!(text.starts_with(expected), "{text}");
    }

    #[test]
    fn an_estimate_says_what_it_does_not_know() {
        let half_failed = [State::Done, State::Failed];
        for (states, instance_type, expected) in [
            ([State::Done; 2], "g5.xlarge", "unknown; see EC2's price list for g5.xlarge"),
            ([State::Failed; 2], "c6i.large", "CPU time  unknown\nprice     unknown\n"),
            (half_failed, "c6i.large", "about 500.0 h ± 200 % (a larger --sample"),
            (half_failed, "c6i.large", "unpriced  500 of the files"),
            (half_failed, "c6i.large", "a .mp4, which stands for 500 files"),
        ] {
            let text = render(states, instance_type);
            assert!(text.contains(expected), "{text}");
        }
    }
}
