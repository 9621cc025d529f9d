//! The agent's metrics (docs/operating/metrics.md). Except for the counters, the values are read at
//! each scrape.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use prometheus_client::registry::Registry;
use vp_common::ports::METRICS_PORT;
use vp_proto::metrics::Exporter;
use vp_proto::v1::{NodeMeasures, SlotObservation};

use crate::clock::Instant;
use crate::process_tree::{self, Stat};
use crate::sample::page_bytes;
use crate::shared::Shared;
use crate::slot::Slot;

struct Metrics {
    shared: Arc<Shared>,
    started: Instant,
}

/// Serves the metrics on a thread of their own, because reading `/proc` can block.
pub fn start(own: IpAddr, shared: Arc<Shared>) -> std::io::Result<()> {
    let metrics = Metrics { shared, started: Instant::now() };
    let server = vp_proto::metrics::serve((own, METRICS_PORT).into(), metrics);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    std::thread::Builder::new().name("metrics".into()).spawn(move || runtime.block_on(server))?;
    Ok(())
}

impl Exporter for Metrics {
    fn collect(&self) -> Registry {
        let report = self.shared.report().clone();
        let mut registry = Registry::default();
        collect_agent(&mut registry, &self.shared, self.started);
        collect_node(&mut registry, &report.measures);
        collect_slots(&mut registry, &report.slots);
        registry
    }
}

fn collect_agent(registry: &mut Registry, shared: &Shared, started: Instant) {
    let acknowledged = shared.leases().last_acknowledged.unwrap_or(started);
    let (running, memory) = {
        let report = shared.report();
        (report.slots.iter().filter(|slot| slot.pid != 0).count(), report.measures.agent_rss_bytes)
    };
    registry.register(
        "vp_agent_heartbeat_age_seconds",
        "Time since the last acknowledged heartbeat was sent, or since the agent started",
        ConstGauge::new(Instant::now().since(acknowledged).as_secs_f64()),
    );
    registry.register(
        "vp_agent_running_slots",
        "Slots with a process",
        ConstGauge::new(running as i64),
    );
    registry.register(
        "vp_agent_resident_memory_bytes",
        "Memory of the agent itself",
        ConstGauge::new(memory as i64),
    );
    registry.register(
        "vp_agent_restarts",
        "Restarts of slots' processes, by role",
        shared.restarts.clone(),
    );
    registry.register(
        "vp_agent_failed_liveness_probes",
        "Liveness probes without a good answer",
        shared.failed_liveness_probes.clone(),
    );
}

fn collect_node(registry: &mut Registry, measures: &NodeMeasures) {
    let is_measured = measures.memory_total_bytes > 0;
    if !is_measured {
        return;
    }

    let cpu = f64::from(measures.cpu_used_permille) / 1000.0;
    let memory = measures.memory_used_bytes as f64 / measures.memory_total_bytes as f64;
    registry.register("vp_node_cpu_used_ratio", "Load of all CPUs", ConstGauge::new(cpu));
    registry.register("vp_node_memory_used_ratio", "Memory in use", ConstGauge::new(memory));
}

fn collect_slots(registry: &mut Registry, reports: &[SlotObservation]) {
    let mut processes = process_tree::stat_all();
    let memory = Family::<[(&str, String); 2], Gauge>::default();
    for report in reports.iter().filter(|report| report.pid != 0) {
        let Some(Ok(slot)) = report.slot.as_ref().map(Slot::try_from) else { continue };
        let labels = [("role", slot.role().to_owned()), ("slot", slot.to_string())];
        let resident_bytes = take_resident_pages(&mut processes, report.pid) * page_bytes();
        memory.get_or_create(&labels).set(resident_bytes as i64);
    }
    registry.register("vp_slot_resident_memory_bytes", "Memory of a slot's processes", memory);
}

/// Sums the memory of a process and its descendants. It removes them from `processes`, because a
/// pid that was reused while the table was read could otherwise form a cycle.
fn take_resident_pages(processes: &mut BTreeMap<i32, Stat>, root: i32) -> u64 {
    let mut pages = 0;
    let mut pending = vec![root];
    while let Some(pid) = pending.pop() {
        let Some(process) = processes.remove(&pid) else { continue };
        pages += process.resident_pages;

        let children = processes.iter().filter(|(_, other)| other.parent == pid);
        pending.extend(children.map(|(child, _)| *child));
    }
    pages
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_memory_of_a_slot_includes_all_descendants_and_no_other_process() {
        let process = |parent, resident_pages| Stat {
            state: 'S',
            parent,
            session: 0,
            start: 0,
            changing: false,
            resident_pages,
        };
        let mut processes = BTreeMap::from([
            (5, process(1, 1)),
            (6, process(5, 20)),
            (2, process(6, 300)),
            (7, process(1, 4000)),
        ]);
        assert_eq!(take_resident_pages(&mut processes, 5), 321);
    }
}
