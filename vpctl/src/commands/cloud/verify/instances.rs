//! The checks of the stack and its instances. They ask EC2 too, instead of relying on the cluster.

use vp_deploy::cluster::startup::{describe_progress, has_started};
use vp_proto::status::{ClusterStatus, GroupStatus, SlotStatus};

use super::network;
use super::verification::{Bounds, CheckResult, Verification, WORKERS, fail};
use crate::commands::drill::{self, Target};
use crate::failure::Failure;
use crate::view::units::format_duration;

pub async fn check_stack(run: &Verification<'_>) -> CheckResult {
    let stack = &run.cloud.deployment.stack;
    let status = stack.describe().await?.unwrap_or_default().status;
    // The creation makes only the buckets, so a running cluster always comes from an update.
    // After a rollback it has its earlier settings, and keeps that status until the next change.
    if !["UPDATE_COMPLETE", "UPDATE_ROLLBACK_COMPLETE"].contains(&status.as_str()) {
        return fail(format!("the stack is {status}: {}", stack.read_failures().await?.join("; ")));
    }
    Ok(format!("the stack is {status}"))
}

pub async fn check_health(run: &Verification<'_>) -> CheckResult {
    Ok(describe_progress(&require_health(run).await?))
}

/// Returns the status of a healthy cluster. Each check calls this before it disturbs anything.
async fn require_health(run: &Verification<'_>) -> Result<ClusterStatus, Failure> {
    let read_healthy_status = async || {
        let status = run.cluster.status().await?;
        if !has_started(&status) {
            let reason = status.reasons.first().cloned();
            return fail(reason.unwrap_or_else(|| describe_progress(&status)));
        }
        Ok(status)
    };
    run.retry("waiting for a healthy cluster", run.grace_period(), read_healthy_status).await
}

pub async fn check_node(run: &Verification<'_>) -> CheckResult {
    let before = require_health(run).await?;
    let list_stateful_slots = |instance: &str| -> Vec<&SlotStatus> {
        let held = before.slots.iter().filter(|slot| slot.instance.as_deref() == Some(instance));
        held.filter(|slot| slot.volume.is_some()).collect()
    };
    let candidates =
        before.nodes.iter().filter(|node| !list_stateful_slots(&node.instance).is_empty());
    let Some(node) = candidates.max_by_key(|node| node.slots.len()) else {
        return fail("no node has a volume");
    };
    let recovery = run_drill(run, Target::from_node(node, &before), &before).await?;

    let moved = list_stateful_slots(&node.instance);
    for slot in &moved {
        let confirm = async || confirm_volume_moved(run, slot).await;
        run.retry("following the volumes", run.grace_period(), confirm).await?;
    }
    Ok(format!("{recovery}; {} volumes moved", moved.len()))
}

/// Fails unless the slot has kept its volume, and EC2 has attached that to the new holder.
async fn confirm_volume_moved(run: &Verification<'_>, old: &SlotStatus) -> Result<(), Failure> {
    let id = old.volume.as_deref().unwrap_or_default();
    let slots = run.cluster.status().await?.slots;
    let Some(new) = slots.iter().find(|new| new.slot == old.slot && new.volume == old.volume)
    else {
        return fail(format!("{id} no longer belongs to its slot"));
    };
    if new.instance == old.instance {
        return fail(format!("the slot of {id} has not moved"));
    }

    let holder = new.instance.as_deref().unwrap_or("any instance");
    let volumes = run.cloud.deployment.compute.list_slot_volumes(&run.cloud.config.name).await?;
    let listed = volumes.into_iter().find(|listed| listed.volume.id == *id);
    if listed.and_then(|listed| listed.volume.attached_to).as_deref() != Some(holder) {
        return fail(format!("{id} is not attached to {holder}"));
    }
    Ok(())
}

pub async fn check_coordinator(run: &Verification<'_>) -> CheckResult {
    let before = require_health(run).await?;
    let Some(leader) = before.coordinators.iter().find(|coordinator| coordinator.leader) else {
        return fail("no coordinator leads");
    };
    let recovery = run_drill(run, Target::from_coordinator(leader), &before).await?;

    let confirm_successor = async || {
        let coordinators = run.cluster.status().await?.coordinators;
        let has_successor = coordinators.iter().any(|new| {
            let is_voter = new.state.as_deref() == Some("voter");
            new.id == leader.id && new.instance != leader.instance && is_voter
        });
        if has_successor { Ok(()) } else { fail("it has not become a voter") }
    };
    run.retry("waiting for the successor", run.timeout, confirm_successor).await?;
    network::reach_coordinators(run).await?;
    Ok(format!("{recovery}; its address moved"))
}

async fn run_drill(run: &Verification<'_>, target: Target, before: &ClusterStatus) -> CheckResult {
    let compute = &run.cloud.deployment.compute;
    let report =
        drill::terminate(&run.cluster, compute, &run.screen, target, before, run.timeout).await?;

    let instance = report.instance;
    match report.restored_ms {
        Some(ms) => Ok(format!("{instance} was replaced in {}", format_duration(ms))),
        None => fail(format!("no recovery from losing {instance}: {}", report.missing.join("; "))),
    }
}

pub async fn check_scaling(run: &Verification<'_>) -> CheckResult {
    let before = find_workers(require_health(run).await?)?;
    let original = Bounds { min: before.min, max: before.max };
    let larger = original.min + 1;
    let confirm_at_rest = async || confirm_workers(run, original.min).await;
    // The account's quota may have no room for another worker beside the one of the last video.
    run.retry("waiting for idle workers to leave", run.timeout, &confirm_at_rest).await?;

    run.undo.original_workers.set(Some(original));
    run.screen.note(&format!("    if vpctl is killed now, run `{}`", original.to_command()));
    Bounds { min: larger, max: original.max.max(larger) }.apply(&run.cluster).await?;
    run.retry("scaling out", run.timeout, async || confirm_workers(run, larger).await).await?;

    // The leader must shrink the group by itself, because the bill depends on that.
    original.apply(&run.cluster).await?;
    run.undo.original_workers.set(None);
    run.retry("scaling in", run.timeout, &confirm_at_rest).await?;
    Ok(format!("the workers went from {} to {larger} and back", original.min))
}

/// Fails unless exactly `count` workers are ready, and EC2 has no others.
async fn confirm_workers(run: &Verification<'_>, count: u32) -> Result<(), Failure> {
    let workers = find_workers(run.cluster.status().await?)?;
    if workers.ready != count {
        let tasks = workers.demand.map_or(0, |demand| demand.tasks);
        return fail(format!("{} ready instead of {count}, with {tasks} tasks", workers.ready));
    }

    let deployment = &run.cloud.deployment;
    let mut instances = deployment.compute.instances_of(&deployment.names.cluster).await?;
    instances.retain(|instance| instance.group == Some(deployment.names.workers_group()));
    if instances.len() != count as usize {
        return fail(format!("EC2 lists {} instead of {count}", instances.len()));
    }
    Ok(())
}

fn find_workers(status: ClusterStatus) -> Result<GroupStatus, Failure> {
    let workers = status.groups.into_iter().find(|group| group.name == WORKERS);
    workers.ok_or_else(|| Failure::missing("group", WORKERS, "vpctl status"))
}
