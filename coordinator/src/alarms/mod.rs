//! Raises alarms and delivers them (docs/operating/alarms.md). `vp_cluster::alarms` makes the
//! decisions. Delivery does not use S3, because it must work while S3 is the problem.

mod delivery;
mod messages;
mod probes;
mod webhook;

use std::sync::Arc;

use vp_aws::{Session, queues::Queues, s3::ObjectStore, secrets::Secrets, topics::Topics};
use vp_cluster::{
    Alarm, AlarmKind, CLUSTER, ClusterState, ExternalText, Observations,
    alarms::{self, AlarmTracker, S3Probes},
    coordinators::resize,
    reconcile::ReconcileResult,
};

use self::{delivery::Destination, webhook::Webhook};
use crate::leader::Leader;

/// The leader's memory about alarms, for one term.
#[derive(Default)]
pub struct AlarmMemory {
    pub tracker: AlarmTracker,
    /// Why the last attempt to save a snapshot has failed, if it has.
    pub snapshot_error: Option<ExternalText>,
    /// `vpctl alarms test` raises an alarm for one round, which the tracker then keeps firing.
    pub is_test_requested: bool,
    /// The writes of the status record that have failed in a row.
    pub s3_writes: S3Probes,
    s3_reads: S3Probes,
    stalled_queues: Vec<Alarm>,
}

/// Runs the probes and the deliveries for ever. They act only while this coordinator leads.
pub async fn run(leader: Arc<Leader>, session: Session) {
    let user_data = &leader.settings.user_data;
    let webhook = Webhook::new(Secrets::new(session.shared()), &user_data.cluster);

    let with_stack_resources = async {
        let Some(resources) = &user_data.alarms else { return };
        let topics = Topics::new(session.shared());
        tokio::join!(
            delivery::deliver(&leader, Destination::Topic(&topics, &resources.topic)),
            delivery::send_heartbeats(&leader, &topics, &resources.heartbeat_topic),
            probes::watch_queues(&leader, Queues::new(session.shared()), &resources.queues),
        );
    };
    tokio::join!(
        Box::pin(with_stack_resources),
        Box::pin(delivery::deliver(&leader, Destination::Webhook(&webhook))),
        Box::pin(webhook.keep_url_fresh(&leader)),
        Box::pin(probes::watch_s3(&leader, ObjectStore::new(&session))),
    );
}

/// Updates the tracker, and returns the alarms that operators see, causes before their effects.
pub fn update(
    leader: &Leader,
    state: &ClusterState,
    obs: &Observations,
    result: &ReconcileResult,
) -> Vec<Alarm> {
    let user_data = &leader.settings.user_data;
    // A new leader has not received every heartbeat yet.
    if obs.now_ms.saturating_sub(obs.leading_since_ms) < user_data.lease_ms {
        return Vec::new();
    }

    let unix_ms = (leader.unix_ms)();
    let expiries_s = leader.certificates.list_expiries_s(state.nodes.keys());
    let lifetime_s = user_data.trust.certificate_lifetime_s;
    let expiring =
        alarms::find_expiring_certificates(state, &expiries_s, lifetime_s, unix_ms / 1000);
    let ec2 = leader.external.ec2_alarm(obs.now_ms);

    let mut external = leader.external.lock();
    let gates = [result.gates.as_slice(), &external.coordinator_gates].concat();
    let memory = &mut external.alarms;
    let s3 = memory.s3_reads.find_alarm().or_else(|| memory.s3_writes.find_alarm());

    let mut conditions = Vec::new();
    conditions.extend(alarms::find_brake_alarm(&result.brake));
    conditions.extend(s3.map(|kind| Alarm::new("S3", kind)));
    conditions.extend(ec2.map(|kind| Alarm::new("EC2", kind)));
    conditions.extend(alarms::find_coordinator_alarms(state, obs));
    conditions.extend(expiring);
    conditions.extend(alarms::find_low_volumes(state, obs));
    conditions.extend(alarms::active_alarms(state, obs));
    conditions.extend(alarms::find_pod_alarms(state, obs));
    conditions.extend(resize::alarm(state));
    conditions.extend(alarms::find_blocked_resizes(state, &gates));
    conditions.extend(memory.stalled_queues.clone());

    if let Some(error) = memory.snapshot_error.clone() {
        conditions.push(Alarm::new(CLUSTER, AlarmKind::SnapshotOld { error }));
    }
    if std::mem::take(&mut memory.is_test_requested) {
        conditions.push(Alarm::new(CLUSTER, AlarmKind::Test));
    }
    memory.tracker.update(conditions, obs.now_ms, unix_ms)
}
