//! Computes each node's desired set, as sent on the wire, from the replicated state.

use std::collections::{BTreeMap, HashMap};

use vp_cluster::{
    ClusterState, Fencing, Group, GroupSpec, Membership, NodeId, Observations, SlotId,
    ensembles::{
        start_gates,
        zookeeper::{self, JoinMode},
    },
};
use vp_common::ports::ZOOKEEPER_PORT;
use vp_proto::v1;

pub fn slot_ref(id: &SlotId) -> v1::SlotRef {
    v1::SlotRef { role: id.role.0.clone(), index: id.index }
}

pub fn wire_fencing(fencing: Fencing) -> v1::Fencing {
    match fencing {
        Fencing::Exclusive => v1::Fencing::Exclusive,
        Fencing::Quorum => v1::Fencing::Quorum,
        Fencing::Disposable => v1::Fencing::Disposable,
    }
}

/// Lists the placed slots with their addresses, for templates and hosts files. Workers are left
/// out, because nobody calls them by name, and each change would be sent to all nodes.
pub fn members(state: &ClusterState) -> Vec<v1::Member> {
    let placed = state.slots.iter().filter_map(|(id, slot)| {
        let (node_id, node) = state.holder(slot).filter(|(_, node)| node.group == Group::Core)?;
        Some(v1::Member {
            slot: Some(slot_ref(id)),
            generation: slot.generation.0,
            member_id: slot.member_id,
            address: node.address.clone(),
            zone: node.zone.0.clone(),
            instance_id: node_id.0.clone(),
        })
    });
    placed.collect()
}

pub struct DesiredState {
    pub term: u64,
    pub revision: u64,
    /// A node without slots has no entry.
    pub assignments: BTreeMap<NodeId, Vec<v1::Assignment>>,
    /// All placed slots.
    pub members: Vec<v1::Member>,
}

pub fn compute(state: &ClusterState, obs: &Observations, term: u64) -> DesiredState {
    let mut assignments: BTreeMap<NodeId, Vec<v1::Assignment>> = BTreeMap::new();
    for (id, slot) in &state.slots {
        let (Some(holder), Some(role)) = (&slot.holder, state.role(id)) else { continue };
        let gate = start_gates::check(state, obs, id);
        let assignment = v1::Assignment {
            slot: Some(slot_ref(id)),
            generation: slot.generation.0,
            member_id: slot.member_id,
            volume_id: if role.volume {
                slot.volume.as_ref().map_or(String::new(), |volume| volume.id.0.clone())
            } else {
                String::new()
            },
            params: match role.membership {
                Membership::ZooKeeper => zookeeper_params(state, obs, id),
                Membership::None if role.has_fixed_quorum() => quorum_params(state, id),
                _ if role.fencing == Fencing::Quorum => HashMap::new(),
                _ => scaling_params(state),
            },
            start: gate.is_none() && !slot.releasing,
            waiting_on: gate.map_or(String::new(), |gate| gate.reason.to_string()),
            fencing: wire_fencing(role.fencing).into(),
            stop: slot.releasing,
            is_obstructed: vp_cluster::checks::find_obstacle(state, obs, id, slot).is_some(),
        };
        assignments.entry(holder.clone()).or_default().push(assignment);
    }
    DesiredState { term, revision: state.revision.0, assignments, members: members(state) }
}

/// After `timeout_s`, the driver counts a job without progress as stuck. With `target_s` it
/// expresses the cores of a live stream as waiting work.
fn scaling_params(state: &ClusterState) -> HashMap<String, String> {
    let workers = state.spec.groups.get(&Group::Workers);
    let timeout_s = workers.map_or(GroupSpec::DEFAULT_TIMEOUT_S, |workers| workers.timeout_s);
    let target_s = workers.map_or(GroupSpec::DEFAULT_TARGET_S, |workers| workers.target_s);
    let times = [("timeout_s", timeout_s), ("target_s", target_s)];
    times.map(|(name, seconds)| (name.to_owned(), seconds.to_string())).into()
}

/// `join` says whether an empty disk may create the quorum, or must join the one that exists.
fn quorum_params(state: &ClusterState, id: &SlotId) -> HashMap<String, String> {
    let served = state.ensembles.get(&id.role).is_some_and(|ensemble| ensemble.config_version > 0);
    let join = if served { "member" } else { "founder" };
    HashMap::from([("join".to_owned(), join.to_owned())])
}

fn zookeeper_params(
    state: &ClusterState,
    obs: &Observations,
    id: &SlotId,
) -> HashMap<String, String> {
    let mut params = HashMap::new();
    if let Some((join, list)) = zookeeper::start_list(state, obs, id) {
        let name = match join {
            JoinMode::Founder => "founder",
            JoinMode::Member => "member",
            JoinMode::MemberWithoutQuorum => "member-without-quorum",
            JoinMode::Observer => "observer",
        };
        let lines: Vec<String> = list
            .iter()
            .map(|(member, address, votes)| server_line(*member, address, *votes))
            .collect();
        params.insert("join".to_owned(), name.to_owned());
        let version = state.ensembles.get(&id.role).map_or(0, |ensemble| ensemble.config_version);
        params.insert("epoch".to_owned(), (version >> 32).to_string());
        params.insert("ensemble".to_owned(), lines.join("\n"));
        params.insert("initialize".to_owned(), (join == JoinMode::Founder).to_string());
    }
    if let Some(revision) = state.slots.get(id).and_then(|slot| slot.reset) {
        params.insert("reset".to_owned(), revision.0.to_string());
    }
    params
}

/// Formats one line of ZooKeeper's member list (ports as in `roles/zookeeper`).
pub fn server_line(member: u32, address: &str, votes: bool) -> String {
    let kind = if votes { "participant" } else { "observer" };
    format!("server.{member}={address}:2888:3888:{kind};{address}:{ZOOKEEPER_PORT}")
}

#[cfg(test)]
mod tests {
    use vp_cluster::{Command, RoleSpec, Spec, planner, reconcile};

    use super::*;

    /// Builds one node that holds an ensemble of one and one worker.
    fn placed() -> (ClusterState, Observations) {
        let role = |fencing, membership, volume| RoleSpec {
            min: 1,
            pref: 1,
            max: 1,
            fencing,
            fenced_sinks: false,
            volume,
            membership,
            after: Vec::new(),
            needs: Vec::new(),
            spread_zones: false,
            memory_mib: 10,
            group: Group::Core,
            per_node: false,
            removed: false,
        };
        let roles = [
            ("zookeeper".into(), role(Fencing::Quorum, Membership::ZooKeeper, true)),
            ("worker".into(), role(Fencing::Disposable, Membership::None, false)),
            ("etcd".into(), role(Fencing::Quorum, Membership::None, true)),
        ];
        let mut state = ClusterState::default();
        let mut obs = Observations::default();
        obs.nodes.entry("i-1".into()).or_default().last_heartbeat_ms = Some(0);
        let node = Command::RegisterNode {
            node: "i-1".into(),
            address: "127.37.1.20".to_owned(),
            zone: "a".into(),
            group: Group::Core,
            instance_type: "t".to_owned(),
            image: "ami-1".to_owned(),
            memory_mib: 100,
            cpu_millis: 1000,
            agent_version: "1".to_owned(),
        };
        vp_cluster::apply(
            &mut state,
            1,
            0,
            &Command::SetSpec { spec: Spec { roles: roles.into(), ..Spec::default() } },
        )
        .unwrap();
        vp_cluster::apply(&mut state, 2, 0, &node).unwrap();
        let plan = planner::plan(&state, &obs).0;
        vp_cluster::apply(&mut state, 3, 0, &Command::Plan(plan)).unwrap();
        (state, obs)
    }

    fn assignment(state: &ClusterState, obs: &Observations, role: &str) -> v1::Assignment {
        let mut assignments = compute(state, obs, 4).assignments;
        assignments
            .remove(&NodeId::from("i-1"))
            .unwrap_or_default()
            .into_iter()
            .find(|assignment| assignment.slot.as_ref().is_some_and(|slot| slot.role == role))
            .unwrap()
    }

    #[test]
    fn a_node_gets_its_assignments_and_all_members() {
        let (state, obs) = placed();
        let computed = compute(&state, &obs, 4);
        assert_eq!(
            (
                computed.term,
                computed.revision,
                computed.assignments[&NodeId::from("i-1")].len(),
                computed.members.len()
            ),
            (4, 3, 3, 3)
        );
        assert!(
            computed
                .members
                .iter()
                .all(|member| member.address == "127.37.1.20" && member.generation == 3)
        );
        assert_eq!(computed.assignments.len(), 1, "nobody else holds anything");
    }

    #[test]
    fn the_slots_of_workers_are_not_members() {
        let (mut state, _) = placed();
        state.nodes.get_mut(&NodeId::from("i-1")).unwrap().group = Group::Workers;
        assert_eq!(members(&state), []);
    }

    #[test]
    fn a_slot_starts_only_when_its_gate_is_open_and_says_what_it_waits_for() {
        let (mut state, obs) = placed();
        let worker = assignment(&state, &obs, "worker");
        assert!(worker.start && worker.waiting_on.is_empty());
        assert_eq!(worker.params["timeout_s"], "300");
        let zookeeper = assignment(&state, &obs, "zookeeper");
        assert!(!zookeeper.start);
        assert_eq!(zookeeper.waiting_on, "its volume is being created");
        state.slots.get_mut(&SlotId::new("worker", 1)).unwrap().releasing = true;
        let leaving = assignment(&state, &obs, "worker");
        assert!(leaving.stop && !leaving.start);
    }

    #[test]
    fn an_empty_disk_creates_a_quorum_only_once() {
        let (mut state, obs) = placed();
        let mut index = 3;
        let mut record_facts = |state: &mut ClusterState| {
            for fact in reconcile::facts(state, &obs) {
                index += 1;
                vp_cluster::apply(state, index, 0, &fact).unwrap();
            }
        };
        record_facts(&mut state);
        assert_eq!(assignment(&state, &obs, "etcd").params["join"], "founder");
        let slot = SlotId::new("etcd", 1);
        state.slots.get_mut(&slot).unwrap().initialized = true;
        record_facts(&mut state);
        // Its disk is lost.
        state.slots.get_mut(&slot).unwrap().initialized = false;
        assert_eq!(assignment(&state, &obs, "etcd").params["join"], "member");
    }

    #[test]
    fn only_founders_get_the_list_of_founders_and_initialize() {
        let (mut state, obs) = placed();
        let founding = zookeeper::bootstrap(&state, &"zookeeper".into()).unwrap();
        vp_cluster::apply(&mut state, 4, 0, &founding).unwrap();
        let params = assignment(&state, &obs, "zookeeper").params;
        assert_eq!(params["join"], "founder");
        assert_eq!(params["initialize"], "true");
        assert_eq!(params["ensemble"], server_line(1, "127.37.1.20", true));
        state.slots.get_mut(&SlotId::new("zookeeper", 1)).unwrap().initialized = true;
        let params = assignment(&state, &obs, "zookeeper").params;
        assert_eq!((params["join"].as_str(), params["initialize"].as_str()), ("member", "false"));
    }
}
