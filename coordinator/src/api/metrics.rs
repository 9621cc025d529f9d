//! The coordinator's metrics (docs/operating/metrics.md). Except for the counters, the values are
//! read at each scrape. Only the leader knows the state of nodes and slots, so the others do not
//! report it.

use std::sync::Arc;

use prometheus_client::{
    metrics::{
        counter::Counter,
        family::Family,
        gauge::{ConstGauge, Gauge},
    },
    registry::Registry,
};
use serde::Serialize;
use serde_json::{Value, json};
use tokio::sync::watch;
use vp_cluster::{
    Lifecycle, Observations, ObservedKafka, Zone, groups, health,
    job_counts::{self, JobCounts},
};
use vp_common::ports::METRICS_PORT;
use vp_proto::metrics::Exporter;

use crate::leader::{Leader, control::ClusterReport, counters::Counters};

pub struct Metrics {
    pub leader: Arc<Leader>,
    pub report: watch::Receiver<ClusterReport>,
}

/// A gauge for each value of `N` labels.
type Gauges<const N: usize> = Family<[(&'static str, String); N], Gauge>;

impl Exporter for Metrics {
    /// The list comes from the replicated state, so followers have it too, even without a quorum.
    fn list_targets(&self) -> Option<Value> {
        let state = self.leader.state();
        let describe = |instance: String, address: &str, zone: &Zone, group: &str| {
            json!({
                "targets": [format!("{address}:{METRICS_PORT}")],
                "labels": {
                    "cluster": self.leader.settings.user_data.cluster,
                    "instance": instance,
                    // Some metrics already have a label `group`.
                    "node_group": group,
                    "zone": zone,
                },
            })
        };

        let coordinators = state.coordinators.slots.iter().map(|(number, slot)| {
            describe(format!("coordinator-{number}"), &slot.address, &slot.zone, "coordinators")
        });
        // The address of a terminated node may already belong to another one.
        let nodes = state.nodes.iter().filter(|(_, node)| node.lifecycle != Lifecycle::Fenced);
        let agents = nodes.map(|(id, node)| {
            describe(id.to_string(), &node.address, &node.zone, &node.group.to_string())
        });
        Some(coordinators.chain(agents).collect())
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
}

impl Metrics {
    pub async fn run(self) {
        let address = (self.leader.settings.me.address, METRICS_PORT).into();
        vp_proto::metrics::serve(address, self).await;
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
        // This series also exists while it is 0, so that no alarms differ from no data.
        alarms.get_or_create(&[("kind", "brake_on".to_owned())]).inc_by(0);
        registry.register(
            "vp_connected_agents",
            "Agents with an open session",
            ConstGauge::new(self.leader.sessions.connected() as i64),
        );
        collect_groups(registry, &groups::report(&state, &obs));
        collect_volumes(registry, &obs);
        if let Some(counts) = job_counts::read(&state, &obs) {
            collect_jobs(registry, counts);
        }
        if let Some(kafka) = &obs.kafka {
            collect_kafka(registry, kafka);
        }
        registry.register("vp_nodes", "Nodes, by lifecycle", nodes);
        registry.register("vp_slots", "Wanted slots, by role and health", slots);
        registry.register("vp_gates", "Gates that block an action, by reason", gates);
        registry.register("vp_alarms", "Active alarms, by kind", alarms);
    }
}

fn collect_jobs(registry: &mut Registry, counts: JobCounts) {
    let by_state = |totals: &[(&'static str, u64)]| {
        let counters = Family::<[(&str, &str); 1], Counter>::default();
        for (state, total) in totals {
            counters.get_or_create(&[("state", *state)]).inc_by(*total);
        }
        counters
    };
    let JobCounts { open, stalled, done, failed, cancelled, attempts_done, attempts_failed } =
        counts;
    let jobs = by_state(&[("done", done), ("failed", failed), ("cancelled", cancelled)]);
    let attempts = by_state(&[("done", attempts_done), ("failed", attempts_failed)]);

    registry.register("vp_open_jobs", "Jobs that have not ended", ConstGauge::new(open));
    registry.register("vp_stalled_jobs", "Jobs that are an alarm", ConstGauge::new(stalled));
    registry.register("vp_jobs", "Jobs that the driver has ended, by state", jobs);
    registry.register("vp_task_attempts", "Attempts of tasks, by state", attempts);
}

fn collect_volumes(registry: &mut Registry, obs: &Observations) {
    let free = Gauges::<2>::default();
    let size = Gauges::<2>::default();
    for (slot, report) in &obs.slots {
        let Some(space) = report.volume else { continue };
        let labels = [("role", slot.role.to_string()), ("slot", slot.to_string())];
        free.get_or_create(&labels).set(i64::try_from(space.free_bytes).unwrap_or(i64::MAX));
        size.get_or_create(&labels).set(i64::try_from(space.total_bytes).unwrap_or(i64::MAX));
    }
    registry.register("vp_volume_free_bytes", "Free space on a slot's volume", free);
    registry.register("vp_volume_size_bytes", "Size of the file system on a slot's volume", size);
}

fn collect_kafka(registry: &mut Registry, kafka: &ObservedKafka) {
    registry.register(
        "vp_kafka_under_replicated_partitions",
        "Partitions with a replica that is not in sync",
        ConstGauge::new(kafka.under_replicated),
    );
    registry.register(
        "vp_kafka_offline_partitions",
        "Partitions without a leader",
        ConstGauge::new(kafka.offline),
    );

    let replicas = Gauges::<2>::default();
    for partition in kafka.partitions.values() {
        for broker in &partition.replicas {
            let is_in_sync = partition.in_sync.contains(broker);
            for (state, applies) in [("in_sync", is_in_sync), ("lagging", !is_in_sync)] {
                let labels = [("broker", broker.to_string()), ("state", state.to_owned())];
                replicas.get_or_create(&labels).inc_by(applies.into());
            }
        }
    }
    registry.register("vp_kafka_replicas", "Replicas, by broker and state", replicas);
}

/// An unknown demand has no sample, because 0 would mean that nothing waits.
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

/// Returns the code of a gate or an alarm, as `vpctl` shows it in JSON.
fn code(reason: &impl Serialize, tag: &str) -> String {
    let json = serde_json::to_value(reason).unwrap_or_default();
    json[tag].as_str().unwrap_or_default().to_owned()
}

#[cfg(test)]
mod tests {
    use vp_cluster::ObservedPartition;

    use super::*;

    #[test]
    fn a_lagging_replica_counts_for_its_own_broker() {
        let mut kafka = ObservedKafka::default();
        for (number, in_sync) in [(0, vec![1, 2]), (1, vec![1])] {
            let partition = ObservedPartition { replicas: vec![1, 2], in_sync };
            kafka.partitions.insert(("videos".to_owned(), number), partition);
        }

        let mut registry = Registry::default();
        collect_kafka(&mut registry, &kafka);
        let mut text = String::new();
        prometheus_client::encoding::text::encode(&mut text, &registry).unwrap();

        for sample in [
            r#"vp_kafka_replicas{broker="1",state="in_sync"} 2"#,
            r#"vp_kafka_replicas{broker="1",state="lagging"} 0"#,
            r#"vp_kafka_replicas{broker="2",state="lagging"} 1"#,
        ] {
            assert!(text.contains(sample), "{text}");
        }
    }
}
