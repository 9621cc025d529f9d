//! The agent's metrics (docs/operating/metrics.md). Except for the counters, the values are read at
//! each scrape.

use std::net::IpAddr;
use std::sync::Arc;

use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;
use vp_config::ports::METRICS_PORT;

use crate::clock::Instant;
use crate::shared::Shared;

/// Serves the metrics for ever.
pub async fn run(own: IpAddr, shared: Arc<Shared>) {
    let started = Instant::now();
    vp_proto::metrics::serve((own, METRICS_PORT).into(), || collect(&shared, started)).await;
}

fn collect(shared: &Shared, started: Instant) -> Registry {
    let acknowledged = shared.leases().last_acknowledged.unwrap_or(started);
    let (running, memory) = {
        let report = shared.report();
        (report.slots.iter().filter(|slot| slot.pid != 0).count(), report.measures.agent_rss_bytes)
    };
    let mut registry = Registry::default();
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
    registry
}
