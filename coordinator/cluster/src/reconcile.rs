//! One pass of the leader's reconcile loop. It compares the state with the observations and returns
//! the commands to propose. The leader applies them and runs the next pass, until there is nothing
//! to do.

use crate::{
    ensembles::{kafka, start_gates, zookeeper, zookeeper_reset},
    failure_detector::{self, Brake},
    faults, groups,
    model::{
        ClusterState, Command, Gate, Membership, Observations, Phase, Plan, RoleName, RoleSpec,
        SlotId,
    },
    planner,
};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReconcileResult {
    /// The first of these that is not empty: detected failures, [`facts`], the plan, changes of
    /// the groups.
    pub commands: Vec<Command>,
    /// This is always filled, even if it is not in `commands`.
    pub plan: Plan,
    pub brake: Brake,
    /// Everything that is wanted and blocked.
    pub gates: Vec<Gate>,
}

pub fn reconcile(state: &ClusterState, obs: &Observations) -> ReconcileResult {
    let detected = failure_detector::detect_failures(state, obs);
    let (plan, mut gates) = planner::plan(state, obs);
    let scaling = groups::decide(state, obs);
    gates.extend(detected.gates);
    gates.extend(scaling.gates);
    gates.extend(ensembles(state).filter_map(|role| zookeeper::blocked_change(state, obs, role)));
    gates.extend(kafka::blocked_move(state, obs));
    let waiting = state.slots.keys().filter(|id| !is_started(state, obs, id));
    gates.extend(waiting.filter_map(|id| start_gates::check(state, obs, id)));
    gates.sort();
    gates.dedup();
    let plan_command =
        if plan.actions.is_empty() { Vec::new() } else { vec![Command::Plan(plan.clone())] };
    let commands = [detected.commands, facts(state, obs), plan_command, scaling.commands]
        .into_iter()
        .find(|commands| !commands.is_empty());
    ReconcileResult { commands: commands.unwrap_or_default(), plan, brake: detected.brake, gates }
}

fn is_started(state: &ClusterState, obs: &Observations, id: &SlotId) -> bool {
    let Some(slot) = state.slots.get(id) else { return false };
    !matches!(obs.phase(id, slot.generation), Phase::Unknown | Phase::Waiting)
}

fn roles(
    state: &ClusterState,
    wanted: impl Fn(&RoleSpec) -> bool,
) -> impl Iterator<Item = &RoleName> {
    state.spec.roles.iter().filter(move |(_, role)| wanted(role)).map(|(name, _)| name)
}

fn ensembles(state: &ClusterState) -> impl Iterator<Item = &RoleName> {
    roles(state, |role| role.membership == Membership::ZooKeeper)
}

/// Lists the roles whose own quorum has the same members for ever, such as etcd.
fn fixed_quorums(state: &ClusterState) -> impl Iterator<Item = &RoleName> {
    roles(state, RoleSpec::has_fixed_quorum)
}

/// Records that the quorum has served, after which an empty disk must not create it again.
fn record_first_service(state: &ClusterState, role: &RoleName) -> Option<Command> {
    let ensemble = state.founded_ensemble(role)?;
    let served = state.slots_of(role).any(|(_, slot)| slot.initialized);
    (served && ensemble.config_version == 0).then(|| Command::EnsembleConfigRead {
        role: role.clone(),
        version: 1,
        voters: ensemble.founders.clone(),
        addresses: Default::default(),
    })
}

/// Returns the commands that record observed facts which the state does not contain yet.
pub fn facts(state: &ClusterState, obs: &Observations) -> Vec<Command> {
    let mut facts = planner::lost_volumes(state, obs);
    for (id, slot) in &state.slots {
        let has_disk = slot.volume.is_some() || state.role(id).is_some_and(|role| !role.volume);
        if slot.holder.is_some()
            && has_disk
            && !slot.initialized
            && obs.phase(id, slot.generation) == Phase::Healthy
        {
            facts.push(Command::SlotInitialized { slot: id.clone(), generation: slot.generation });
        }
    }
    facts.extend(faults::facts(state, obs));
    facts.extend(ensembles(state).filter_map(|role| zookeeper::bootstrap(state, role)));
    facts.extend(ensembles(state).filter_map(|role| zookeeper::read_config(state, obs, role)));
    facts.extend(fixed_quorums(state).filter_map(|role| zookeeper::bootstrap(state, role)));
    facts.extend(fixed_quorums(state).filter_map(|role| record_first_service(state, role)));
    facts.extend(zookeeper::find_removed(state, obs));
    facts.extend(zookeeper_reset::find_finished(state, obs));
    facts.extend(kafka::find_removed(state, obs));
    facts
}
