//! Decides who may publish to a stream.
//!
//! Connections are checked one at a time, so each request to S3 delays all other new
//! publishers. Therefore wrong keys are refused from a cache, and requests have budgets.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use tokio::time::timeout;
use vp_aws::s3::StoreError;
use vp_store::web::streams::{Stream, StreamPath};

use crate::notice::Notice;
use crate::quota::Quota;
use crate::streams::Streams;

const WRONG_KEY_NOTICE_INTERVAL: Duration = Duration::from_secs(60);
/// Encoders wait about twice as long for the response to `publish`.
const QUOTA_TIMEOUT: Duration = Duration::from_secs(5);

/// A rate limit for lookups on S3. Each lookup adds debt, which the passing time repays. That
/// allows a burst of about ten, then one a second, and slow ones for a fifth of the time.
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
    /// The ETag of its record in the last listing.
    etag: String,
    /// Whether `record` was read after that listing.
    is_fresh: bool,
    /// It is `None` if the key has been revoked.
    record: Option<Stream>,
    /// Limits the connections that have the key.
    budget: Budget,
    wrong_key_notified_at: Option<Instant>,
}

pub struct Access {
    streams: Streams,
    quota: Quota,
    cache: BTreeMap<StreamPath, CachedStream>,
    /// All connections without a valid key share this budget, because a load balancer can hide
    /// their IP addresses.
    unauthenticated: Budget,
}

impl Access {
    pub fn new(quota: Quota) -> Self {
        let streams = quota.streams.clone();
        Self { streams, quota, cache: BTreeMap::new(), unauthenticated: Budget::default() }
    }

    /// Returns whether the key is valid, and its owner within the limits. If not, a notice says
    /// why.
    ///
    /// # Errors
    /// S3 is unavailable, or a damaged record leaves the limits unknown.
    pub async fn authorize(
        &mut self,
        stream: &StreamPath,
        key_sha256: &str,
        now: Instant,
    ) -> Result<bool, StoreError> {
        if !self.find_key(stream, key_sha256, now).await? {
            self.notify_wrong_key(stream, now).await;
            return Ok(false);
        }
        if self.entry(stream).budget.is_spent(now) {
            return Ok(false);
        }

        let started = Instant::now();
        let verdict = Box::pin(self.check_records(stream, key_sha256, now)).await;
        self.entry(stream).budget.charge(now, started.elapsed());
        verdict
    }

    /// Returns a stream's record for a publisher that has proved nothing yet. It is outdated if
    /// the budget of such publishers is spent.
    ///
    /// # Errors
    /// S3 is unavailable.
    pub async fn look_up(
        &mut self,
        stream: &StreamPath,
        now: Instant,
    ) -> Result<Option<Stream>, StoreError> {
        if !self.unauthenticated.is_spent(now) {
            let started = Instant::now();
            self.refresh_cache().await?;
            self.unauthenticated.charge(now, started.elapsed());
        }
        Ok(self.read_cached(stream).await?.cloned())
    }

    /// Looks in the cache. The key may be new, so a miss updates the cache if the budget allows.
    async fn find_key(
        &mut self,
        stream: &StreamPath,
        key_sha256: &str,
        now: Instant,
    ) -> Result<bool, StoreError> {
        if self.has_key(stream, key_sha256).await? {
            return Ok(true);
        }
        if self.unauthenticated.is_spent(now) {
            return Ok(false);
        }

        let started = Instant::now();
        self.refresh_cache().await?;
        let is_found = self.has_key(stream, key_sha256).await?;
        if !is_found {
            self.unauthenticated.charge(now, started.elapsed());
        }
        Ok(is_found)
    }

    async fn has_key(&mut self, stream: &StreamPath, key_sha256: &str) -> Result<bool, StoreError> {
        let record = self.read_cached(stream).await?;
        Ok(record.is_some_and(|record| record.key_sha256 == key_sha256))
    }

    /// Reads each version of a listed stream only once.
    async fn read_cached(&mut self, stream: &StreamPath) -> Result<Option<&Stream>, StoreError> {
        let Some(cached) = self.cache.get_mut(stream) else { return Ok(None) };
        if !cached.is_fresh {
            cached.record = self.streams.read(stream).await?;
            cached.is_fresh = true;
        }
        Ok(cached.record.as_ref())
    }

    async fn refresh_cache(&mut self) -> Result<(), StoreError> {
        let etags = self.streams.web.list_stream_etags(None).await?;
        self.cache.retain(|stream, _| etags.contains_key(stream));
        for (stream, etag) in etags {
            let cached = self.entry(&stream);
            if cached.etag != etag {
                cached.is_fresh = false;
                cached.etag = etag;
            }
        }
        Ok(())
    }

    /// The cache alone admits nobody, because the key may have been revoked since.
    async fn check_records(
        &mut self,
        stream: &StreamPath,
        key_sha256: &str,
        now: Instant,
    ) -> Result<bool, StoreError> {
        self.entry(stream).is_fresh = false;
        if !self.has_key(stream, key_sha256).await? {
            self.notify_wrong_key(stream, now).await;
            return Ok(false);
        }

        // A count that takes too long must not keep out a camera.
        let count = Box::pin(self.quota.has_too_many_jobs(stream));
        if !timeout(QUOTA_TIMEOUT, count).await.unwrap_or(Ok(false))? {
            return Ok(true);
        }
        self.streams.notify(stream, &Notice::TooManyJobs).await;
        Ok(false)
    }

    /// Tells the owner of a wrong key or passphrase, at most once a minute.
    pub async fn notify_wrong_key(&mut self, stream: &StreamPath, now: Instant) {
        let Some(cached) = self.cache.get_mut(stream) else { return };
        let is_due =
            cached.wrong_key_notified_at.is_none_or(|at| now >= at + WRONG_KEY_NOTICE_INTERVAL);
        // A revoked key needs no notice, because the web app and vpctl already show it as revoked.
        if is_due && cached.record.is_some() {
            cached.wrong_key_notified_at = Some(now);
            self.streams.notify(stream, &Notice::WrongKey).await;
        }
    }

    fn entry(&mut self, stream: &StreamPath) -> &mut CachedStream {
        self.cache.entry(stream.clone()).or_default()
    }
}

#[cfg(test)]
pub mod tests {
    use std::net::{Ipv4Addr, SocketAddr};

    use serde_json::{Value, json};
    use tempfile::TempDir;
    use vp_aws::{Endpoints, Session, s3::ObjectStore};
    use vp_jobs::input::{Broadcast, Upload};
    use vp_jobs::records::Submitted;
    use vp_jobs::{JobId, keys};
    use vp_store::Store;
    use vp_store::web::{keys as web_keys, quota, quota::Level};
    use vp_testkit::{program::Program, s3};

    use super::*;

    pub const BUCKET: &str = "everything";
    pub const PASSPHRASE: &str = "the-passphrase";
    pub const ID: &str = "0123456789ab";

    /// An S3 server, on which the user `ada` has one stream with the key hash `right`.
    pub struct Fixture {
        pub ip: Ipv4Addr,
        server: Option<Program>,
        pub directory: TempDir,
        pub store: ObjectStore,
        access: Access,
        stream: StreamPath,
        now: Instant,
    }

    impl Fixture {
        pub async fn start() -> Self {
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

            let buckets = Store {
                objects: store.clone(),
                uploads: BUCKET.to_owned(),
                results: BUCKET.to_owned(),
                cluster: None,
            };
            let quota = Quota::new(buckets, Streams::new(store.clone(), BUCKET.to_owned()));
            let fixture = Self {
                server: Some(server),
                ip,
                directory,
                store,
                access: Access::new(quota),
                stream: StreamPath::parse(&format!("ada/{ID}")).unwrap(),
                now: Instant::now(),
            };
            fixture.set_key("right", json!({"epoch": 0})).await;
            fixture
        }

        pub fn quota(&self) -> Quota {
            self.access.quota.clone()
        }

        pub async fn put(&self, key: &str, record: Value) {
            let body = record.to_string().into();
            self.store.put(BUCKET, key, body, "application/json").await.unwrap();
        }

        pub async fn set_key(&self, key_sha256: &str, grant: Value) {
            let stream = json!({
                "name": "talk", "created_unix_ms": 1,
                "key_sha256": key_sha256, "srt_passphrase": PASSPHRASE, "grant": grant,
            });
            self.put(&web_keys::stream("ada", ID), stream).await;
        }

        async fn open_job(&self, key: &str, size: u64) -> JobId {
            let upload =
                Upload { bucket: BUCKET.into(), key: key.into(), etag: "etag".into(), size };
            self.register(Submitted::from_upload(upload, "recipe", None)).await
        }

        async fn register(&self, submitted: Submitted) -> JobId {
            self.put(&keys::submitted(&submitted.job), json!(submitted)).await;
            for marker in submitted.markers() {
                self.put(&marker, Value::Null).await;
            }
            submitted.job
        }

        async fn connect(&mut self, key_sha256: &str) -> bool {
            Box::pin(self.access.authorize(&self.stream, key_sha256, self.now)).await.unwrap()
        }

        /// Connects when all budgets are repaid.
        async fn connect_later(&mut self, key_sha256: &str) -> bool {
            self.now += Duration::from_secs(3600);
            self.connect(key_sha256).await
        }

        async fn read_level(&self) -> Level {
            let Quota { store, streams, .. } = &self.access.quota;
            let limits = streams.read_limits().await.unwrap();
            quota::JobBytes::default()
                .read_level(store, &streams.web, "ada", &limits)
                .await
                .unwrap()
        }
    }

    #[tokio::test]
    #[ignore = "needs the S3 server: run make test"]
    async fn a_key_ends_with_the_password_the_token_or_the_user() {
        let mut fixture = Fixture::start().await;
        assert!(fixture.connect_later("right").await);
        fixture.put(&web_keys::user("ada"), json!({"epoch": 1})).await;
        assert!(!fixture.connect_later("right").await);

        let token = web_keys::api_token("ada", "script");
        fixture.put(&token, json!({})).await;
        fixture.set_key("second", json!({"epoch": 1, "token": "script"})).await;
        assert!(fixture.connect_later("second").await);
        fixture.store.delete(BUCKET, &token).await.unwrap();
        assert!(!fixture.connect_later("second").await);

        fixture.set_key("third", json!({"epoch": 1})).await;
        assert!(fixture.connect_later("third").await);
        fixture.put(&web_keys::user("ada"), json!({"epoch": 1, "removed": {}})).await;
        assert!(!fixture.connect_later("third").await);
    }

    #[tokio::test]
    #[ignore = "needs the S3 server: run make test"]
    async fn a_damaged_record_refuses_only_the_publishers_that_depend_on_it() {
        let mut fixture = Fixture::start().await;
        let job = fixture.open_job("ada/1/empty.mp4", 0).await;
        for (key, is_admitted) in [
            (web_keys::reservations("ada"), true),
            (keys::submitted(&job), true),
            (web_keys::stream("ada", "ba9876543210"), true),
            (web_keys::user("ada"), false),
            (web_keys::stream("ada", ID), false),
        ] {
            fixture.set_key(&key, json!({"epoch": 0})).await;
            fixture.put(&key, json!("damaged")).await;
            assert_eq!(fixture.connect_later(&key).await, is_admitted, "{key}");
            fixture.store.delete(BUCKET, &key).await.unwrap();
        }
    }

    #[tokio::test]
    #[ignore = "needs the S3 server: run make test"]
    async fn damaged_settings_do_not_bring_back_the_default_limits() {
        let fixture = Fixture::start().await;
        let streams = &fixture.access.streams;
        fixture.put(web_keys::SETTINGS, json!("damaged")).await;
        assert!(streams.read_limits().await.unwrap_err().to_string().contains(web_keys::SETTINGS));
        assert_eq!(streams.read_running_limits().await.unwrap().quota_gb, 100);

        for settings in [json!({"limits": {"quota_gb": 1}}), json!("damaged")] {
            fixture.put(web_keys::SETTINGS, settings).await;
            assert_eq!(streams.read_limits().await.unwrap().quota_gb, 1);
        }
    }

    #[tokio::test]
    #[ignore = "needs the S3 server: run make test"]
    async fn a_flood_of_connections_is_refused_without_s3() {
        let mut fixture = Fixture::start().await;
        for _ in 0..10 {
            assert!(!fixture.connect("wrong").await);
        }
        assert!(fixture.connect("right").await);

        let notice = web_keys::notice("ada", ID);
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
        fixture.stream = StreamPath::parse(&format!("eve/{ID}")).unwrap();
        assert!(!fixture.connect("wrong").await);
    }

    #[tokio::test]
    #[ignore = "needs the S3 server: run make test"]
    async fn the_limits_count_originals_results_uploads_and_archives() {
        let mut fixture = Fixture::start().await;
        fixture.open_job("eve/1/other.mp4", 5000).await;
        fixture.open_job("ada/1/open.mp4", 1000).await;
        let done = fixture.open_job("ada/2/done.mp4", 200).await;
        fixture.store.delete(BUCKET, &keys::open(&done)).await.unwrap();
        fixture.put(&keys::output_size("ada", 1, &done, 100), Value::Null).await;

        fixture.put(&web_keys::archive_usage("ada"), json!({"bytes": 4})).await;

        fixture.put("ada/1/open.mp4", Value::Null).await;
        let reservations = json!([
            {"key": "ada/1/open.mp4", "bytes": 1000, "expires_unix_ms": u64::MAX},
            {"key": "ada/3/unfinished.mp4", "bytes": 30, "expires_unix_ms": u64::MAX},
            {"key": "ada/4/expired.mp4", "bytes": 5000, "expires_unix_ms": 1},
        ]);
        fixture.put(&web_keys::reservations("ada"), json!({"reservations": reservations})).await;

        for (user, limits, expected) in [
            (json!({}), json!({"quota_gb": 0}), Level::Fine),
            (json!({"quota_bytes": 2000}), json!({}), Level::Fine),
            (json!({"quota_bytes": 1335}), json!({}), Level::Low),
            (json!({"quota_bytes": 1334}), json!({"open_jobs": 3}), Level::Full),
        ] {
            fixture.put(&web_keys::user("ada"), user.clone()).await;
            fixture.put(web_keys::SETTINGS, json!({"limits": limits})).await;
            assert_eq!(fixture.read_level().await, expected, "{user} {limits}");
        }

        assert!(fixture.connect("right").await, "a full quota stops only the recording");
        let watch = fixture.access.quota.watch("ada".to_owned());
        while watch.level() != Level::Full {
            tokio::task::yield_now().await;
        }

        fixture.put(web_keys::SETTINGS, json!({"limits": {"open_jobs": 2}})).await;
        assert!(!fixture.connect("right").await);
        let broadcast = Broadcast {
            owner: "ada".into(),
            stream: ID.into(),
            title: "talk".into(),
            started_unix_ms: 1,
            export: None,
        };
        fixture.register(Submitted::from_broadcast(broadcast)).await;
        assert!(fixture.connect("right").await, "a publisher returns to its broadcast");
    }
}
