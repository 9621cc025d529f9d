//! `resize`: gives a group another instance type or image. The leader checks and records it, this
//! command changes the stack, and the leader then replaces the instances.

use std::time::Duration;

use serde_json::json;
use tokio::time::Instant;
use vp_cloud::ec2::{self, Compute};
use vp_config::with_causes;
use vp_deploy::ClusterStack;
use vp_proto::v1::ResizeRequest;

use crate::arguments::ResizeArguments;
use crate::cluster::{Api, Cluster, request_id};
use crate::context::Context;
use crate::failure::{EXIT_INTERRUPTED, Exit, Failure};
use crate::terminal::{Screen, spinner, until_ctrl_c};
use crate::view;
use crate::view::groups::{Group, Launch, Phase};
use crate::view::model::Gate;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// An alarm from before this command may end because of it. The leader reads the launch templates
/// within this time.
const OLD_ALARM: Duration = Duration::from_secs(15);
/// Longer than an election.
const NO_ANSWER: Duration = Duration::from_secs(300);

/// A resize that the leader has recorded.
struct Recorded<'a> {
    options: &'a ResizeArguments,
    revision: u64,
    to: Launch,
}

impl Recorded<'_> {
    /// The command that continues this resize. A second `--undo` could start another one.
    fn again(&self) -> String {
        let ResizeArguments { group, instance_type, image, undo, .. } = self.options;
        let mut command = format!("vpctl resize {group}");
        if *undo || instance_type.is_some() {
            command += &format!(" --type {}", self.to.instance_type);
        }
        if *undo || image.is_some() {
            command += &format!(" --image {}", self.to.image);
        }
        command
    }

    fn ways_on(&self) -> String {
        let group = &self.options.group;
        let again = self.again();
        format!(
            "`vpctl explain {group}` shows why; after the repair `{again}` continues, \
             or `vpctl resize {group} --undo` goes back"
        )
    }
}

pub async fn resize(
    context: &Context,
    cluster: &Cluster,
    screen: &Screen,
    options: ResizeArguments,
) -> Exit {
    with_stack(&checked_stack(context, cluster).await?, cluster, screen, options).await
}

pub async fn with_stack(
    stack: &ClusterStack,
    cluster: &Cluster,
    screen: &Screen,
    options: ResizeArguments,
) -> Exit {
    let Some(recorded) = until_ctrl_c(start(cluster, stack, screen, &options)).await else {
        screen.note("the resize may be recorded without the change of the stack; run it again");
        return Ok(EXIT_INTERRUPTED);
    };
    let recorded = recorded?;
    let group = &options.group;
    let again = recorded.again();
    let Recorded { revision, to, .. } = &recorded;
    let done = !options.no_wait;
    let answer =
        json!({"order": "resize", "subject": group, "revision": revision, "to": to, "done": done});
    let accepted = format!("accepted at revision {revision}: {group} changes to {to}");
    if options.no_wait {
        return view::show(screen, &answer, &format!("{accepted}\n`{again}` follows it\n"));
    }
    screen.note(&accepted);
    let work = async {
        follow(cluster, screen, &recorded).await?;
        view::show(screen, &answer, &format!("all instances of {group} are {to}\n"))
    };
    screen.interruptible(work, &format!("the resize continues; `{again}` follows it again")).await
}

/// The stack, in an account that has this cluster's instances. Without it, a recorded resize would
/// wait for its launch templates for ever.
async fn checked_stack(context: &Context, cluster: &Cluster) -> Result<ClusterStack, Failure> {
    let status = cluster.status().await?;
    let coordinators = status.coordinators.iter().map(|one| &one.instance_id);
    let all = coordinators.chain(status.nodes.iter().map(|node| &node.instance_id));
    let instances: Vec<String> = all.filter(|id| !id.is_empty()).cloned().collect();
    let unusable = |why: String| {
        Failure::not_now(
            format!("a resize needs AWS credentials for this cluster; nothing has changed: {why}"),
            "run it in `vpctl cloud shell`, or for a local region after \
             `eval \"$(vpctl dev env)\"`",
        )
    };
    let session = context.session().await.map_err(|failure| unusable(with_causes(&failure)))?;
    match Compute::new(session.shared()).describe_instances(&instances).await {
        Ok(found) if found.is_empty() => Err(unusable("EC2 knows none of its instances".into())),
        Ok(_) => Ok(ClusterStack::new(&status.cluster, &session)),
        Err(error) => Err(unusable(error.to_string())),
    }
}

async fn start<'a>(
    cluster: &Cluster,
    stack: &ClusterStack,
    screen: &Screen,
    options: &'a ResizeArguments,
) -> Result<Recorded<'a>, Failure> {
    let request = ResizeRequest {
        group: options.group.clone(),
        instance_type: options.instance_type.clone().unwrap_or_default(),
        image: options.image.clone().unwrap_or_default(),
        undo: options.undo,
        request_id: request_id(),
    };
    let accepted = cluster.at_leader("resize", Api::resize, request).await?;
    let recorded = Recorded { options, revision: accepted.revision, to: accepted.to.into() };
    let Launch { instance_type, image } = recorded.to.clone();
    let bar = spinner("stack");
    let mut show = |text: &str| screen.progress(&bar, "stack: ", text);
    let changed =
        stack.set_launch(&options.group, &ec2::Launch { instance_type, image }, &mut show).await;
    bar.finish_and_clear();
    changed.map_err(|failure| {
        let why = with_causes(&failure);
        let again = recorded.again();
        let group = &options.group;
        Failure::not_now(
            format!("the resize is recorded, but waits for the change of the stack: {why}"),
            format!("`{again}` tries again; `vpctl resize {group} --undo` goes back"),
        )
    })?;
    Ok(recorded)
}

/// Shows progress and gates until the resize is done.
async fn follow(cluster: &Cluster, screen: &Screen, ours: &Recorded<'_>) -> Result<(), Failure> {
    let name = &ours.options.group;
    let bar = spinner(name);
    let prefix = format!("{name}: ");
    let started = Instant::now();
    let mut answered = started;
    let mut alarm_is_new = false;
    let mut shown = Vec::new();
    let ended = loop {
        if let Some(group) = group_at_leader(cluster, ours).await {
            answered = Instant::now();
            alarm_is_new |= !group.is_alarm || started.elapsed() >= OLD_ALARM;
            if let Some(resize) = &group.resize {
                screen.progress(&bar, &prefix, &resize.progress());
            }
            // The text of a gate may contain a time, which changes with every answer.
            let key = |gate: &Gate| (gate.subject.clone(), gate.reason.clone());
            for gate in group.gates.iter().filter(|gate| !shown.contains(&key(gate))) {
                bar.suspend(|| screen.note(&format!("  {}", waiting(gate))));
            }
            shown = group.gates.iter().map(key).collect();
            if let Some(ended) = outcome(&group, ours, alarm_is_new) {
                break ended;
            }
        } else if answered.elapsed() >= NO_ANSWER {
            break Err(Failure::not_now(
                format!("no coordinator has led for {} s", NO_ANSWER.as_secs()),
                format!("`vpctl status` shows them; `{}` follows the resize again", ours.again()),
            ));
        } else {
            screen.progress(&bar, &prefix, "waiting for a leader");
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    };
    bar.finish_and_clear();
    ended
}

/// `None` while the leader changes. A follower's copy may still have the resize before this one.
async fn group_at_leader(cluster: &Cluster, ours: &Recorded<'_>) -> Option<Group> {
    let status = cluster.status().await.ok()?;
    let is_leader = status.leader_id != 0 && status.leader_id == status.answered_by;
    let group = status.groups.into_iter().find(|group| group.name == ours.options.group)?;
    (is_leader && status.revision >= ours.revision).then(|| group.into())
}

fn waiting(Gate { subject, blocked_by, unblocked_when, .. }: &Gate) -> String {
    format!("{subject}: {blocked_by}. It waits until {unblocked_when}")
}

/// `None`: the resize is still running.
fn outcome(group: &Group, ours: &Recorded<'_>, alarm_is_new: bool) -> Option<Result<(), Failure>> {
    let name = &group.name;
    // Without a record, the group already had this type and image.
    let Some(resize) = &group.resize else { return Some(Ok(())) };
    if resize.to != ours.to {
        let what = format!("another command has changed the resize of {name} to {}", resize.to);
        return Some(Err(Failure::not_now(what, format!("`vpctl explain {name}` shows it"))));
    }
    let (state, why) = match resize.phase {
        Phase::Done => return Some(Ok(())),
        Phase::Halted => ("has halted", resize.halt.clone().unwrap_or_default()),
        _ if group.is_alarm && alarm_is_new => {
            let gates: Vec<_> = group.gates.iter().map(|gate| gate.blocked_by.as_str()).collect();
            ("is blocked", gates.join("; "))
        }
        Phase::Running | Phase::Unknown => return None,
    };
    let what = format!("the resize of {name} {state}, {}: {why}", resize.progress());
    Some(Err(Failure::not_now(what, ours.ways_on())))
}
