//! The coordinator's metrics (docs/operating/metrics.md). Except for the counters, the values are
//! read at each scrape. Only the leader knows the state of nodes and slots, so the others do not
//! report it.

use std::sync::Arc;

use prometheus_client::{
    metrics::{
        family::Family,
        gauge::{ConstGauge, Gauge},
    },
    registry::Registry,
};
use serde::Serialize;
use tokio::sync::watch;
use vp_cluster::{Lifecycle, groups, health};
use vp_config::ports::METRICS_PORT;

use crate::leader::{Leader, control::ClusterReport, counters::Counters};

pub struct Metrics {
    pub leader: Arc<Leader>,
    pub report: watch::Receiver<ClusterReport>,
}

/// A gauge for each value of `N` labels.
type Gauges<const N: usize> = Family<[(&'static str, String); N], Gauge>;

impl Metrics {
    pub async fn run(self) {
        vp_proto::metrics::serve((self.leader.settings.me.address, METRICS_PORT).into(), || {
            self.collect()
        })
        .await;
    }

    fn collect(&self) -> Registry {
        let mut registry = Registry::default();
        let raft = self.leader.raft.status();
        for (name, help, value) in [
            ("vp_raft_is_leader", "1 if this coordinator leads, otherwise 0", raft.leads().into()),
            ("vp_raft_term", "Current Raft term", raft.term),
            ("vp_raft_applied_index", "Raft index of the last applied entry", raft.applied),
        ] {
            registry.register(name, help, ConstGauge::new(value as i64));
        }
        let Counters { evictions, ec2_errors, proposals } = &self.leader.counters;
        registry.register(
            "vp_raft_proposal_duration_seconds",
            "Time from a proposal until it is applied",
            proposals.clone(),
        );
        registry.register(
            "vp_evictions",
            "Nodes that this coordinator declared lost",
            evictions.clone(),
        );
        registry.register(
            "vp_ec2_errors",
            "Failed calls to EC2 and Auto Scaling",
            ec2_errors.clone(),
        );
        if raft.leads() {
            self.collect_cluster(&mut registry);
        }
        registry
    }

    fn collect_cluster(&self, registry: &mut Registry) {
        let state = self.leader.state();
        let obs = self.leader.observations();
        let nodes = Gauges::<1>::default();
        let slots = Gauges::<2>::default();
        for lifecycle in [Lifecycle::Ready, Lifecycle::Draining, Lifecycle::Lost, Lifecycle::Fenced]
        {
            let count = state.nodes.values().filter(|node| node.lifecycle == lifecycle).count();
            nodes.get_or_create(&[("lifecycle", lifecycle.to_string())]).set(count as i64);
        }
        for service in
            state.spec.roles.keys().filter_map(|role| health::service(&state, &obs, role))
        {
            let unhealthy = service.wanted.saturating_sub(service.healthy);
            for (health, count) in [("healthy", service.healthy), ("unhealthy", unhealthy)] {
                let labels = [("role", service.role.to_string()), ("health", health.to_owned())];
                slots.get_or_create(&labels).set(count as i64);
            }
        }
        let gates = Gauges::<1>::default();
        let alarms = Gauges::<1>::default();
        let report = self.report.borrow().clone();
        for gate in report.gates.iter().chain(&self.leader.external.lock().coordinator_gates) {
            gates.get_or_create(&[("reason", code(&gate.reason, "reason"))]).inc();
        }
        for alarm in &report.alarms {
            alarms.get_or_create(&[("kind", code(&alarm.kind, "alarm"))]).inc();
        }
        if report.brake.reason().is_some() {
            alarms.get_or_create(&[("kind", "brake_on".to_owned())]).set(1);
        }
        registry.register(
            "vp_connected_agents",
            "Agents with an open session",
            ConstGauge::new(self.leader.sessions.connected() as i64),
        );
        collect_groups(registry, &groups::report(&state, &obs));
        registry.register("vp_nodes", "Nodes, by lifecycle", nodes);
        registry.register("vp_slots", "Wanted slots, by role and health", slots);
        registry.register("vp_gates", "Gates that block an action, by reason", gates);
        registry.register("vp_alarms", "Active alarms, by kind", alarms);
    }
}

/// While the demand is unknown, its gauges have no sample: 0 would mean that nothing waits.
fn collect_groups(registry: &mut Registry, reports: &[groups::GroupReport]) {
    let [size, wanted, work, tasks] = std::array::from_fn(|_| Gauges::<1>::default());
    let nodes = Gauges::<2>::default();
    for report in reports {
        let group = [("group", report.group.to_string())];
        size.get_or_create(&group).set(report.size.into());
        for (state, count) in [
            ("ready", report.ready),
            ("booting", report.booting),
            ("unhealthy", report.unhealthy),
            ("leaving", report.leaving),
        ] {
            nodes.get_or_create(&[group[0].clone(), ("state", state.to_owned())]).set(count.into());
        }
        if let Some(demand) = &report.demand {
            wanted.get_or_create(&group).set(demand.wanted.into());
            work.get_or_create(&group).set(i64::try_from(demand.work_s).unwrap_or(i64::MAX));
            tasks.get_or_create(&group).set(demand.tasks.into());
        }
    }
    registry.register("vp_group_size", "Nodes that the leader has decided on", size);
    registry.register("vp_group_wanted_size", "Nodes that the waiting work needs", wanted);
    registry.register("vp_group_nodes", "Nodes, by group and state", nodes);
    registry.register("vp_waiting_work_seconds", "Estimated CPU time of unfinished tasks", work);
    registry.register("vp_waiting_tasks", "Unfinished tasks", tasks);
}

/// The code of a gate or an alarm, as `vpctl` shows it in JSON.
fn code(reason: &impl Serialize, tag: &str) -> String {
    let json = serde_json::to_value(reason).unwrap_or_default();
    json[tag].as_str().unwrap_or_default().to_owned()
}
