//! The operators' view and changes of the groups: their size, instance type and image.

use tonic::Status;
use vp_aws::{
    autoscaling::Groups,
    ec2::{Compute, Image, InstanceType},
};
use vp_cluster::{
    ClusterState, Command, Group, Launch, Observations, Rejection, Resize, ResizeStatus,
    apply::version,
    coordinators::resize,
    groups::{self, GroupReport},
    instance_types::{self, Needs, Offer},
};
use vp_proto::{
    status::{self, Demand, GroupExplanation, GroupStatus, ResizePhase},
    v1,
};

use super::{
    mutations::{MAX_NAME_BYTES, Mutation},
    not_done, rejected, translate_cloud_error,
    wire::{wire_event, wire_gate},
};
use crate::{
    controllers::{autoscaling::locate_groups, region::read_launch},
    leader::Leader,
};

fn parse_group(name: &str) -> Result<Group, Status> {
    name.parse::<Group>().map_err(|error| Status::not_found(error.to_string()))
}

/// Describes the node groups and then the coordinators, unless the spec has no groups.
pub fn statuses(leader: &Leader, state: &ClusterState, obs: &Observations) -> Vec<GroupStatus> {
    let mut reports = groups::report(state, obs);
    if !reports.is_empty() {
        let gates = leader.external.lock().coordinator_gates.clone();
        let mut coordinators = resize::report(state, &obs.auto_scaling, gates);
        // That report counts every voter as ready, whether or not it answers.
        let answering: u32 = obs.coordinators.iter().map(|peer| u32::from(peer.answers)).sum();
        coordinators.unhealthy = coordinators.ready.saturating_sub(answering);
        coordinators.ready -= coordinators.unhealthy;
        reports.push(coordinators);
    }
    reports.into_iter().map(wire_group).collect()
}

pub fn explain(
    leader: &Leader,
    state: &ClusterState,
    name: &str,
) -> Result<GroupExplanation, Status> {
    let group = parse_group(name)?;
    let obs = leader.observations();
    let status = statuses(leader, state, &obs).into_iter().find(|status| status.name == name);
    let status = status.ok_or_else(|| rejected(&Rejection::NoSuchGroup(group)))?;
    let sentences = match group {
        Group::Coordinators => vec![format!("{} of {} vote and stay", status.ready, status.size)],
        _ => groups::explain(state, &obs, group),
    };
    let history = state.events.iter().filter(|event| event.subject == name);
    Ok(GroupExplanation {
        group: status,
        sentences,
        history: history.map(|event| wire_event(event)).collect(),
    })
}

pub fn scale(state: &ClusterState, request: &v1::ScaleGroupRequest) -> Result<Mutation, Status> {
    let group = parse_group(&request.group)?;
    if group == Group::Coordinators {
        return Err(rejected(&vp_cluster::SpecError::CoordinatorsAsGroup.into()));
    }
    let current = state.spec.groups.get(&group);
    let current = current.ok_or_else(|| rejected(&Rejection::NoSuchGroup(group)))?;
    let min = request.min.unwrap_or(current.min);
    let max = request.max.unwrap_or(current.max);
    let nodes = if min == max { min.to_string() } else { format!("{min} to {max}") };
    let note = format!("{group} set to {nodes} nodes; see 'vpctl explain {group}'");
    Ok(Mutation::new(request.request_id.clone(), Command::SetGroupBounds { group, min, max }, note))
}

/// Checks a resize with EC2 and records it. The caller then changes the stack.
pub async fn resize(
    leader: &Leader,
    compute: &Compute,
    groups: &Groups,
    request: v1::ResizeRequest,
) -> Result<v1::ResizeAccepted, Status> {
    let group = parse_group(&request.group)?;
    let state = leader.current().await.map_err(|error| not_done(leader, error))?;
    let place = locate_groups(leader, &state).into_iter().find(|(_, (owner, _))| *owner == group);
    let is_managed = match group {
        Group::Coordinators => !state.spec.groups.is_empty(),
        _ => state.spec.groups.contains_key(&group),
    };
    let Some((template, _)) = place.filter(|_| is_managed) else {
        return Err(rejected(&Rejection::NoSuchGroup(group)));
    };
    let latest = state.groups.get(&group).and_then(|group| group.resize.as_ref());
    // A repeated request must not be computed again, because a second undo would go forward.
    if let Some(answer) = state.requests.answer(&request.request_id) {
        if let Some(rejection) = &answer.rejection {
            return Err(rejected(rejection));
        }
        let to = latest.map(|latest| wire_launch(&latest.to));
        return Ok(v1::ResizeAccepted { revision: answer.revision.0, to });
    }
    let from = read_launch(compute, groups, &template).await.map_err(translate_cloud_error)?;
    let to = choose_target(&request, &from, latest)?;
    let old_name = from.instance_types().next().unwrap_or_default();
    let answers = Answers {
        old_type: compute.instance_type(old_name).await.map_err(translate_cloud_error)?,
        new_types: compute.describe_offers(&to).await.map_err(translate_cloud_error)?,
        new_image: compute.describe_image(&to.image).await.map_err(translate_cloud_error)?,
    };
    // The state is read again, because an upgrade may have been finalized during these calls.
    check(&leader.state(), group, &to, answers)?;
    let request_id = Some(request.request_id).filter(|id| !id.is_empty());
    let command = Command::StartResize { group, from, to: to.clone() };
    let outcome = leader.propose_once(request_id, command).await;
    leader.wake.notify_one();
    let revision = outcome.map_err(|error| not_done(leader, error))?;
    Ok(v1::ResizeAccepted { revision, to: Some(wire_launch(&to)) })
}

/// What the request does not name stays as in an unfinished resize, or else as in the template.
fn choose_target(
    request: &v1::ResizeRequest,
    template: &Launch,
    latest: Option<&Resize>,
) -> Result<Launch, Status> {
    let v1::ResizeRequest { group, instance_type, image, undo, .. } = request;
    if *undo != (instance_type.is_empty() && image.is_empty()) {
        return Err(Status::invalid_argument("name a type, an image or both, or only undo"));
    }
    if instance_type.len().max(image.len()) > MAX_NAME_BYTES {
        return Err(Status::invalid_argument(format!("a name has at most {MAX_NAME_BYTES} bytes")));
    }
    if *undo {
        let never = || Status::failed_precondition(format!("{group} has no resize to undo"));
        return latest.map(|latest| latest.from.clone()).ok_or_else(never);
    }
    let unfinished = latest.filter(|latest| latest.status != ResizeStatus::Done);
    let mut to = unfinished.map_or(template, |latest| &latest.to).clone();
    for (field, given) in [(&mut to.instance_type, instance_type), (&mut to.image, image)] {
        if !given.is_empty() {
            field.clone_from(given);
        }
    }
    Ok(to)
}

/// EC2's answers about a resize, in which `None` stands for a name that it does not know.
struct Answers {
    old_type: Option<InstanceType>,
    new_types: Vec<Offer>,
    new_image: Option<Image>,
}

/// Returns the memory for one slot of each role of the group. A type that the group has, or had
/// before its latest resize, is exempt, so that a new image or an undo stays possible.
fn sum_role_memory_mib(state: &ClusterState, group: Group, to: &Launch) -> u32 {
    let current = state.spec.groups.get(&group).map(|spec| &spec.instance_type);
    let resize = state.groups.get(&group).and_then(|status| status.resize.as_ref());
    let previous = resize.map(|resize| &resize.from.instance_type);
    if [current, previous].contains(&Some(&to.instance_type)) {
        return 0;
    }

    let roles = state.spec.roles.values();
    let running = roles.filter(|role| role.group == group && (role.per_node || role.pref > 0));
    running.map(|role| role.memory_mib).fold(0, u32::saturating_add)
}

fn check(state: &ClusterState, group: Group, to: &Launch, answers: Answers) -> Result<(), Status> {
    let image = &to.image;
    let refuse = |reason: String| Err(Status::failed_precondition(reason));
    let Some(Image { name, architecture }) = answers.new_image else {
        return refuse(format!("the image {image} is unknown in this region"));
    };
    if let Some(supports) = version::parse_image_label(&name) {
        version::check_release(supports, state.apply_version).map_err(|error| rejected(&error))?;
    }

    let zones: Vec<_> = state.coordinators.slots.values().map(|slot| slot.zone.0.clone()).collect();
    let roles_mib = sum_role_memory_mib(state, group, to);
    let needs = Needs { group, architecture: &architecture, roles_mib, zones: &zones };
    let new_type = instance_types::check(&answers.new_types, needs)
        .map_err(|error| Status::failed_precondition(error.to_string()))?;

    if let Some(old) = answers.old_type.filter(|old| !old.architectures.contains(&architecture)) {
        return refuse(format!(
            "{image} has another architecture ({architecture}) than {group}: \
             choose a type and an image for {}",
            old.architectures.join(" or ")
        ));
    }
    let memory_mib = new_type.memory_mib;
    if group != Group::Coordinators {
        return groups::check_resize(state, group, memory_mib).map_err(|error| rejected(&error));
    }
    if state.coordinators.slots.len() < 3 {
        return refuse(
            "the only coordinator cannot be replaced: it alone has the state".to_owned(),
        );
    }
    Ok(())
}

fn wire_launch(launch: &Launch) -> v1::Launch {
    v1::Launch { instance_type: launch.instance_type.clone(), image: launch.image.clone() }
}

fn wire_group(report: GroupReport) -> GroupStatus {
    let resize = report.resize.map(|Resize { from, to, status }| {
        let (phase, halt) = match status {
            ResizeStatus::Running => (ResizePhase::Running, None),
            ResizeStatus::Halted(why) => (ResizePhase::Halted, Some(why.to_string())),
            ResizeStatus::Done => (ResizePhase::Done, None),
        };
        status::ResizeStatus {
            from: wire_launch(&from),
            to: wire_launch(&to),
            phase,
            halt,
            replaced: report.replaced,
            of: report.size,
        }
    });
    GroupStatus {
        name: report.group.to_string(),
        instance_type: report.instance_type,
        min: report.min,
        max: report.max,
        size: report.size,
        ready: report.ready,
        booting: report.booting,
        unhealthy: report.unhealthy,
        leaving: report.leaving,
        demand: report.demand.map(|demand| Demand {
            work_s: demand.work_s,
            tasks: demand.tasks,
            cores: demand.cores,
            wanted: demand.wanted,
        }),
        signal_age_ms: report.signal_age_ms,
        resize,
        gates: report.gates.iter().map(wire_gate).collect(),
        is_alarm: report.is_alarm,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn launch(instance_type: &str, image: &str) -> Launch {
        Launch { instance_type: instance_type.to_owned(), image: image.to_owned() }
    }

    fn describe(memory_mib: u32, architecture: &str) -> InstanceType {
        let architectures = vec![architecture.to_owned()];
        InstanceType { vcpus: 2, memory_mib, architectures, supports_uefi: true }
    }

    fn offer(description: Option<InstanceType>) -> Vec<Offer> {
        vec![Offer { name: "b".to_owned(), description, ..Offer::default() }]
    }

    #[test]
    fn only_a_new_type_must_have_room_for_all_roles() {
        let roles = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../roles");
        let file = "{groups: {core: {type: a, min: 3, max: 3}}, \
                    roles: {zookeeper: {pref: 3}, redis: {pref: 2}, spark-worker: {}}}";
        let spec = crate::catalogue::spec(&roles, &vp_common::parse_yaml(file).unwrap()).unwrap();
        let mut state = ClusterState { spec, ..ClusterState::default() };
        let group = Group::Core;
        let resize = Command::StartResize { group, from: launch("a", "1"), to: launch("b", "1") };
        vp_cluster::apply(&mut state, 1, 0, &resize).unwrap();

        let sum = |name| sum_role_memory_mib(&state, group, &launch(name, "2"));
        assert_eq!(["a", "b", "c"].map(sum), [0, 0, 240]);
    }

    #[test]
    fn a_request_changes_only_what_it_names() {
        let template = launch("t", "i");
        let from = launch("a", "1");
        let to = launch("b", "2");
        let resize = |status| Some(Resize { from: from.clone(), to: to.clone(), status });
        for (instance_type, image, undo, latest, expected) in [
            ("c", "", false, None, Some(launch("c", "i"))),
            ("", "3", false, resize(ResizeStatus::Done), Some(launch("t", "3"))),
            ("", "3", false, resize(ResizeStatus::Running), Some(launch("b", "3"))),
            ("", "", true, resize(ResizeStatus::Running), Some(from.clone())),
            ("", "", true, None, None),
            ("", "", false, None, None),
            ("c", "", true, resize(ResizeStatus::Done), None),
        ] {
            let instance_type = instance_type.to_owned();
            let image = image.to_owned();
            let request = v1::ResizeRequest { instance_type, image, undo, ..Default::default() };
            assert_eq!(
                choose_target(&request, &template, latest.as_ref()).ok(),
                expected,
                "{request:?}"
            );
        }
    }

    #[test]
    fn an_image_from_before_a_finalized_upgrade_is_refused() {
        let state = ClusterState { apply_version: 1, ..ClusterState::default() };
        // The second image passes, so a later check refuses the request.
        for (supports, expected) in [(0, "cannot read"), (1, "the only coordinator")] {
            let name = version::label_image("vp/videos/0a1b", supports);
            let answers = Answers {
                old_type: None,
                new_types: offer(Some(describe(2048, "x86_64"))),
                new_image: Some(Image { name, architecture: "x86_64".to_owned() }),
            };
            let refused =
                check(&state, Group::Coordinators, &launch("b", "2"), answers).unwrap_err();
            assert!(refused.message().contains(expected), "{refused}");
        }
    }

    #[test]
    fn an_unknown_name_another_architecture_and_too_little_memory_are_refused() {
        let kind = |memory_mib, architecture| Some(describe(memory_mib, architecture));
        for (new_type, architecture, expected) in [
            (None, Some("x86_64"), "the type b is unknown"),
            (kind(2048, "x86_64"), None, "the image 2 is unknown"),
            (kind(2048, "arm64"), Some("x86_64"), "b has another architecture (arm64)"),
            (kind(2048, "arm64"), Some("arm64"), "2 has another architecture (arm64)"),
            (kind(512, "x86_64"), Some("x86_64"), "too small"),
            (kind(1024, "x86_64"), Some("x86_64"), "the only coordinator"),
        ] {
            let new_image = architecture.map(|architecture| Image {
                name: String::new(),
                architecture: architecture.to_owned(),
            });
            let answers =
                Answers { old_type: kind(2048, "x86_64"), new_types: offer(new_type), new_image };
            let state = ClusterState::default();
            let refused =
                check(&state, Group::Coordinators, &launch("b", "2"), answers).unwrap_err();
            assert!(refused.message().contains(expected), "{refused}");
        }
    }
}
