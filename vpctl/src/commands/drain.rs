//! `drain` moves all slots off an instance.

use std::time::Duration;

use tokio::time::Instant;
use vp_deploy::cluster::{Client, Cluster, new_request_id};
use vp_proto::status::{Gate, PlanReport};
use vp_proto::v1::DrainRequest;

use super::mutations::print_accepted;
use super::node_names::find_node;
use crate::arguments::DrainArguments;
use crate::failure::{EXIT_DEGRADED, Exit};
use crate::terminal::{Screen, start_spinner};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long to wait for a new instance if no other one can take the slots.
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);

/// Starts or cancels a drain. With `wait`, it waits until the node has no slots.
pub async fn run(cluster: &Cluster, screen: &Screen, options: DrainArguments) -> Exit {
    let DrainArguments { node, undo, wait, timeout } = options;
    let instance = find_node(&cluster.status().await?, &node)?;
    let request =
        DrainRequest { instance_id: instance.clone(), undo, request_id: new_request_id() };
    let accepted = cluster.call_leader("drain", Client::drain, request).await?;
    print_accepted(screen, "drain", &instance, accepted)?;
    if !wait {
        return Ok(0);
    }

    let work = wait_until_empty(cluster, screen, &instance, Duration::from_secs(timeout));
    let advice = format!(
        "the drain continues; `vpctl nodes` shows it, `vpctl drain {instance} --undo` cancels it"
    );
    screen.run_interruptibly(work, &advice).await
}

async fn wait_until_empty(
    cluster: &Cluster,
    screen: &Screen,
    instance: &str,
    timeout: Duration,
) -> Exit {
    let bar = start_spinner(instance);
    let deadline = Instant::now() + timeout;
    let mut progress = "has an unknown state".to_owned();
    let mut shown_blockers = Vec::new();
    let mut stuck_since = None;

    loop {
        // Errors are ignored, because the leader may be changing.
        if let Ok(status) = cluster.status().await {
            let node = status.nodes.iter().filter(|node| node.instance == instance);
            let remaining: Vec<String> = node.flat_map(|node| &node.slots).cloned().collect();
            if remaining.is_empty() {
                bar.finish_and_clear();
                screen.note(&format!("{instance} has no slots any more"));
                return Ok(0);
            }
            progress = format!("still has {}", remaining.join(" "));
            screen.show_progress(&bar, &format!("{instance} "), &progress);

            if let Ok(plan) = cluster.plan().await {
                let blockers = describe_blocked_moves(&plan, &remaining);
                for line in blockers.iter().filter(|line| !shown_blockers.contains(*line)) {
                    bar.suspend(|| screen.note(&format!("  {line}")));
                }
                shown_blockers = blockers;

                stuck_since = if lacks_target(&plan, &remaining) {
                    stuck_since.or(Some(Instant::now()))
                } else {
                    None
                };
                if stuck_since.is_some_and(|since| since.elapsed() >= JOIN_TIMEOUT) {
                    bar.finish_and_clear();
                    screen.note(&format!(
                        "{instance} keeps {} until another instance joins; \
                         `vpctl scale core N` adds some, and \
                         `vpctl drain {instance} --undo` cancels the drain",
                        remaining.join(" ")
                    ));
                    return Ok(EXIT_DEGRADED);
                }
            }
        }

        if Instant::now() >= deadline {
            bar.finish_and_clear();
            screen.note(&format!(
                "{instance} {progress} after {} s; `vpctl plan` shows what each waits for",
                timeout.as_secs()
            ));
            return Ok(EXIT_DEGRADED);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Says why these slots cannot move now, with one line for each gate in the leader's plan.
fn describe_blocked_moves(plan: &PlanReport, slots: &[String]) -> Vec<String> {
    let gates = plan.gates.iter().filter(|gate| slots.contains(&gate.subject));
    let line = |Gate { subject, blocked_by, unblocked_when, .. }: &Gate| {
        format!("{subject} cannot move now: {blocked_by}. It waits until {unblocked_when}")
    };
    gates.map(line).collect()
}

/// Whether no other node can take any of these slots, so that the drain needs a new instance.
fn lacks_target(plan: &PlanReport, slots: &[String]) -> bool {
    slots.iter().all(|slot| {
        plan.gates.iter().any(|gate| gate.subject == *slot && gate.reason == "no_other_node")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_drain_shows_what_blocks_its_own_slots() {
        let gate = |subject: &str| Gate {
            subject: subject.to_owned(),
            blocked_by: "nodes are still joining".to_owned(),
            unblocked_when: "no node has joined for two seconds".to_owned(),
            ..Gate::default()
        };
        let plan =
            PlanReport { gates: vec![gate("kafka-1"), gate("kafka-2")], ..Default::default() };
        let lines = describe_blocked_moves(&plan, &["kafka-1".to_owned(), "driver-1".to_owned()]);
        assert_eq!(
            lines,
            ["kafka-1 cannot move now: nodes are still joining. \
              It waits until no node has joined for two seconds"]
        );
    }

    #[test]
    fn a_drain_ends_when_no_slot_has_another_node() {
        let gate = |subject: &str, reason: &str| Gate {
            subject: subject.to_owned(),
            reason: reason.to_owned(),
            ..Default::default()
        };
        let slots = ["kafka-1".to_owned(), "zookeeper-1".to_owned()];
        let mut plan =
            PlanReport { gates: vec![gate("kafka-1", "no_other_node")], ..Default::default() };
        assert!(!lacks_target(&plan, &slots), "zookeeper-1 can still move");
        plan.gates.push(gate("zookeeper-1", "no_other_node"));
        assert!(lacks_target(&plan, &slots));
    }
}
