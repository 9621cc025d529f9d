//! Decides the next step of a resize of the coordinators. A coordinator's successor gets its
//! address, so the two cannot overlap: the old instance is terminated first, and `membership` then
//! replaces it as after any termination.
//!
//! ```text
//! all vote and answer -> one outdated member leaves (recorded in Raft) -> it is terminated
//!          ^                                                                  |
//!          +------------- its successor votes, which removes the record <-----+
//! ```

use std::collections::BTreeMap;

use super::membership::{ObservedGroup, has_caught_up};
use crate::{
    groups::GroupReport,
    model::{
        Alarm, AlarmKind, ClusterState, Command, CoordinatorChange, ExternalText, Gate, GateReason,
        Group, Halt, Launch, Member, MemberId, MemberState, NodeId, ObservedAutoScalingGroup,
        Resize, ResizeStatus,
    },
};

/// A successor that does not vote this long after the termination halts the resize.
pub const TIMEOUT_MS: u64 = 300_000;
/// The least memory of a coordinator's instance type.
pub const MIN_MEMORY_MIB: u32 = 1024;

type AutoScaling = BTreeMap<String, ObservedAutoScalingGroup>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    Propose(Command),
    TransferLeadership(MemberId),
    Terminate(NodeId),
}

fn find_latest_resize(state: &ClusterState) -> Option<&Resize> {
    state.groups.get(&Group::Coordinators)?.resize.as_ref()
}

/// Finds the member that needs a successor: the one that the resize chose, or one that failed.
fn find_replaced_member(state: &ClusterState) -> Option<(MemberId, &Member)> {
    let group = &state.coordinators;
    let mut members = group.members.iter().map(|(id, member)| (*id, member));
    group.leaving().or_else(|| members.find(|(_, member)| member.fenced))
}

/// Finds the terminated member whose successor a running resize waits for, and the target of the
/// resize.
pub fn awaited(state: &ClusterState) -> Option<(MemberId, &Launch)> {
    let resize =
        find_latest_resize(state).filter(|resize| resize.status == ResizeStatus::Running)?;
    let (id, member) = find_replaced_member(state)?;
    member.fenced.then_some((id, &resize.to))
}

/// Returns the next step, or what blocks it. [`awaited`] has been the same for `waited_ms`.
pub fn next(
    state: &ClusterState,
    auto_scaling: &AutoScaling,
    observed: &ObservedGroup,
    waited_ms: u64,
) -> (Option<Step>, Vec<Gate>) {
    let Some(resize) = find_latest_resize(state) else { return (None, Vec::new()) };
    let decided = match &resize.status {
        ResizeStatus::Done => return (None, Vec::new()),
        ResizeStatus::Halted(why) => Err(GateReason::ResizeHalted { why: why.clone() }),
        ResizeStatus::Running => {
            Running { state, auto_scaling, observed, to: &resize.to }.decide(waited_ms)
        }
    };
    match decided {
        Ok(step) => (Some(step), Vec::new()),
        Err(reason) => (None, vec![Gate::new(Group::Coordinators, reason)]),
    }
}

struct Running<'a> {
    state: &'a ClusterState,
    auto_scaling: &'a AutoScaling,
    observed: &'a ObservedGroup,
    to: &'a Launch,
}

impl Running<'_> {
    fn decide(&self, waited_ms: u64) -> Result<Step, GateReason> {
        let group = Group::Coordinators;
        let leaving = find_replaced_member(self.state);
        if let Some((_, member)) = leaving
            && member.fenced
            && waited_ms >= TIMEOUT_MS
        {
            let why = Halt::NoVoter { slot: member.slot };
            return Ok(Step::Propose(Command::HaltResize { group, why }));
        }
        if self.state.repair_pause.is_some() {
            return Err(GateReason::RepairsPaused);
        }
        self.check_templates()?;
        let voters = self.ready_voters(leaving.map(|(_, member)| member.slot))?;
        if let Some((id, member)) = leaving {
            return self.remove(id, member, &voters);
        }
        let outdated = voters.iter().filter(|(_, launch)| *launch != self.to).map(|(id, _)| *id);
        // The newest goes first, because after an undo it is the one that may be faulty.
        match outdated.max_by_key(|id| (*id != self.observed.leader, *id)) {
            None => Ok(Step::Propose(Command::FinishResize { group })),
            Some(id) if id == self.observed.leader => self.transfer(&voters),
            Some(member) => {
                Ok(Step::Propose(Command::Coordinators(CoordinatorChange::Leaves { member })))
            }
        }
    }

    fn check_templates(&self) -> Result<(), GateReason> {
        for slot in self.state.coordinators.slots.values() {
            let scaling_group =
                self.auto_scaling.get(&slot.group).ok_or(GateReason::AutoScalingUnknown)?;
            if let Some(error) = &scaling_group.error {
                return Err(GateReason::AwsRefuses { error: ExternalText::new(error) });
            }
            if scaling_group.template.as_ref() != Some(self.to) {
                return Err(GateReason::TemplateDiffers { to: self.to.clone() });
            }
            if scaling_group.launch_suspended {
                return Err(GateReason::LaunchSuspended { name: slot.group.clone() });
            }
        }
        Ok(())
    }

    /// Returns the voters of all wanted coordinators but `except`, if each is ready.
    fn ready_voters(&self, except: Option<u32>) -> Result<Vec<(MemberId, &Launch)>, GateReason> {
        let group = &self.state.coordinators;
        let observed = self.observed;
        let ready = |slot: u32| {
            let (id, member) = group.of_slot(slot)?;
            let answers = id == observed.leader || has_caught_up(observed, id);
            let is_sound = !member.fenced && member.diverged_at.is_none();
            let launch = find_launch(self.state, self.auto_scaling, member)?;
            (observed.voters.contains(&id) && answers && is_sound).then_some((id, launch))
        };
        let slots = group.slots.keys().copied().filter(|slot| Some(*slot) != except);
        let voters = slots.map(|slot| ready(slot).ok_or(GateReason::CoordinatorUnready { slot }));
        let voters = voters.collect::<Result<_, _>>()?;
        if observed.joint || observed.voters.len() != group.slots.len() {
            return Err(GateReason::CoordinatorsChanging);
        }
        Ok(voters)
    }

    fn remove(
        &self,
        id: MemberId,
        member: &Member,
        others: &[(MemberId, &Launch)],
    ) -> Result<Step, GateReason> {
        if id == self.observed.leader {
            return self.transfer(others);
        }
        let group = &self.state.coordinators;
        let scaling_group =
            group.slots.get(&member.slot).and_then(|slot| self.auto_scaling.get(&slot.group));
        let mut running = scaling_group.into_iter().flat_map(ObservedAutoScalingGroup::active);
        let due = running.find(|(instance, details)| match group.of_instance(instance) {
            Some((owner, _)) => owner == id && !member.fenced,
            // This successor was launched before the target changed, and never joined.
            None => {
                member.fenced && details.launch.as_ref().is_some_and(|launch| launch != self.to)
            }
        });
        due.map(|(instance, _)| Step::Terminate(instance.clone()))
            .ok_or(GateReason::SuccessorNotVoting { slot: member.slot })
    }

    /// Prefers a member that is replaced already, so that the leader changes only once.
    fn transfer(&self, voters: &[(MemberId, &Launch)]) -> Result<Step, GateReason> {
        let others = voters.iter().filter(|(id, _)| *id != self.observed.leader);
        let best = others.min_by_key(|(id, launch)| (*launch != self.to, *id));
        best.map(|(id, _)| Step::TransferLeadership(*id)).ok_or(GateReason::NoSuccessor)
    }
}

/// Finds the type and image of a member's instance, unless it is being terminated.
fn find_launch<'a>(
    state: &ClusterState,
    auto_scaling: &'a AutoScaling,
    member: &Member,
) -> Option<&'a Launch> {
    let scaling_group = auto_scaling.get(&state.coordinators.slots.get(&member.slot)?.group)?;
    let instance = scaling_group.instances.get(member.instance.as_ref()?)?;
    instance.launch.as_ref().filter(|_| instance.is_active())
}

/// A resize halts only after [`TIMEOUT_MS`], so that is an alarm at once.
pub fn alarm(state: &ClusterState) -> Option<Alarm> {
    let ResizeStatus::Halted(why) = &find_latest_resize(state)?.status else { return None };
    let gate = ExternalText::new(GateReason::ResizeHalted { why: why.clone() });
    Some(Alarm { subject: Group::Coordinators.to_string(), kind: AlarmKind::GroupBlocked { gate } })
}

/// Describes the coordinators like a node group, with the gates of `membership::next` and [`next`].
pub fn report(state: &ClusterState, auto_scaling: &AutoScaling, gates: Vec<Gate>) -> GroupReport {
    let group = &state.coordinators;
    let resize = find_latest_resize(state);
    let count = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
    let members = group.slots.keys().filter_map(|slot| Some(group.of_slot(*slot)?.1));
    let staying: Vec<&Member> = members
        .filter(|member| member.state == MemberState::Voter && !member.fenced && !member.leaving)
        .collect();
    let launches = || staying.iter().filter_map(|member| find_launch(state, auto_scaling, member));
    let wanted = resize.map(|resize| &resize.to).or_else(|| launches().next());
    let size = count(group.slots.len());
    let ready = count(staying.len());
    let leaving = u32::from(group.leaving().is_some_and(|(_, member)| !member.fenced));
    GroupReport {
        group: Group::Coordinators,
        instance_type: wanted.map(|launch| launch.instance_type.clone()).unwrap_or_default(),
        min: size,
        max: size,
        size,
        ready,
        booting: size.saturating_sub(ready + leaving),
        unhealthy: 0,
        leaving,
        demand: None,
        signal_age_ms: None,
        resize: resize.cloned(),
        replaced: count(launches().filter(|launch| Some(*launch) == wanted).count()),
        gates,
        is_alarm: alarm(state).is_some(),
    }
}
