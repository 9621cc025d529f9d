//! Adds up CPU time and storage by day and owner (docs/using/price.md).
//!
//! It reads no job's records. The driver keeps a sum of the CPU time for each day
//! (`pipeline/driver/vpdriver/control/usage.py`), and the markers of the quota have the sizes.

use std::collections::BTreeMap;
use std::ops::{Range, RangeInclusive};

use futures::{StreamExt, stream};
use serde::Serialize;
use vp_aws::s3::StoreError;
use vp_common::clock::moment;
use vp_jobs::keys;

use crate::jobs::reading::CONCURRENT_REQUESTS;
use crate::web::quota::ArchiveUsage;
use crate::{ClusterStore, Damaged, Error, Listing, Store, status, web};

/// The seconds of CPU time that one run of the driver has counted on one day, by owner.
type CpuTimes = BTreeMap<String, f64>;

/// The output of `vpctl usage`.
#[derive(Debug, Default, Serialize)]
pub struct UsageReport {
    /// Days are in UTC, and are written as `2027-01-08`. Both of these are included.
    pub first_day: String,
    pub last_day: String,
    /// No CPU time is known from before this day.
    pub counted_since_day: Option<String>,
    /// The types of the workers, on which the prices are based.
    pub instance_type: Option<String>,
    pub days: Vec<DayUsage>,
    pub owners: Vec<OwnerUsage>,
    /// The sums leave out these records.
    #[serde(skip)]
    pub damaged: Vec<Damaged>,
}

#[derive(Clone, Copy, Debug, Default, Serialize)]
pub struct Amounts {
    pub cpu_s: f64,
    /// The price of the CPU time, if that of the workers is known.
    pub dollars: Option<f64>,
    /// The size of the originals and results that were submitted then, and are still stored.
    pub added_bytes: u64,
}

#[derive(Debug, Serialize)]
pub struct DayUsage {
    pub day: String,
    pub owner: String,
    #[serde(flatten)]
    pub amounts: Amounts,
}

#[derive(Debug, Default, Serialize)]
pub struct OwnerUsage {
    pub owner: String,
    /// The sums over the days of the report.
    #[serde(flatten)]
    pub amounts: Amounts,
    /// The size of all originals, results and archives of streams, whatever their age.
    pub stored_bytes: u64,
}

impl UsageReport {
    /// Covers each day that overlaps the period, for one owner or for all.
    pub async fn read(
        store: &Store,
        period_unix_ms: Range<u64>,
        owner: Option<&str>,
    ) -> Result<Self, Error> {
        if period_unix_ms.is_empty() {
            return Err(Error::Invalid("--until must be later than --since".to_owned()));
        }
        let cluster = ClusterStore::open(store)?;
        let days = format_day(period_unix_ms.start)..=format_day(period_unix_ms.end - 1);

        let mut sums = Sums { days, owner, report: Self::default(), by_day: BTreeMap::new() };
        let mut stored_bytes = sums.add_jobs(store).await?;
        sums.add_archives(&cluster, &mut stored_bytes).await?;
        sums.add_cpu_times(store).await?;

        let workers = status::read_if_possible(store).await.and_then(|status| status.workers);
        let instance_type = workers.map(|workers| workers.instance_type);
        Ok(Self { instance_type, ..sums.finish(stored_bytes) })
    }

    pub fn set_price(&mut self, dollars_per_vcpu_hour: f64) {
        let of_days = self.days.iter_mut().map(|usage| &mut usage.amounts);
        let of_owners = self.owners.iter_mut().map(|usage| &mut usage.amounts);
        for amounts in of_days.chain(of_owners) {
            amounts.dollars = Some(amounts.cpu_s / 3600.0 * dollars_per_vcpu_hour);
        }
    }
}

fn format_day(unix_ms: u64) -> String {
    moment(unix_ms).split(' ').next().unwrap_or_default().to_owned()
}

type BytesByOwner = BTreeMap<String, u64>;

/// A report while it is added up.
struct Sums<'a> {
    days: RangeInclusive<String>,
    owner: Option<&'a str>,
    report: UsageReport,
    /// The keys are a day and an owner.
    by_day: BTreeMap<(String, String), Amounts>,
}

impl Sums<'_> {
    fn covers(&self, owner: &str) -> bool {
        self.owner.is_none_or(|wanted| wanted == owner)
    }

    /// Adds the sizes of the period's jobs, and returns those of all jobs.
    async fn add_jobs(&mut self, store: &Store) -> Result<BytesByOwner, StoreError> {
        let Store { objects, results, .. } = store;
        let originals_prefix = self.owner.map_or_else(|| keys::OWNERS.into(), keys::owned_by);
        let outputs_prefix =
            self.owner.map_or_else(|| keys::OUTPUT_SIZES.into(), keys::output_sizes);
        let (originals, outputs) = tokio::try_join!(
            objects.list(results, &originals_prefix),
            objects.list(results, &outputs_prefix)
        )?;

        let mut stored_bytes = BytesByOwner::new();
        let markers = originals.iter().chain(&outputs);
        for marker in markers.filter_map(|object| SizedMarker::parse(&object.key)) {
            *stored_bytes.entry(marker.owner.to_owned()).or_default() += marker.bytes;
            let day = format_day(marker.submitted_unix_ms);
            if self.days.contains(&day) {
                let amounts = self.by_day.entry((day, marker.owner.to_owned())).or_default();
                amounts.added_bytes += marker.bytes;
            }
        }
        Ok(stored_bytes)
    }

    async fn add_archives(
        &mut self,
        cluster: &ClusterStore,
        stored_bytes: &mut BytesByOwner,
    ) -> Result<(), StoreError> {
        let prefix = web::keys::ARCHIVE_USAGE;
        let listed = cluster.objects.list(&cluster.bucket, prefix).await?;
        let owners = listed
            .iter()
            .filter_map(|object| object.key.strip_prefix(prefix)?.strip_suffix(".json"))
            .filter(|owner| self.covers(owner));
        let reads = stream::iter(owners).map(async |owner| {
            let usage = cluster.read::<ArchiveUsage>(&web::keys::archive_usage(owner)).await;
            usage.map(|usage| usage.map(|usage| (owner, usage.bytes)))
        });
        let archives =
            Listing::from_reads(reads.buffered(CONCURRENT_REQUESTS).collect::<Vec<_>>().await)?;

        for (owner, bytes) in archives.records {
            *stored_bytes.entry(owner.to_owned()).or_default() += bytes;
        }
        self.report.damaged.extend(archives.damaged);
        Ok(())
    }

    async fn add_cpu_times(&mut self, store: &Store) -> Result<(), StoreError> {
        let Store { objects, results, .. } = store;
        let listed = objects.list(results, keys::USAGE).await?;
        let records = listed.iter().filter_map(|object| {
            let (day, _run) = object.key.strip_prefix(keys::USAGE)?.split_once('/')?;
            Some((day.to_owned(), &object.key))
        });
        self.report.counted_since_day = records.clone().map(|(day, _)| day).min();

        let wanted = records.filter(|(day, _)| self.days.contains(day));
        let reads = stream::iter(wanted).map(async |(day, key)| {
            let times = objects.read::<CpuTimes>(results, key).await;
            times.map(|times| times.map(|times| (day, times)))
        });
        let runs =
            Listing::from_reads(reads.buffered(CONCURRENT_REQUESTS).collect::<Vec<_>>().await)?;

        for (day, times) in runs.records {
            for (owner, cpu_s) in times {
                if self.covers(&owner) {
                    self.by_day.entry((day.clone(), owner)).or_default().cpu_s += cpu_s;
                }
            }
        }
        self.report.damaged.extend(runs.damaged);
        Ok(())
    }

    fn finish(self, stored_bytes: BytesByOwner) -> UsageReport {
        let mut owners: BTreeMap<String, OwnerUsage> = BTreeMap::new();
        for (owner, bytes) in stored_bytes {
            owners.entry(owner).or_default().stored_bytes = bytes;
        }

        let mut days = Vec::new();
        for ((day, owner), amounts) in self.by_day {
            let total = &mut owners.entry(owner.clone()).or_default().amounts;
            total.cpu_s += amounts.cpu_s;
            total.added_bytes += amounts.added_bytes;
            days.push(DayUsage { day, owner, amounts });
        }

        let owners = owners.into_iter().map(|(owner, usage)| OwnerUsage { owner, ..usage });
        let (first_day, last_day) = self.days.into_inner();
        UsageReport { first_day, last_day, days, owners: owners.collect(), ..self.report }
    }
}

/// What the key of an `owned` or `output_size` marker says.
struct SizedMarker<'a> {
    owner: &'a str,
    submitted_unix_ms: u64,
    bytes: u64,
}

impl<'a> SizedMarker<'a> {
    fn parse(key: &'a str) -> Option<Self> {
        let (ranked, bytes) = key.rsplit_once('-')?;
        let (_, submitted_unix_ms) = keys::parse_ranked_marker(ranked)?;
        Some(Self { owner: key.split('/').nth(1)?, submitted_unix_ms, bytes: bytes.parse().ok()? })
    }
}
