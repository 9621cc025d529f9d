//! The cluster's status on S3, for readers without a certificate: the web app and `publish`.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use serde_json::{Value, json};
use tokio::sync::watch;
use tracing::warn;
use vp_aws::s3::ObjectStore;
use vp_cluster::{
    Alarm, ExternalText, NodeId, Phase,
    alarms::S3Probes,
    groups,
    health::{self, Coordinators},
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
    status: Value,
    at: Instant,
}

impl StatusRecord {
    /// Runs for ever; writes only while this coordinator leads.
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

    async fn write(&self, status: &Value) -> Result<(), String> {
        let state = self.leader.state();
        let first = state.events.len().saturating_sub(EVENTS);

        let mut record = status.clone();
        record["events"] = state.events.range(first..).map(|event| json!(**event)).collect();
        // An alarm's text can change every second, which is no reason for another write.
        record["alarms"] = self.report.borrow().alarms.iter().map(describe_alarm).collect();
        record["written_unix_ms"] = (self.leader.unix_ms)().into();
        let body = record.to_string().into();
        let put =
            self.store.put(&self.bucket, vp_common::keys::STATUS, body, "application/json").await;
        put.map(drop).map_err(|error| error.to_string())
    }

    fn status(&self, led_since_unix_ms: u64) -> Value {
        let state = self.leader.state();
        let obs = self.leader.observations();
        let reachable = obs.coordinators.iter().filter(|coordinator| coordinator.answers).count();
        let counted = Coordinators { wanted: obs.coordinators.len(), reachable };
        let (health, reasons) = self.report.borrow().evaluate_health(&state, &obs, counted);
        let group = &state.coordinators;
        let coordinators = group.slots.iter().zip(&obs.coordinators).map(|((number, slot), seen)| {
            let is_own = *number == self.leader.settings.me.id;
            let member = group.of_slot(*number).map(|(_, member)| member);
            let known = member.and_then(|member| member.instance.as_ref()).map(|id| id.0.clone());
            let own = is_own.then(|| self.leader.settings.instance_id.clone());
            let instance = own.or(known);
            let zone = &slot.zone.0;
            json!({"number": number, "instance": instance, "zone": zone, "answers": seen.answers})
        });
        let mut held: BTreeMap<&NodeId, Vec<Value>> = BTreeMap::new();
        for (id, slot) in &state.slots {
            let Some(holder) = &slot.holder else { continue };
            let healthy = obs.phase(id, slot.generation) == Phase::Healthy;
            let slots = held.entry(holder).or_default();
            slots.push(json!({"name": id.to_string(), "healthy": healthy}));
        }
        for pod in obs.workloads.values().flat_map(|workload| &workload.pods) {
            let Some(node) = &pod.node else { continue };
            let healthy = health::is_pod_healthy(&state, pod);
            held.entry(node).or_default().push(json!({"name": pod.app, "healthy": healthy}));
        }
        let nodes = state.nodes.iter().map(|(id, node)| {
            json!({
                "instance": id.0,
                "address": node.address,
                "zone": node.zone.0,
                "lifecycle": node.lifecycle.to_string(),
                "group": node.group,
                "leaving": node.leaving,
                "slots": held.remove(id).unwrap_or_default(),
            })
        });
        let groups = groups::report(&state, &obs).into_iter().map(|report| {
            let numbers = json!({
                "instance_type": report.instance_type,
                "size": report.size,
                "ready": report.ready,
                "booting": report.booting,
                "unhealthy": report.unhealthy,
                "leaving": report.leaving,
                "min": report.min,
                "max": report.max,
            });
            (report.group.to_string(), numbers)
        });
        let driver = health::service(&state, &obs, &DRIVER.into());
        let jobs_blocked = driver.is_none_or(|driver| driver.healthy == 0).then_some(NO_DRIVER);
        json!({
            "health": health.name(),
            "reasons": reasons,
            "jobs_blocked": jobs_blocked,
            "tolerates": health::tolerates(&state, &obs, counted),
            "leader": {"number": self.leader.settings.me.id, "since_unix_ms": led_since_unix_ms},
            "coordinators": coordinators.collect::<Vec<_>>(),
            "groups": groups.collect::<BTreeMap<_, _>>(),
            "nodes": nodes.collect::<Vec<_>>(),
            "kubernetes_parts": vp_common::kubernetes::PARTS,
            // `write` adds the older events, which are too many to compare every second.
            "events": [state.events.back().map(|event| json!(**event))],
        })
    }
}

fn describe_alarm(Alarm { subject, kind }: &Alarm) -> Value {
    json!({"code": kind.code(), "subject": subject, "text": kind.to_string()})
}
