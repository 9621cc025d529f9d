//! [`apply()`] is the only function that changes the state. It executes one command and records its
//! events, or rejects the command.

pub mod coordinators;
mod events;
mod groups;
mod lookup;
mod nodes;
mod plan;
mod repairs;
mod replacements;
pub mod requests;
mod slots;
mod spec;
pub mod version;

pub(crate) use events::Events;
pub use plan::LAST_MEMBER_ID;
pub(crate) use plan::{free_member_id, try_plan};
pub use spec::MAX_SLOTS;

use crate::model::{ClusterState, Command, Lifecycle, Node, Rejection, Revision, Session};

/// Applies one command at a Raft index. Equal states and commands give equal results.
///
/// # Errors
/// The command is rejected, and only the revision has changed.
pub fn apply(
    state: &mut ClusterState,
    index: u64,
    unix_ms: u64,
    command: &Command,
) -> Result<(), Rejection> {
    let based_on = state.revision;
    if index < based_on.0 {
        return Err(Rejection::EntryOutOfOrder { index, revision: based_on });
    }
    state.revision = Revision(index);
    command.check_rules(state.apply_version)?;
    let mut events = Events::new(state.revision, unix_ms);
    change(state, based_on, command, &mut events)?;
    events.commit(state);
    Ok(())
}

fn change(
    state: &mut ClusterState,
    before: Revision,
    command: &Command,
    events: &mut Events,
) -> Result<(), Rejection> {
    match command {
        Command::SetSpec { spec } => spec::set(state, spec, events),
        Command::Scale { role, pref } => spec::scale(state, role, *pref, events),
        Command::RegisterNode {
            node,
            address,
            zone,
            group,
            instance_type,
            image,
            memory_mib,
            cpu_millis,
            agent_version,
        } => {
            let record = Node {
                address: address.clone(),
                zone: zone.clone(),
                group: *group,
                instance_type: instance_type.clone(),
                image: image.clone(),
                memory_mib: *memory_mib,
                cpu_millis: *cpu_millis,
                session: Session(state.revision.0),
                lifecycle: Lifecycle::Ready,
                cordoned: false,
                kept: false,
                fault: None,
                leaving: None,
                agent_version: agent_version.clone(),
                confirmed_terminated_by: None,
            };
            nodes::register(state, node, record, events)
        }
        Command::SetGroupBounds { group, min, max } => {
            groups::set_bounds(state, *group, *min, *max, events)
        }
        Command::SetGroupSize { group, size, work_s, tasks } => {
            groups::set_size(state, *group, *size, *work_s, *tasks, events)
        }
        Command::NodeLeaves { node, why } => replacements::begin(state, node, *why, events),
        Command::AdvanceReplacement { node, phase } => {
            replacements::advance(state, node, *phase, events)
        }
        Command::SetFault { node, fault } => {
            repairs::set_fault(state, node, fault.as_ref(), events)
        }
        Command::EndRepairSeries { group } => groups::end_repair_series(state, *group),
        Command::PauseRepairs { by, seconds } => repairs::pause(state, by, *seconds, events),
        Command::ResumeRepairs => repairs::resume(state, events),
        Command::ExpireRepairPause => repairs::expire_pause(state, events),
        Command::JoinFailed { group, instance } => {
            groups::record_failed_join(state, *group, instance, events)
        }
        Command::StartResize { group, from, to } => {
            groups::start_resize(state, *group, from, to, events)
        }
        Command::HaltResize { group, why } => groups::halt(state, *group, why, events),
        Command::FinishResize { group } => groups::finish_resize(state, *group, events),
        Command::NodeLost { node, session, silent_ms } => {
            nodes::mark_lost(state, node, *session, *silent_ms, events)
        }
        Command::NodeFenced { node } => nodes::mark_fenced(state, node, events),
        Command::SetDraining { node, draining } => nodes::drain(state, node, *draining, events),
        Command::SetCordoned { node, cordoned } => nodes::cordon(state, node, *cordoned, events),
        Command::ConfirmNodeTerminated { node, session, by } => {
            nodes::confirm_terminated(state, node, *session, by, events)
        }
        Command::ReleaseBrake { by, nodes } => nodes::release_brake(state, by, nodes, events),
        Command::NodeRecovered { node } => nodes::mark_recovered(state, node, events),
        Command::Plan(plan) => plan::apply_plan(state, before, plan, events),
        Command::MoveSlot { slot, to, empty_disk } => {
            slots::request_move(state, slot, to.as_ref(), *empty_disk, events)
        }
        Command::CancelMove { slot } => slots::cancel_move(state, slot, events),
        Command::SlotReleased { slot, generation, node } => {
            slots::record_release(state, slot, *generation, node, events)
        }
        Command::VolumeCreated { slot, generation, volume, zone } => {
            slots::record_volume(state, slot, *generation, (volume, zone), events)
        }
        Command::VolumeLost { slot, volume } => slots::forget_volume(state, slot, volume, events),
        Command::SlotInitialized { slot, generation } => {
            slots::mark_initialized(state, slot, *generation, events)
        }
        Command::SlotExited { slot, exit } => slots::record_exit(state, slot, exit, events),
        Command::SlotFailed { slot, generation, symptom } => {
            repairs::record_failure(state, slot, *generation, *symptom, events)
        }
        Command::SlotRepaired { slot } => repairs::forget_failures(state, slot),
        Command::ResetSlot { slot, by } => slots::reset(state, slot, by, events),
        Command::FinishReset { slot } => slots::finish_reset(state, slot),
        Command::EnsembleBootstrapped { role, members } => {
            slots::record_founders(state, role, members, events)
        }
        Command::EnsembleConfigRead { role, version, voters, addresses } => {
            slots::record_config(state, role, *version, voters, addresses)
        }
        Command::MemberRemoved { slot, member_id } => {
            slots::forget_retired_member(state, slot, *member_id, events)
        }
        Command::Coordinators(change) => coordinators::change(state, change, events),
        Command::RaiseApplyVersion { to } => version::raise(state, *to, events),
        Command::AlarmsNotified { receiver, firing } => {
            state.notified.insert(*receiver, firing.clone());
            Ok(())
        }
        Command::RecordEvent { subject, event } => {
            events.record(subject, event.clone());
            Ok(())
        }
    }
}
