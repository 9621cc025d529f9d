//! The cluster's status on S3, for readers without a certificate: the web app and `publish`.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use serde_json::json;
use tokio::sync::watch;
use tracing::warn;
use vp_aws::s3::ObjectStore;
use vp_cluster::{
    Alarm, ClusterState, Event, ExternalText, Group, NodeId, Observations,
    alarms::S3Probes,
    groups::{self, GroupReport},
    health::{self, Coordinators},
    status::{
        AlarmStatus, ClusterStatus, CoordinatorStatus, NodeStatus, SlotStatus, StatusEvent,
        WorkersStatus, summarize,
    },
};

use crate::leader::{Leader, control::ClusterReport};

/// A change is written within this time.
const INTERVAL: Duration = Duration::from_secs(1);
/// Without changes the status is written this often, so that readers see that a coordinator leads.
const REFRESH_INTERVAL: Duration = Duration::from_secs(10);
/// How many of the newest events the status contains.
const EVENTS: usize = 200;
/// The name of the driver's role. Only a driver that runs can say why a job waits.
const DRIVER: &str = "driver";
const NO_DRIVER: &str = "The service that transcodes videos is not running.";

pub struct StatusRecord {
    pub leader: Arc<Leader>,
    pub report: watch::Receiver<ClusterReport>,
    pub store: ObjectStore,
    pub bucket: String,
}

/// What was written last in this term.
struct Written {
    status: ClusterStatus,
    at: Instant,
}

impl StatusRecord {
    /// Runs for ever, but writes only while this coordinator leads.
    pub async fn run(self) {
        let mut led_since_unix_ms = None;
        let mut written: Option<Written> = None;
        loop {
            tokio::time::sleep(INTERVAL).await;
            if !self.leader.leads() {
                led_since_unix_ms = None;
                written = None;
                continue;
            }
            let at = Instant::now();
            let since = *led_since_unix_ms.get_or_insert_with(|| (self.leader.unix_ms)());
            let status = self.status(since);
            let is_old = |last: &Written| last.at.elapsed() >= REFRESH_INTERVAL;
            if written.as_ref().is_some_and(|last| last.status == status && !is_old(last)) {
                continue;
            }
            let outcome = self.write(&status).await;
            let failures = &mut self.leader.external.lock().alarms.s3_writes;
            match outcome {
                Ok(()) => {
                    *failures = S3Probes::default();
                    written = Some(Written { status, at });
                }
                Err(error) => {
                    warn!(error, "status not written to S3 yet");
                    failures.record(Some(ExternalText::new(error)));
                }
            }
        }
    }

    async fn write(&self, status: &ClusterStatus) -> Result<(), String> {
        let state = self.leader.state();
        let first = state.events.len().saturating_sub(EVENTS);

        let record = ClusterStatus {
            written_unix_ms: (self.leader.unix_ms)(),
            alarms: self.report.borrow().alarms.iter().map(describe_alarm).collect(),
            events: state.events.range(first..).map(|event| describe_event(event)).collect(),
            ..status.clone()
        };
        let body = serde_json::to_vec(&record).map_err(|error| error.to_string())?.into();
        let put =
            self.store.put(&self.bucket, vp_common::keys::STATUS, body, "application/json").await;
        put.map(drop).map_err(|error| error.to_string())
    }

    fn status(&self, led_since_unix_ms: u64) -> ClusterStatus {
        let state = self.leader.state();
        let obs = self.leader.observations();
        let reachable = obs.coordinators.iter().filter(|coordinator| coordinator.answers).count();
        let counted = Coordinators { wanted: obs.coordinators.len(), reachable };
        let (health, reasons) = self.report.borrow().evaluate_health(&state, &obs, counted);
        let driver = health::service(&state, &obs, &DRIVER.into());
        let lacks_driver = driver.is_none_or(|driver| driver.healthy == 0);

        ClusterStatus {
            health,
            reasons,
            jobs_blocked: lacks_driver.then(|| NO_DRIVER.to_owned()),
            tolerates: health::tolerates(&state, &obs, counted),
            leader: self.leader.settings.me.id,
            leader_since_unix_ms: led_since_unix_ms,
            coordinators: self.describe_coordinators(&state, &obs),
            workers: describe_workers(&state, &obs),
            nodes: describe_nodes(&state, &obs),
            kubernetes_parts: vp_common::kubernetes::PARTS.map(str::to_owned).to_vec(),
            // `write` adds the older events, which are too many to compare every second.
            events: state.events.back().map(|event| describe_event(event)).into_iter().collect(),
            // It also adds these two, whose constant changes are no reason for another write.
            alarms: Vec::new(),
            written_unix_ms: 0,
        }
    }

    fn describe_coordinators(
        &self,
        state: &ClusterState,
        obs: &Observations,
    ) -> Vec<CoordinatorStatus> {
        let settings = &self.leader.settings;
        let mut coordinators = Vec::new();
        for ((&number, slot), observed) in state.coordinators.slots.iter().zip(&obs.coordinators) {
            let instance = if number == settings.me.id {
                Some(settings.instance_id.clone())
            } else {
                let member = state.coordinators.of_slot(number);
                member.and_then(|(_, member)| member.instance.as_ref()).map(NodeId::to_string)
            };
            let zone = slot.zone.to_string();
            let answers = observed.answers;
            coordinators.push(CoordinatorStatus { number, instance, zone, answers });
        }
        coordinators
    }
}

fn describe_nodes(state: &ClusterState, obs: &Observations) -> Vec<NodeStatus> {
    let mut slots: BTreeMap<&NodeId, Vec<SlotStatus>> = BTreeMap::new();
    for (id, slot) in &state.slots {
        let Some(holder) = &slot.holder else { continue };
        let healthy = health::is_healthy(state, obs, id, slot);
        slots.entry(holder).or_default().push(SlotStatus { name: id.to_string(), healthy });
    }
    for pod in obs.workloads.values().flat_map(|workload| &workload.pods) {
        let Some(node) = &pod.node else { continue };
        let healthy = health::is_pod_healthy(state, obs, pod);
        slots.entry(node).or_default().push(SlotStatus { name: pod.app.clone(), healthy });
    }

    let nodes = state.nodes.iter().map(|(id, node)| NodeStatus {
        instance: id.to_string(),
        address: node.address.clone(),
        zone: node.zone.to_string(),
        lifecycle: node.lifecycle,
        is_leaving: node.leaving.is_some(),
        slots: slots.remove(id).unwrap_or_default(),
    });
    nodes.collect()
}

fn describe_workers(state: &ClusterState, obs: &Observations) -> Option<WorkersStatus> {
    let reports = groups::report(state, obs);
    let report = reports.into_iter().find(|report| report.group == Group::Workers)?;
    let GroupReport { instance_type, ready, booting, unhealthy, leaving, min, max, .. } = report;
    Some(WorkersStatus { instance_type, ready, booting, unhealthy, leaving, min, max })
}

fn describe_alarm(Alarm { subject, kind }: &Alarm) -> AlarmStatus {
    AlarmStatus { code: kind.code().to_owned(), subject: subject.clone(), text: kind.to_string() }
}

fn describe_event(event: &Event) -> StatusEvent {
    StatusEvent {
        revision: event.revision.0,
        unix_ms: event.unix_ms,
        subject: event.subject.clone(),
        code: json!(event.kind)["kind"].as_str().unwrap_or_default().to_owned(),
        summary: summarize(&event.kind),
        kind: Some(event.kind.clone()),
    }
}
