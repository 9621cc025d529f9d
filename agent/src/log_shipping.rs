//! Sends this node's logs to the archive. Any coordinator accepts them, even without a quorum.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tonic::transport::Endpoint;
use vp_common::with_causes;
use vp_log_shipper::{Batch, Shipper, Sources};
use vp_pki::DialOptions;
use vp_proto::v1::LogBatch;
use vp_proto::v1::log_archive_client::LogArchiveClient;

use crate::call_error::CallError;
use crate::certificate::Certificates;
use crate::settings::Settings;
use crate::shared::Report;

const DIAL_TIMEOUT: Duration = Duration::from_secs(1);
const STORE_TIMEOUT: Duration = Duration::from_secs(5);

pub fn start(settings: Arc<Settings>, certificates: Arc<Certificates>) -> std::io::Result<Shipper> {
    let sources =
        Sources { root: settings.layout.root.clone(), is_machine: settings.has_role_units };
    let client = Arc::new(Client { settings, certificates, failures: AtomicUsize::new(0) });
    Shipper::start(sources, move |batch| client.clone().store(batch))
}

struct Client {
    settings: Arc<Settings>,
    certificates: Arc<Certificates>,
    /// This selects the coordinator, so that the client stays with one that works.
    failures: AtomicUsize,
}

impl Client {
    async fn store(self: Arc<Self>, batch: Batch) -> Result<(), String> {
        let coordinators = &self.settings.coordinators;
        let mut errors = Vec::new();
        for _ in coordinators {
            let coordinator = coordinators[self.failures.load(Relaxed) % coordinators.len()];
            match timeout(STORE_TIMEOUT, self.send(coordinator, batch.clone())).await {
                Ok(Ok(())) => return Ok(()),
                Ok(Err(error)) => errors.push(with_causes(&error)),
                Err(_) => errors.push(format!("{coordinator} did not answer in time")),
            }
            self.failures.fetch_add(1, Relaxed);
        }
        Err(errors.join("; "))
    }

    /// It opens a connection of its own, so that a batch never delays a heartbeat.
    async fn send(&self, to: SocketAddr, batch: Batch) -> Result<(), CallError> {
        let tls = self.certificates.ready().await;
        let from = Some(self.settings.node.address);
        let options = DialOptions { to, from, tls, within: DIAL_TIMEOUT };
        let channel = vp_pki::dial(Endpoint::from_static("http://coordinator"), &options).await?;

        let request =
            LogBatch { unix_ms: batch.unix_ms, gzip: batch.gzip, is_audit: batch.is_audit };
        LogArchiveClient::new(channel).store(request).await?;
        Ok(())
    }
}

/// Flushes the logs before the node reports the release of its last slot, because the leader may
/// then terminate the instance at once. To the leader, this looks like a slightly slower stop.
pub struct FinalFlush {
    shipper: Shipper,
    /// This wakes the control loop when the flush has ended.
    wake: Arc<Notify>,
    task: Option<JoinHandle<()>>,
}

impl FinalFlush {
    pub fn new(shipper: Shipper, wake: Arc<Notify>) -> Self {
        Self { shipper, wake, task: None }
    }

    /// Starts the flush if `report` calls for one, and returns whether the report must wait for it.
    pub fn delays(&mut self, report: &Report) -> bool {
        if !report.pairs.is_empty() || report.released.is_empty() {
            self.task = None;
            return false;
        }

        let task = self.task.get_or_insert_with(|| {
            let shipper = self.shipper.clone();
            let wake = self.wake.clone();
            tokio::spawn(async move {
                shipper.flush().await;
                wake.notify_one();
            })
        });
        !task.is_finished()
    }
}
