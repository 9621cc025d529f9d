//! Decides who may publish to a stream.
//!
//! MediaMTX asks about one connection at a time, so each request to S3 delays all other new
//! publishers. Therefore wrong keys are refused from a cache, and requests have budgets.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use tokio::time::timeout;
use vp_cloud::s3::StoreError;

use crate::quota::Quota;
use crate::streams::{Address, Streams};

const WRONG_KEY: &str = "A publisher was refused, because its key is wrong or has been replaced.";
const NOTICE_EVERY: Duration = Duration::from_secs(60);
/// Half of the time for which MediaMTX waits for the answer by default.
const QUOTA_TIMEOUT: Duration = Duration::from_secs(5);

/// Allows about ten lookups at once, then one a second, and slow ones for a fifth of the time.
#[derive(Default)]
struct Budget {
    repaid_at: Option<Instant>,
}

impl Budget {
    const MAX_DEBT: Duration = Duration::from_secs(10);
    const MIN_COST: Duration = Duration::from_secs(1);
    const COST_FACTOR: u32 = 5;

    fn is_spent(&self, now: Instant) -> bool {
        self.repaid_at.is_some_and(|at| at >= now + Self::MAX_DEBT)
    }

    fn charge(&mut self, now: Instant, lookup_time: Duration) {
        let cost = (lookup_time * Self::COST_FACTOR).max(Self::MIN_COST);
        self.repaid_at = Some(self.repaid_at.unwrap_or(now).max(now) + cost);
    }
}

#[derive(Default)]
struct CachedStream {
    /// Of its record, in the last listing.
    etag: String,
    /// Whether `key_sha256` was read after that listing.
    is_read: bool,
    /// `None` if the key has been revoked.
    key_sha256: Option<String>,
    /// For connections that have the key.
    budget: Budget,
    wrong_key_told_at: Option<Instant>,
}

pub struct Access {
    streams: Streams,
    quota: Quota,
    cache: BTreeMap<Address, CachedStream>,
    /// For all connections without a valid key. A load balancer can hide their IP addresses.
    unauthenticated: Budget,
}

impl Access {
    pub fn new(quota: Quota) -> Self {
        let streams = quota.streams.clone();
        Self { streams, quota, cache: BTreeMap::new(), unauthenticated: Budget::default() }
    }

    /// Whether the key is valid, and its owner within the limits. If not, a notice says why.
    ///
    /// # Errors
    /// S3 is unavailable, or a record is damaged.
    pub async fn may_publish(
        &mut self,
        address: &Address,
        key_sha256: &str,
        now: Instant,
    ) -> Result<bool, StoreError> {
        if !self.find_key(address, key_sha256, now).await? {
            self.tell_wrong_key(address, now).await;
            return Ok(false);
        }
        if self.entry(address).budget.is_spent(now) {
            return Ok(false);
        }

        let started = Instant::now();
        let verdict = Box::pin(self.check_records(address, key_sha256, now)).await;
        self.entry(address).budget.charge(now, started.elapsed());
        verdict
    }

    /// Looks in the cache. The key may be new, so a miss updates the cache if the budget allows.
    async fn find_key(
        &mut self,
        address: &Address,
        key_sha256: &str,
        now: Instant,
    ) -> Result<bool, StoreError> {
        if self.has_key(address, key_sha256).await? {
            return Ok(true);
        }
        if self.unauthenticated.is_spent(now) {
            return Ok(false);
        }

        let started = Instant::now();
        self.list_streams().await?;
        let is_found = self.has_key(address, key_sha256).await?;
        if !is_found {
            self.unauthenticated.charge(now, started.elapsed());
        }
        Ok(is_found)
    }

    /// Reads each version of a listed stream once.
    async fn has_key(&mut self, address: &Address, key_sha256: &str) -> Result<bool, StoreError> {
        let Some(cached) = self.cache.get_mut(address) else { return Ok(false) };
        if !cached.is_read {
            cached.key_sha256 = self.streams.read(address).await?.map(|stream| stream.key_sha256);
            cached.is_read = true;
        }
        Ok(cached.key_sha256.as_deref() == Some(key_sha256))
    }

    async fn list_streams(&mut self) -> Result<(), StoreError> {
        let etags = self.streams.list().await?;
        self.cache.retain(|address, _| etags.contains_key(address));
        for (address, etag) in etags {
            let cached = self.entry(&address);
            cached.is_read &= cached.etag == etag;
            cached.etag = etag;
        }
        Ok(())
    }

    /// The cache alone admits nobody, because the key may have been revoked since.
    async fn check_records(
        &mut self,
        address: &Address,
        key_sha256: &str,
        now: Instant,
    ) -> Result<bool, StoreError> {
        self.entry(address).is_read = false;
        if !self.has_key(address, key_sha256).await? {
            self.tell_wrong_key(address, now).await;
            return Ok(false);
        }

        // A count that takes too long is left to the broadcast, which repeats it when it begins.
        let checked = timeout(QUOTA_TIMEOUT, Box::pin(self.quota.check(address))).await;
        let Some(limit) = checked.unwrap_or(Ok(None))? else { return Ok(true) };
        self.streams.tell(address, &limit.explain("The broadcast was refused"), true).await;
        Ok(false)
    }

    async fn tell_wrong_key(&mut self, address: &Address, now: Instant) {
        let Some(cached) = self.cache.get_mut(address) else { return };
        let is_due = cached.wrong_key_told_at.is_none_or(|at| now >= at + NOTICE_EVERY);
        // The lists of streams explain a revoked key themselves.
        if is_due && cached.key_sha256.is_some() {
            cached.wrong_key_told_at = Some(now);
            self.streams.tell(address, WRONG_KEY, true).await;
        }
    }

    fn entry(&mut self, address: &Address) -> &mut CachedStream {
        self.cache.entry(address.clone()).or_default()
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use serde_json::{Value, json};
    use tempfile::TempDir;
    use vp_cloud::{Endpoints, Session, s3::ObjectStore};
    use vp_config::keys::PAGE_SETTINGS;
    use vp_jobs::records::Submitted;
    use vp_jobs::{JobId, keys};
    use vp_testkit::{program::Program, s3};

    use super::*;
    use crate::quota::Limit;

    const BUCKET: &str = "everything";
    const ID: &str = "0123456789ab";

    /// An S3 server, on which the user `ada` has one stream with the key hash `right`.
    struct Fixture {
        server: Option<Program>,
        _directory: TempDir,
        store: ObjectStore,
        access: Access,
        address: Address,
        now: Instant,
    }

    impl Fixture {
        async fn start() -> Self {
            let directory = tempfile::tempdir().unwrap();
            let ip = vp_testkit::address(vp_testkit::next_subnet(), 2);
            let socket = SocketAddr::from((ip, 7070));
            let server = s3::start(socket, directory.path(), &[]).unwrap();
            let endpoints = Endpoints {
                s3_endpoint_url: Some(format!("http://{socket}")),
                credentials: Some((s3::KEY.0.to_owned(), s3::KEY.1.to_owned())),
                region: Some("us-east-1".to_owned()),
                endpoint_url: None,
            };
            let store = ObjectStore::new(&Session::load(endpoints).await);
            store.create_bucket(BUCKET).await.unwrap();

            let quota = Quota {
                store: store.clone(),
                streams: Streams::new(store.clone(), BUCKET.to_owned()),
                cluster_bucket: BUCKET.to_owned(),
                uploads_bucket: BUCKET.to_owned(),
                results_bucket: BUCKET.to_owned(),
            };
            let fixture = Self {
                server: Some(server),
                _directory: directory,
                store,
                access: Access::new(quota),
                address: Address::parse(&format!("ada/{ID}")).unwrap(),
                now: Instant::now(),
            };
            fixture.set_key("right", json!({"epoch": 0})).await;
            fixture
        }

        async fn put(&self, key: &str, record: Value) {
            let body = record.to_string().into();
            self.store.put(BUCKET, key, body, "application/json").await.unwrap();
        }

        async fn set_key(&self, key_sha256: &str, grant: Value) {
            let stream = json!({
                "id": ID, "owner": "ada", "name": "talk", "created_unix_ms": 1,
                "key_sha256": key_sha256, "grant": grant,
            });
            self.put(&keys::stream("ada", ID), stream).await;
        }

        async fn open_job(&self, key: &str, bytes: u64) -> JobId {
            let submitted = Submitted::now(BUCKET, key, "etag", bytes, "recipe");
            self.put(&keys::submitted(&submitted.job), json!(submitted)).await;
            for marker in submitted.markers() {
                self.put(&marker, Value::Null).await;
            }
            submitted.job
        }

        async fn connect(&mut self, key_sha256: &str) -> bool {
            Box::pin(self.access.may_publish(&self.address, key_sha256, self.now)).await.unwrap()
        }

        /// Connects when all budgets are repaid.
        async fn connect_later(&mut self, key_sha256: &str) -> bool {
            self.now += Duration::from_secs(3600);
            self.connect(key_sha256).await
        }

        async fn check_quota(&self) -> Option<Limit> {
            Box::pin(self.access.quota.check(&self.address)).await.unwrap()
        }
    }

    #[tokio::test]
    #[ignore = "needs the S3 server: run make test"]
    async fn a_key_ends_with_the_password_the_token_or_the_user() {
        let mut fixture = Fixture::start().await;
        assert!(fixture.connect_later("right").await);
        fixture.put(&keys::user("ada"), json!({"epoch": 1})).await;
        assert!(!fixture.connect_later("right").await);

        let token = keys::api_token("ada", "script");
        fixture.put(&token, json!({})).await;
        fixture.set_key("second", json!({"epoch": 1, "token": "script"})).await;
        assert!(fixture.connect_later("second").await);
        fixture.store.delete(BUCKET, &token).await.unwrap();
        assert!(!fixture.connect_later("second").await);

        fixture.set_key("third", json!({"epoch": 1})).await;
        assert!(fixture.connect_later("third").await);
        fixture.put(&keys::user("ada"), json!({"epoch": 1, "removed": {}})).await;
        assert!(!fixture.connect_later("third").await);
    }

    #[tokio::test]
    #[ignore = "needs the S3 server: run make test"]
    async fn a_flood_of_connections_is_answered_without_s3() {
        let mut fixture = Fixture::start().await;
        for _ in 0..10 {
            assert!(!fixture.connect("wrong").await);
        }
        assert!(fixture.connect("right").await);

        let notice = keys::notice("ada", ID);
        fixture.store.head(BUCKET, &notice).await.unwrap();
        fixture.store.delete(BUCKET, &notice).await.unwrap();
        assert!(!fixture.connect("wrong").await);
        assert!(fixture.store.find(BUCKET, &notice).await.unwrap().is_none());

        for _ in 0..10 {
            fixture.connect("right").await;
        }
        drop(fixture.server.take());
        assert!(!fixture.connect("right").await);
        assert!(!fixture.connect("wrong").await);
        fixture.address = Address::parse(&format!("eve/{ID}")).unwrap();
        assert!(!fixture.connect("wrong").await);
    }

    #[tokio::test]
    #[ignore = "needs the S3 server: run make test"]
    async fn the_limits_count_originals_results_uploads_and_running_broadcasts() {
        let mut fixture = Fixture::start().await;
        fixture.open_job("eve/1/other.mp4", 5000).await;
        fixture.open_job("ada/1/open.mp4", 1000).await;
        let done = fixture.open_job("ada/2/done.mp4", 200).await;
        fixture.store.delete(BUCKET, &keys::open(&done)).await.unwrap();
        fixture.put(&keys::made("ada", 1, &done, 100), Value::Null).await;
        let broadcast = fixture.open_job(&format!("ada/{ID}/talk"), 0).await;
        fixture.put(&keys::artifact(&broadcast, "four-bytes"), json!(1234)).await;
        fixture.put("ada/1/open.mp4", Value::Null).await;
        let reservations = json!([
            {"key": "ada/1/open.mp4", "bytes": 1000, "expires_unix_ms": u64::MAX},
            {"key": "ada/3/unfinished.mp4", "bytes": 30, "expires_unix_ms": u64::MAX},
            {"key": "ada/4/expired.mp4", "bytes": 5000, "expires_unix_ms": 1},
        ]);
        fixture.put(&keys::reservations("ada"), json!({"reservations": reservations})).await;

        for (user, limits, wanted) in [
            (json!({}), json!({"quota_gb": 0}), None),
            (json!({"quota_bytes": null}), json!({"open_jobs": 3}), None),
            (json!({}), json!({"open_jobs": 2}), Some(Limit::OpenJobs)),
            (json!({"quota_bytes": 1335}), json!({}), None),
            (json!({"quota_bytes": 1334}), json!({}), Some(Limit::Storage)),
        ] {
            fixture.put(&keys::user("ada"), user.clone()).await;
            fixture.put(PAGE_SETTINGS, json!({"limits": limits})).await;
            assert_eq!(fixture.check_quota().await, wanted, "{user} {limits}");
        }

        assert!(!fixture.connect("right").await);
        let mut watch = fixture.access.quota.watch(fixture.address.clone());
        while watch.poll().is_none() {
            tokio::task::yield_now().await;
        }
        assert_eq!(watch.poll(), Some(Limit::Storage));
    }
}
