//! Turns a spec as operators write it into the replicated one, with the definitions from the role
//! catalogue: fencing, volume, membership, start order and placement. The leader and
//! `vpctl cloud up` share this code, so that a plan shows what the leader will do.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
};

use vp_cluster::{
    ClusterState, Command, Fencing, Group, GroupSpec, Membership, Policy, Rejection, RoleName,
    RoleSpec, Spec, Zone,
};
use vp_common::{
    role::{self, Role, Spread},
    user_data::{AutoScalingGroup, Count, SpecFile},
};

/// The `role.yaml` of each role, by name.
pub type Catalogue = BTreeMap<String, Role>;

#[derive(Debug, thiserror::Error)]
pub enum CatalogueError {
    #[error("cannot read {path}")]
    Read { path: PathBuf, source: std::io::Error },
    #[error("{path}: {reason}")]
    Bad { path: PathBuf, reason: String },
    #[error(
        "the spec contains the role '{role}', which the catalogue in roles/ does not have; \
         it has: {known}"
    )]
    Unknown { role: String, known: String },
    /// Otherwise a cluster would try to initialize itself from the same empty spec for ever.
    #[error(
        "the spec contains no role; \
         name at least one, for example roles: {{zookeeper: {{pref: 3}}}}"
    )]
    Empty,
    #[error("{0}: pref is missing; it is the number of slots")]
    NoCount(String),
    #[error("{0} runs once on each node of its group, so it has no counts: write '{0}: {{}}'")]
    PerNodeCount(String),
    #[error("the spec contains the group '{0}'; there are only core and workers")]
    UnknownGroup(String),
    #[error("{0}: type is missing, for example t3.small")]
    NoType(Group),
    #[error("{0} needs one Auto Scaling group in the user data, or one for each of its zones")]
    AutoScalingGroups(Group),
    #[error(transparent)]
    Unusable(#[from] Rejection),
}

pub fn group(group: role::Group) -> Group {
    match group {
        role::Group::Core => Group::Core,
        role::Group::Workers => Group::Workers,
    }
}

/// Works like [`changed_spec`], for a cluster that does not exist yet. Its groups have no zones.
pub fn spec(directory: &Path, wanted: &SpecFile) -> Result<Spec, CatalogueError> {
    build_first_spec(&read(directory)?, wanted)
}

fn build_first_spec(catalogue: &Catalogue, wanted: &SpecFile) -> Result<Spec, CatalogueError> {
    let auto_scaling = [role::Group::Core, role::Group::Workers].map(|group| AutoScalingGroup {
        name: String::new(),
        group,
        zone: None,
    });
    build_spec(catalogue, wanted, &auto_scaling, &Spec::default())
}

/// Works like [`build_spec`], with the catalogue in `directory`.
pub fn changed_spec(
    directory: &Path,
    wanted: &SpecFile,
    auto_scaling: &[AutoScalingGroup],
    current: &Spec,
) -> Result<Spec, CatalogueError> {
    build_spec(&read(directory)?, wanted, auto_scaling, current)
}

/// Combines a spec file with the catalogue into the replicated spec. A group or a type that the
/// file omits stays as in `current`.
pub fn build_spec(
    catalogue: &Catalogue,
    wanted: &SpecFile,
    auto_scaling: &[AutoScalingGroup],
    current: &Spec,
) -> Result<Spec, CatalogueError> {
    let mut counts: BTreeMap<String, Count> = wanted.roles.clone();
    let flat =
        (wanted.zookeeper_min_nodes, wanted.zookeeper_pref_nodes, wanted.zookeeper_max_nodes);
    if flat != (None, None, None) {
        let count = counts.entry("zookeeper".to_owned()).or_default();
        count.min = flat.0.or(count.min);
        count.pref = flat.1.or(count.pref).or(Some(3));
        count.max = flat.2.or(count.max);
    }
    if counts.is_empty() {
        return Err(CatalogueError::Empty);
    }
    let mut roles = BTreeMap::new();
    for (name, count) in &counts {
        let Some(file) = catalogue.get(name) else {
            let known = catalogue.keys().cloned().collect::<Vec<_>>().join(", ");
            return Err(CatalogueError::Unknown { role: name.clone(), known });
        };
        let blame_file = |reason: &str| CatalogueError::Bad {
            path: Path::new("roles").join(name).join("role.yaml"),
            reason: reason.to_owned(),
        };
        if !role::is_name(name) {
            return Err(blame_file(role::NAME_RULE));
        }
        let resources = file.resources.ok_or_else(|| blame_file("resources are missing"))?;
        let has_keys = !(file.certificates.is_empty() && file.shared_keys.is_empty());
        if file.group == role::Group::Workers && has_keys {
            let reason = "workers get no certificates or shared keys: use the group core";
            return Err(blame_file(reason));
        }
        let pref = match (file.per_node, count) {
            (true, Count { min: None, pref: None, max: None }) => 0,
            (true, _) => return Err(CatalogueError::PerNodeCount(name.clone())),
            (false, _) => count.pref.ok_or_else(|| CatalogueError::NoCount(name.clone()))?,
        };
        // A role that this cluster does not run must not block the start. One that it runs stays a
        // dependency, so that its removal is refused.
        let after = file.after.iter().map(|needed| RoleName(needed.clone()));
        let after = after
            .filter(|needed| counts.contains_key(&needed.0) || current.roles.contains_key(needed));
        let needs = file.needs.iter().map(|need| match need {
            role::Need::S3 => vp_cluster::Need::S3,
            role::Need::Kafka => vp_cluster::Need::Kafka,
        });
        let role = RoleSpec {
            min: count.min.unwrap_or(pref.min(1)),
            pref,
            max: count.max.unwrap_or(pref),
            group: group(file.group),
            per_node: file.per_node,
            fencing: match file.fencing {
                role::Fencing::Exclusive => Fencing::Exclusive,
                role::Fencing::Quorum => Fencing::Quorum,
                role::Fencing::Disposable => Fencing::Disposable,
            },
            fenced_sinks: file.fenced_sinks,
            volume: file.volume,
            membership: match file.membership {
                role::Membership::None => Membership::None,
                role::Membership::Zookeeper => Membership::ZooKeeper,
                role::Membership::Kafka => Membership::Kafka,
            },
            after: after.collect(),
            needs: needs.collect(),
            spread_zones: file.spread == Spread::Zone,
            memory_mib: resources.memory_mib,
            removed: false,
        };
        roles.insert(RoleName(name.clone()), role);
    }
    let policy =
        wanted.max_evictions_per_minute.map_or_else(Policy::default, |max_evictions_per_minute| {
            Policy { max_evictions_per_minute }
        });
    let groups = groups(wanted, auto_scaling, current)?;
    Ok(Spec { roles, groups, volume_wait_ms: wanted.volume_wait_ms, policy })
}

fn groups(
    wanted: &SpecFile,
    auto_scaling: &[AutoScalingGroup],
    current: &Spec,
) -> Result<BTreeMap<Group, GroupSpec>, CatalogueError> {
    let mut groups = current.groups.clone();
    for (name, file) in &wanted.groups {
        let node_group = Group::OF_NODES.into_iter().find(|group| group.to_string() == *name);
        let node_group = node_group.ok_or_else(|| CatalogueError::UnknownGroup(name.clone()))?;
        let current_type = current.groups.get(&node_group).map(|current| &current.instance_type);
        let instance_type =
            file.kind.as_ref().or(current_type).ok_or(CatalogueError::NoType(node_group))?;
        let entries: Vec<_> =
            auto_scaling.iter().filter(|entry| group(entry.group) == node_group).collect();
        let zones: BTreeSet<Zone> =
            entries.iter().filter_map(|entry| entry.zone.clone().map(Zone)).collect();
        if entries.len() != zones.len().max(1) {
            return Err(CatalogueError::AutoScalingGroups(node_group));
        }
        let spec = GroupSpec {
            instance_type: instance_type.clone(),
            min: file.min,
            max: file.max,
            zones: zones.into_iter().collect(),
            target_s: file.target_s.unwrap_or(GroupSpec::DEFAULT_TARGET_S),
            idle_s: file.idle_s.unwrap_or(GroupSpec::DEFAULT_IDLE_S),
            timeout_s: file.timeout_s.unwrap_or(GroupSpec::DEFAULT_TIMEOUT_S),
        };
        groups.insert(node_group, spec);
    }
    Ok(groups)
}

/// Checks whether a new cluster can start with this spec.
pub fn check(catalogue: &Catalogue, wanted: &SpecFile) -> Result<(), CatalogueError> {
    let spec = build_first_spec(catalogue, wanted)?;
    vp_cluster::apply(&mut ClusterState::default(), 1, 0, &Command::SetSpec { spec })?;
    Ok(())
}

/// Reads every role of the catalogue, by name.
///
/// # Errors
/// A role.yaml cannot be read or is invalid.
pub fn read(directory: &Path) -> Result<Catalogue, CatalogueError> {
    let mut roles = BTreeMap::new();
    for (name, path) in role::files(directory)
        .map_err(|source| CatalogueError::Read { path: directory.to_owned(), source })?
    {
        let text = std::fs::read_to_string(&path)
            .map_err(|source| CatalogueError::Read { path: path.clone(), source })?;
        roles.insert(
            name,
            vp_common::parse_yaml(&text).map_err(|reason| CatalogueError::Bad { path, reason })?,
        );
    }
    Ok(roles)
}

#[cfg(test)]
mod tests {
    use super::*;

    const KAFKA: &str = "fencing: quorum\nvolume: true\nmembership: kafka\nafter: [zookeeper]\n\
                         spread: zone\nresources: {memory_mib: 700}\n";
    const ZOOKEEPER: &str =
        "fencing: quorum\nmembership: zookeeper\nresources: {memory_mib: 200}\n";

    fn catalogue(files: &[(&str, &str)]) -> tempfile::TempDir {
        let directory = tempfile::tempdir().unwrap();
        for (name, text) in files {
            std::fs::create_dir(directory.path().join(name)).unwrap();
            std::fs::write(directory.path().join(name).join("role.yaml"), text).unwrap();
        }
        directory
    }

    fn wanted(names: &[&str]) -> SpecFile {
        SpecFile {
            roles: names
                .iter()
                .map(|name| ((*name).to_owned(), Count { pref: Some(3), ..Count::default() }))
                .collect(),
            ..SpecFile::default()
        }
    }

    #[test]
    fn a_role_combines_its_directory_and_the_spec() {
        let directory = catalogue(&[("kafka", KAFKA), ("zookeeper", ZOOKEEPER)]);
        let spec = spec(directory.path(), &wanted(&["kafka", "zookeeper"])).unwrap();
        let kafka = &spec.roles[&RoleName("kafka".to_owned())];
        assert_eq!((kafka.min, kafka.pref, kafka.max), (1, 3, 3));
        assert_eq!(
            (kafka.fencing, kafka.membership, kafka.volume, kafka.spread_zones),
            (Fencing::Quorum, Membership::Kafka, true, true)
        );
        assert_eq!((&kafka.after[..], kafka.memory_mib), (&["zookeeper".into()][..], 700));
    }

    #[test]
    fn a_role_that_is_not_wanted_gates_nothing() {
        let directory = catalogue(&[("kafka", KAFKA), ("zookeeper", ZOOKEEPER)]);
        assert_eq!(
            spec(directory.path(), &wanted(&["kafka"])).unwrap().roles
                [&RoleName("kafka".to_owned())]
                .after,
            []
        );
    }

    #[test]
    fn a_role_that_runs_stays_a_dependency_so_that_its_removal_is_refused() {
        let directory = catalogue(&[("kafka", KAFKA), ("zookeeper", ZOOKEEPER)]);
        let both = spec(directory.path(), &wanted(&["kafka", "zookeeper"])).unwrap();
        let spec = changed_spec(directory.path(), &wanted(&["kafka"]), &[], &both).unwrap();

        let mut state = ClusterState { spec: both, ..ClusterState::default() };
        let refused = vp_cluster::apply(&mut state, 1, 0, &Command::SetSpec { spec }).unwrap_err();
        let expected = "zookeeper cannot be removed, because kafka needs it";
        assert!(refused.to_string().contains(expected), "{refused}");
    }

    #[test]
    fn the_flat_zookeeper_keys_win_over_the_roles_own() {
        let directory = catalogue(&[("zookeeper", ZOOKEEPER)]);
        let flat = SpecFile {
            zookeeper_min_nodes: Some(3),
            zookeeper_pref_nodes: Some(5),
            zookeeper_max_nodes: Some(7),
            ..wanted(&["zookeeper"])
        };
        let role =
            spec(directory.path(), &flat).unwrap().roles[&RoleName("zookeeper".to_owned())].clone();
        assert_eq!((role.min, role.pref, role.max), (3, 5, 7));
    }

    #[test]
    fn a_group_has_the_zones_of_the_user_data_and_keeps_what_a_file_omits() {
        let directory = catalogue(&[("zookeeper", ZOOKEEPER)]);
        let auto_scaling: Vec<AutoScalingGroup> = vp_common::parse_yaml(
            "[{name: a, group: core, zone: a}, {name: b, group: core, zone: b}, \
              {name: w, group: workers}]",
        )
        .unwrap();
        let changed = |groups: &str, auto_scaling: &[AutoScalingGroup], current: &Spec| {
            let text = format!("{{zookeeper_pref_nodes: 3, groups: {{{groups}}}}}");
            changed_spec(
                directory.path(),
                &vp_common::parse_yaml(&text).unwrap(),
                auto_scaling,
                current,
            )
        };
        let both = "core: {type: c, min: 3, max: 3}, workers: {type: w, min: 0, max: 4}";
        let first = changed(both, &auto_scaling, &Spec::default()).unwrap();
        assert_eq!(first.groups[&Group::Core].zones, ["a".into(), "b".into()]);
        let second = changed("workers: {min: 1, max: 9}", &auto_scaling, &first).unwrap();
        assert_eq!(second.groups[&Group::Core], first.groups[&Group::Core]);
        let workers = &second.groups[&Group::Workers];
        assert_eq!((workers.instance_type.as_str(), workers.max, workers.zones.len()), ("w", 9, 0));
        for (groups, message) in [
            ("core: {min: 3, max: 3}", "type is missing"),
            ("edge: {type: c, min: 3, max: 3}", "only core and workers"),
            (both, "workers needs one Auto Scaling group"),
        ] {
            let refused = changed(groups, &auto_scaling[..2], &Spec::default()).unwrap_err();
            assert!(refused.to_string().contains(message), "{refused}");
        }
    }

    #[test]
    fn a_wrong_file_is_refused_by_its_path_and_an_unknown_role_with_what_there_is() {
        for (text, message) in [
            ("fencing: gentle\nresources: {memory_mib: 1}\n", "gentle"),
            (
                "fencing: quorum\nmembership: etcd\nresources: {memory_mib: 1}\n",
                "allowed: none, zookeeper, kafka",
            ),
            ("fencing: quorum\n", "resources"),
            (
                "fencing: disposable\ngroup: workers\nshared_keys: [k]\nresources: {memory_mib: 1}",
                "workers get no certificates or shared keys",
            ),
            ("fencing: [", "role.yaml"),
        ] {
            let refused = spec(catalogue(&[("odd", text)]).path(), &wanted(&["odd"]))
                .unwrap_err()
                .to_string();
            assert!(
                refused.contains(message) && refused.contains("odd/role.yaml"),
                "{text}: {refused}"
            );
        }
        let directory = catalogue(&[("kafka", KAFKA)]);
        let refused = spec(directory.path(), &wanted(&["kafak"])).unwrap_err().to_string();
        assert!(refused.contains("'kafak'") && refused.contains("it has: kafka"), "{refused}");
    }
}
