//! Compares the spec of `config.yaml` with the one that runs, and applies it. Only the leader knows
//! the latter, because `vpctl scale` and `vpctl apply` do not change the stack.

use std::collections::BTreeMap;

use serde::Serialize;
use serde_json::Value;
use vp_catalogue::CatalogueError;
use vp_cluster::{ClusterState, Command, RoleSpec, Spec};
use vp_common::snapshot;
use vp_common::user_data::{AutoScalingGroup, SpecFile};
use vp_proto::v1::{ApplyRequest, SaveSnapshotRequest};

use super::cloud::Cloud;
use crate::changes::Change;
use crate::cluster::{Client, Cluster, new_request_id};
use crate::error::DeployError;
use crate::recovery::Recovery;
use crate::roles::parse_catalogue;
use crate::settings::{StackSettings, list_auto_scaling_groups};

const UNREAD_WARNING: &str = "No leader answers, so the spec is compared with the last deployment. \
                              If the running one differs, `up` stops before it changes the spec.";
/// What a plan shows for a role that leaves the spec.
const REMOVED: &str = "removed; its volumes stay";

/// The part of a plan that concerns the spec.
pub struct SpecPlan {
    pub changes: Vec<Change>,
    pub warning: Option<String>,
}

impl SpecPlan {
    /// A missing leader is no error, because the deployment may be what brings it back.
    ///
    /// # Errors
    /// The leader would refuse the spec of `target`.
    pub async fn build(
        cloud: &Cloud,
        target: &StackSettings,
        current: Option<&StackSettings>,
        recovery: &Recovery,
    ) -> Result<Self, DeployError> {
        let groups = list_auto_scaling_groups(&cloud.deployment.names, &target.zones);
        let mut state = ClusterState::default();
        let mut warning = None;

        if let Some(current) = current {
            if let Some(running) = find_running_state(cloud, recovery).await {
                state = running;
            } else {
                // This release may lack a role of the last deployment. Then all is shown as new.
                let deployed = build_spec(&current.spec, &groups, &Spec::default());
                state.spec = deployed.unwrap_or_default();
                warning = Some(UNREAD_WARNING.to_owned());
            }
        }
        Ok(Self { changes: try_spec(state, &target.spec, &groups)?, warning })
    }
}

/// Gives the leader the spec of `target`.
///
/// # Errors
/// Fails if that would make a change which is not among the `planned` ones.
pub async fn apply(
    cloud: &Cloud,
    cluster: &Cluster,
    target: &StackSettings,
    planned: &[Change],
) -> Result<(), DeployError> {
    let groups = list_auto_scaling_groups(&cloud.deployment.names, &target.zones);
    let state = fetch_state(cluster).await?;
    // A leader that has not applied its first spec yet has nothing that could be undone.
    if !state.spec.roles.is_empty() {
        check_planned(&try_spec(state, &target.spec, &groups)?, planned)?;
    }

    let yaml = serde_saphyr::to_string(&target.spec)
        .map_err(|error| DeployError::unusable("spec", &error))?;
    let request = ApplyRequest { yaml, request_id: new_request_id() };
    cluster.call_leader("apply", Client::apply, request).await?;
    Ok(())
}

/// Returns the leader's state, if there is a leader and it has a spec.
async fn find_running_state(cloud: &Cloud, recovery: &Recovery) -> Option<ClusterState> {
    if recovery.restore.is_some() {
        return None;
    }
    let cluster = cloud.connect_to_cluster().await.ok()?;
    let state = fetch_state(&cluster).await.ok()?;
    (!state.spec.roles.is_empty()).then_some(state)
}

/// The spec alone would not do, because some of the leader's rules depend on slots and volumes.
async fn fetch_state(cluster: &Cluster) -> Result<ClusterState, DeployError> {
    let what = "the leader's state";
    let saved =
        cluster.call_leader("snapshot", Client::save_snapshot, SaveSnapshotRequest {}).await?;
    let (_, state) = snapshot::parse(&saved.file)
        .map_err(|reason| DeployError::Unusable { what: what.to_owned(), reason })?;
    serde_json::from_slice(state).map_err(|error| DeployError::unusable(what, &error))
}

fn build_spec(
    wanted: &SpecFile,
    groups: &[AutoScalingGroup],
    running: &Spec,
) -> Result<Spec, CatalogueError> {
    vp_catalogue::build_spec(&parse_catalogue()?, wanted, groups, running)
}

/// Does to a copy of the state what the leader would do, and returns the changes.
fn try_spec(
    mut state: ClusterState,
    wanted: &SpecFile,
    groups: &[AutoScalingGroup],
) -> Result<Vec<Change>, DeployError> {
    let refuse = |problem: String| {
        let advice =
            "`vpctl cloud up` applies the spec of config.yaml, so make that fit the cluster";
        DeployError::with_advice(problem, advice)
    };
    let spec =
        build_spec(wanted, groups, &state.spec).map_err(|error| refuse(error.to_string()))?;
    let changes = list_changes(&state.spec, &spec);

    // A resize changes the types before the spec is applied.
    for (group, settings) in &spec.groups {
        if let Some(running) = state.spec.groups.get_mut(group) {
            running.instance_type.clone_from(&settings.instance_type);
        }
    }
    let index = state.revision.0 + 1;
    vp_cluster::apply(&mut state, index, 0, &Command::SetSpec { spec })
        .map_err(|rejection| refuse(rejection.to_string()))?;
    Ok(changes)
}

/// The operator has not agreed to undo what was changed after the plan, or was unknown to it.
fn check_planned(changes: &[Change], planned: &[Change]) -> Result<(), DeployError> {
    let Some(unplanned) = changes.iter().find(|change| !planned.contains(change)) else {
        return Ok(());
    };

    let Change { what, from, to } = unplanned;
    let from = from.as_deref().unwrap_or("none");
    Err(DeployError::with_advice(
        format!("the spec is not applied, because the plan did not show {what}: {from} → {to}"),
        "run `vpctl cloud up` again, which shows all differences",
    ))
}

/// Lists all differences but the instance types, which a plan takes from the launch templates.
fn list_changes(running: &Spec, target: &Spec) -> Vec<Change> {
    let mut changes = Vec::new();
    let mut compare = |what: String, from: Option<String>, to: String| {
        if from.as_ref() != Some(&to) {
            changes.push(Change { what, from, to });
        }
    };

    let mut old_details = describe_details(running);
    let new_details = describe_details(target);
    for (group, new) in &target.groups {
        let from = running.groups.get(group).map(|old| format!("{} to {}", old.min, old.max));
        compare(format!("{group} size"), from, format!("{} to {}", new.min, new.max));
    }
    for (name, new) in &target.roles {
        let from = running.roles.get(name).map(describe_slots);
        compare(format!("{name} slots"), from, describe_slots(new));
    }
    for (name, old) in &running.roles {
        if !old.removed && !target.roles.contains_key(name) {
            compare(format!("{name} slots"), Some(describe_slots(old)), REMOVED.to_owned());
        }
    }

    // The details of a new role or cluster would only hide what matters.
    for (what, to) in new_details {
        if let Some(from) = old_details.remove(&what) {
            compare(what, Some(from), to);
        }
    }
    changes
}

fn describe_slots(role: &RoleSpec) -> String {
    let RoleSpec { min, pref, max, group, .. } = role;
    if role.per_node {
        format!("one on each node of {group}")
    } else {
        format!("min {min}, pref {pref}, max {max}")
    }
}

/// Returns all other values of a spec by name, such as `kafka memory_mib`. They are taken from its
/// serialized form, so that a new field cannot be forgotten here.
fn describe_details(spec: &Spec) -> BTreeMap<String, String> {
    let Spec { roles, groups, volume_wait_ms, policy } = spec;
    let mut details = BTreeMap::new();
    if roles.is_empty() {
        return details;
    }

    details.insert("volume_wait_ms".to_owned(), volume_wait_ms.to_string());
    details.extend(describe_fields("", policy));
    for (group, settings) in groups {
        details.extend(describe_fields(&format!("{group} "), settings));
    }
    for (name, role) in roles {
        details.extend(describe_fields(&format!("{name} "), role));
    }
    details
}

fn describe_fields(prefix: &str, value: &impl Serialize) -> Vec<(String, String)> {
    const SHOWN_ELSEWHERE: [&str; 4] = ["min", "pref", "max", "instance_type"];

    let Ok(Value::Object(fields)) = serde_json::to_value(value) else { return Vec::new() };
    let details = fields.into_iter().filter(|(name, _)| !SHOWN_ELSEWHERE.contains(&name.as_str()));
    let describe = |value: Value| value.to_string().replace('"', "");
    details.map(|(name, value)| (format!("{prefix}{name}"), describe(value))).collect()
}

#[cfg(test)]
mod tests {
    use vp_cluster::{Group, Volume};

    use super::*;
    use crate::{Config, Names};

    fn list_groups() -> Vec<AutoScalingGroup> {
        let names = Names { cluster: "vp".into(), account: "1".into(), region: "r".into() };
        list_auto_scaling_groups(&names, &["a", "b", "c"].map(str::to_owned))
    }

    /// Returns the state of a cluster that was deployed with this `config.yaml`.
    fn deploy(config: &str) -> ClusterState {
        let wanted = Config::parse(config).unwrap().spec();
        let spec = build_spec(&wanted, &list_groups(), &Spec::default()).unwrap();
        let mut state = ClusterState::default();
        vp_cluster::apply(&mut state, 1, 0, &Command::SetSpec { spec }).unwrap();
        state
    }

    fn plan(state: ClusterState, config: &str) -> Result<Vec<Change>, DeployError> {
        try_spec(state, &Config::parse(config).unwrap().spec(), &list_groups())
    }

    #[test]
    fn an_unchanged_spec_has_no_changes_and_neither_has_one_with_another_type() {
        for config in ["", "groups: {core: {type: m5.large}}"] {
            assert_eq!(plan(deploy(""), config).unwrap(), []);
        }
    }

    #[test]
    fn a_plan_shows_that_it_undoes_vpctl_scale() {
        let mut state = deploy("");
        let core = Command::SetGroupBounds { group: Group::Core, min: 5, max: 5 };
        vp_cluster::apply(&mut state, 2, 0, &core).unwrap();
        let zookeeper = Command::Scale { role: "zookeeper".into(), pref: 5 };
        vp_cluster::apply(&mut state, 3, 0, &zookeeper).unwrap();

        let expected = [
            Change::new("core size", Some("5 to 5"), "3 to 3"),
            Change::new("zookeeper slots", Some("min 3, pref 5, max 5"), "min 3, pref 3, max 5"),
        ];
        assert_eq!(plan(state.clone(), "").unwrap(), expected);
        let adopted = "{groups: {core: {min: 5}}, zookeeper_pref_nodes: 5}";
        assert_eq!(plan(state, adopted).unwrap(), []);
    }

    #[test]
    fn a_role_that_config_yaml_omits_is_removed() {
        let with_redis = "roles: {redis: {pref: 2}}";
        let slots = "min 1, pref 2, max 2";
        let added = Change::new("redis slots", None, slots);
        assert_eq!(plan(deploy(""), with_redis).unwrap(), [added]);

        let removed = Change::new("redis slots", Some(slots), REMOVED);
        assert_eq!(plan(deploy(with_redis), "").unwrap(), [removed]);
    }

    #[test]
    fn a_plan_shows_changed_definitions_of_roles_and_all_other_settings() {
        let mut state = deploy("groups: {workers: {idle_s: 10}}");
        state.spec.policy.max_evictions_per_minute = 1;
        state.spec.volume_wait_ms = 2;
        let kafka = state.spec.roles.get_mut(&"kafka".into()).unwrap();
        let memory_mib = std::mem::replace(&mut kafka.memory_mib, 3);
        kafka.after.clear();
        kafka.spread_zones = false;

        let expected = [
            Change::new("kafka after", Some("[]"), "[zookeeper]"),
            Change::new("kafka memory_mib", Some("3"), &memory_mib.to_string()),
            Change::new("kafka spread_zones", Some("false"), "true"),
            Change::new("max_evictions_per_minute", Some("1"), "12"),
            Change::new("volume_wait_ms", Some("2"), "600000"),
            Change::new("workers idle_s", Some("10"), "120"),
        ];
        assert_eq!(plan(state, "").unwrap(), expected);
    }

    #[test]
    fn a_plan_is_refused_if_the_leader_would_refuse_it_because_of_its_volumes() {
        let mut state = deploy("groups: {core: {min: 5}}");
        for name in ["kafka-1", "kafka-2"] {
            let slot = state.slots.get_mut(&name.parse().unwrap()).unwrap();
            slot.volume = Some(Volume { id: name.into(), zone: "a".into() });
        }

        let refused = plan(state, "").unwrap_err().to_string();
        assert!(refused.contains("no node for the volume of kafka-2"), "{refused}");
    }

    #[test]
    fn only_what_the_plan_has_shown_is_applied() {
        let planned = [Change::new("core size", Some("4 to 4"), "3 to 3")];
        assert!(check_planned(&planned, &planned).is_ok());
        assert!(check_planned(&[], &planned).is_ok());

        let scaled_meanwhile = Change::new("core size", Some("5 to 5"), "3 to 3");
        let refused = check_planned(&[scaled_meanwhile], &planned).unwrap_err().to_string();
        assert!(refused.contains("core size: 5 to 5 → 3 to 3"), "{refused}");
    }
}
