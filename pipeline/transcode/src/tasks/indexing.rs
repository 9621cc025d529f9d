//! The tasks that probe and plan an upload which needs a trial, or for which `ingest` would need
//! too long.

use futures::{StreamExt, TryStreamExt, stream};
use tokio::task::spawn_blocking;
use vp_jobs::keys;
use vp_jobs::tasks::Tasks;
use vp_media::container::Slice;
use vp_media::container::mp4::{Prefetched, copy_excerpts};
use vp_media::model::task::{IndexMethod, IndexPart, Work};
use vp_media::plan::job::Probe;

use super::attempt::{Attempt, CONCURRENT_REPORTS};
use super::trial;
use crate::failure::Failure;
use crate::ffprobe::{LocalFfprobe, Query, Report, run_query};
use crate::planning::plan_work;
use crate::probe::{self, Prober, Scan};
use crate::upload::{BlockingReader, UploadReader};

/// The extension helps ffprobe to recognize a transport stream that begins anywhere.
const PART: &str = "part.ts";
/// The packets of two days at 30 frames per second with audio take about 300 MB.
const MAX_REPORTS_BYTES: usize = 400_000_000;
/// If an index needs more requests than this, downloading the file is faster.
const MAX_INDEX_REQUESTS: u32 = 10_000;

/// Reports the packets or the fragments in one part of the upload.
pub async fn index_part(attempt: &Attempt<'_>, part: &IndexPart) -> Result<(), Failure> {
    let slice = Slice { header: Vec::new(), ranges: vec![part.fetched.clone()] };
    attempt.fetch_slice(&slice, PART).await?;

    let report = match part.method {
        IndexMethod::Packets => {
            let mut report = run_query(&attempt.tools, Query::HeaderAndPackets, PART).await?;
            report.packets.crop(part);
            serde_json::to_vec(&report)?
        }
        IndexMethod::Fragments => {
            copy_excerpts(&mut attempt.tools.scratch.open_file(PART)?, part.fetched.start)?
        }
    };
    attempt.store.write(&keys::report(attempt.job, attempt.name), report).await?;
    attempt.ensure_open().await
}

/// Stores the job's remaining tasks. The report is the plan with its source, which only the driver
/// may write to `plan.json`.
pub async fn plan(attempt: &Attempt<'_>, is_small: bool) -> Result<(), Failure> {
    let Tasks { indexing, .. } = attempt.store.require_json(&keys::tasks(attempt.job)).await?;
    let mut method = None;
    let mut task_names = Vec::new();
    for task in indexing.iter().flatten() {
        if let Work::Index(part) = &task.work {
            method = Some(part.method);
            task_names.push(task.name.as_str());
        }
    }

    let mut probe = Box::pin(probe_upload(attempt, method, &task_names, is_small)).await?;
    probe.trial = Box::pin(trial::run(attempt, &probe)).await?;
    // The stages stay in the list, because this task may have to run again.
    let work = plan_work(attempt.plan.clone(), Some(probe), indexing)?;
    attempt.transcoder.store_work(&work.job, work.files).await?;
    attempt.store_report(&work.job.plan).await
}

async fn probe_upload(
    attempt: &Attempt<'_>,
    method: Option<IndexMethod>,
    task_names: &[&str],
    is_small: bool,
) -> Result<Probe, Failure> {
    let upload = &attempt.plan.upload()?.object;
    let file = BlockingReader::new(UploadReader::new(attempt.store, upload), MAX_INDEX_REQUESTS);
    let ffprobe = LocalFfprobe(attempt.store);
    let prober = Prober { ffprobe: &ffprobe, upload, limits: attempt.tools.limits };

    let probe = match method {
        Some(IndexMethod::Packets) => {
            let scan = join_packets(attempt, task_names).await?;
            Some(spawn_blocking(move || scan.build_index(file)).await??)
        }
        Some(IndexMethod::Fragments) => {
            let mut file = Prefetched::new(file);
            let add_report = |report: &[u8]| {
                file.add_excerpts(report);
                Ok(())
            };
            visit_reports(attempt, task_names, add_report).await?;
            prober.read_index(file, is_small).await?
        }
        None => prober.read_index(file, is_small).await?,
    };
    if let Some(probe) = probe {
        return Ok(probe);
    }

    let name = attempt.fetch_upload().await?;
    let scan = probe::scan(&attempt.tools, &name).await?;
    scan.build_index(attempt.tools.scratch.open_file(&name)?)
}

/// Returns what ffprobe would find in the entire file, whose header is that of its first part.
async fn join_packets(attempt: &Attempt<'_>, task_names: &[&str]) -> Result<Scan, Failure> {
    let (first_name, later_names) =
        task_names.split_first().ok_or_else(|| Failure::missing("the first part"))?;
    let mut joined: Report = attempt.read_report(first_name).await?;
    let header = joined.parse_header()?;

    let append = |json: &[u8]| {
        let part: Report = serde_json::from_slice(json)?;
        joined.has_sections |= part.has_sections;
        joined.media_ids.extend(&part.media_ids);
        Ok(joined.packets.append_part(&header, &part.parse_header()?, part.packets)?)
    };
    visit_reports(attempt, later_names, append).await?;
    Scan::from_report(joined)
}

/// Passes the reports of these tasks to `visit`, in their order.
async fn visit_reports(
    attempt: &Attempt<'_>,
    task_names: &[&str],
    mut visit: impl FnMut(&[u8]) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let read = async |name: &&str| attempt.store.require(&keys::report(attempt.job, name)).await;
    let mut reports = stream::iter(task_names).map(read).buffered(CONCURRENT_REPORTS);

    let mut total_bytes = 0;
    while let Some(report) = reports.try_next().await? {
        total_bytes += report.len();
        if total_bytes > MAX_REPORTS_BYTES {
            return Err(Failure::bad_video("The file has too many packets to be indexed."));
        }
        visit(&report)?;
    }
    Ok(())
}
