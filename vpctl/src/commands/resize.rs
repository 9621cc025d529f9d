//! `resize` gives a group another instance type or image. The leader checks and records it, this
//! command changes the stack, and the leader then replaces the instances.
//!
//! `vpctl` makes both writes because only operators may change the stack, and the coordinators may
//! not. After an interruption between the two, the leader waits, and the same command continues.

use std::time::Duration;

use serde_json::json;
use tokio::time::Instant;
use vp_aws::ec2::Compute;
use vp_cluster::Launch;
use vp_common::with_causes;
use vp_deploy::ClusterStack;
use vp_proto::v1::ResizeRequest;

use crate::arguments::ResizeArguments;
use crate::cluster::{Client, Cluster, new_request_id};
use crate::context::Context;
use crate::failure::{EXIT_INTERRUPTED, Exit, Failure};
use crate::terminal::{Screen, start_spinner, until_ctrl_c};
use crate::view;
use crate::view::groups::{Group, Phase, to_launch};
use crate::view::model::Gate;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// An alarm from before this command is ignored for this long, because the resize may clear it once
/// the leader has read the new launch templates.
const OLD_ALARM_GRACE: Duration = Duration::from_secs(15);
/// This is far longer than an election takes.
const LEADER_TIMEOUT: Duration = Duration::from_secs(300);

/// A resize that the leader has recorded.
struct AcceptedResize<'a> {
    options: &'a ResizeArguments,
    revision: u64,
    to: Launch,
}

impl AcceptedResize<'_> {
    /// Returns the command that continues this resize. It spells out the target, because a second
    /// `--undo` could start another resize.
    fn format_command(&self) -> String {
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

    fn advise(&self) -> String {
        let group = &self.options.group;
        let command = self.format_command();
        format!(
            "`vpctl explain {group}` shows why; after the repair `{command}` continues, \
             or `vpctl resize {group} --undo` goes back"
        )
    }
}

pub async fn run(
    context: &Context,
    cluster: &Cluster,
    screen: &Screen,
    options: ResizeArguments,
) -> Exit {
    resize_group(&find_stack(context, cluster).await?, cluster, screen, options).await
}

/// Starts a resize and follows it. `cloud up` changes a running group through this function too.
pub async fn resize_group(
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
    let command = recorded.format_command();
    let AcceptedResize { revision, to, .. } = &recorded;
    let done = !options.no_wait;

    let output =
        json!({"order": "resize", "subject": group, "revision": revision, "to": to, "done": done});
    let accepted = format!("accepted at revision {revision}: {group} changes to {to}");
    if options.no_wait {
        return view::show(screen, &output, &format!("{accepted}\n`{command}` follows it\n"));
    }

    screen.note(&accepted);
    let work = async {
        follow(cluster, screen, &recorded).await?;
        view::show(screen, &output, &format!("all instances of {group} are {to}\n"))
    };
    let advice = format!("the resize continues; `{command}` follows it again");
    screen.run_interruptibly(work, &advice).await
}

/// Finds the stack, and checks that the AWS credentials can see this cluster's instances. Otherwise
/// the leader would record a resize and wait for its launch templates for ever.
async fn find_stack(context: &Context, cluster: &Cluster) -> Result<ClusterStack, Failure> {
    let status = cluster.status().await?;
    let coordinators = status.coordinators.iter().map(|coordinator| &coordinator.instance_id);
    let ids = coordinators.chain(status.nodes.iter().map(|node| &node.instance_id));
    let instances: Vec<String> = ids.filter(|id| !id.is_empty()).cloned().collect();

    let unusable = |reason: String| {
        Failure::with_advice(
            format!(
                "a resize needs AWS credentials for this cluster; nothing has changed: {reason}"
            ),
            "run it in `vpctl cloud shell`, or for a local region after \
             `eval \"$(vpctl dev env)\"`",
        )
    };
    let session = context.session().await.map_err(|failure| unusable(with_causes(&failure)))?;
    match Compute::new(session.shared()).describe_instances(&instances).await {
        Ok(known) if known.is_empty() => Err(unusable("EC2 knows none of its instances".into())),
        Ok(_) => Ok(ClusterStack::new(&status.cluster, &session)),
        Err(error) => Err(unusable(error.to_string())),
    }
}

/// Records the resize at the leader, and then changes the launch templates in the stack.
async fn start<'a>(
    cluster: &Cluster,
    stack: &ClusterStack,
    screen: &Screen,
    options: &'a ResizeArguments,
) -> Result<AcceptedResize<'a>, Failure> {
    let request = ResizeRequest {
        group: options.group.clone(),
        instance_type: options.instance_type.clone().unwrap_or_default(),
        image: options.image.clone().unwrap_or_default(),
        undo: options.undo,
        request_id: new_request_id(),
    };
    let accepted = cluster.call_leader("resize", Client::resize, request).await?;
    let recorded =
        AcceptedResize { options, revision: accepted.revision, to: to_launch(accepted.to) };

    let bar = start_spinner("stack");
    let mut show = |text: &str| screen.show_progress(&bar, "stack: ", text);
    let update = stack.set_launch(&options.group, &recorded.to, &mut show).await;
    bar.finish_and_clear();
    update.map_err(|failure| {
        let reason = with_causes(&failure);
        let command = recorded.format_command();
        let group = &options.group;
        Failure::with_advice(
            format!("the resize is recorded, but waits for the change of the stack: {reason}"),
            format!("`{command}` tries again; `vpctl resize {group} --undo` goes back"),
        )
    })?;
    Ok(recorded)
}

/// Shows progress and gates until the resize is done.
async fn follow(
    cluster: &Cluster,
    screen: &Screen,
    recorded: &AcceptedResize<'_>,
) -> Result<(), Failure> {
    let name = &recorded.options.group;
    let bar = start_spinner(name);
    let prefix = format!("{name}: ");
    let started = Instant::now();
    let mut last_response = started;
    let mut alarm_is_new = false;
    let mut shown_gates = Vec::new();

    let result = loop {
        if let Some(group) = fetch_group(cluster, recorded).await {
            last_response = Instant::now();
            alarm_is_new |= !group.is_alarm || started.elapsed() >= OLD_ALARM_GRACE;
            if let Some(resize) = &group.resize {
                screen.show_progress(&bar, &prefix, &resize.describe_progress());
            }

            // The text of a gate may contain a time, which changes with every response.
            let key = |gate: &Gate| (gate.subject.clone(), gate.reason.clone());
            for gate in group.gates.iter().filter(|gate| !shown_gates.contains(&key(gate))) {
                bar.suspend(|| screen.note(&format!("  {}", describe_gate(gate))));
            }
            shown_gates = group.gates.iter().map(key).collect();

            if let Some(result) = find_outcome(&group, recorded, alarm_is_new) {
                break result;
            }
        } else if last_response.elapsed() >= LEADER_TIMEOUT {
            break Err(Failure::with_advice(
                format!("no coordinator has led for {} s", LEADER_TIMEOUT.as_secs()),
                format!(
                    "`vpctl status` shows them; `{}` follows the resize again",
                    recorded.format_command()
                ),
            ));
        } else {
            screen.show_progress(&bar, &prefix, "waiting for a leader");
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    };
    bar.finish_and_clear();
    result
}

/// Returns the leader's view of the group, or `None` while the leader changes. A follower's copy is
/// ignored, because it may still show the previous resize.
async fn fetch_group(cluster: &Cluster, recorded: &AcceptedResize<'_>) -> Option<Group> {
    let status = cluster.status().await.ok()?;
    let is_leader = status.leader_id != 0 && status.leader_id == status.answered_by;
    let group = status.groups.into_iter().find(|group| group.name == recorded.options.group)?;
    (is_leader && status.revision >= recorded.revision).then(|| group.into())
}

fn describe_gate(Gate { subject, blocked_by, unblocked_when, .. }: &Gate) -> String {
    format!("{subject}: {blocked_by}. It waits until {unblocked_when}")
}

/// Returns how the resize has ended, or `None` while it is running.
fn find_outcome(
    group: &Group,
    recorded: &AcceptedResize<'_>,
    alarm_is_new: bool,
) -> Option<Result<(), Failure>> {
    let name = &group.name;
    // Without a record, the group already had this type and image.
    let Some(resize) = &group.resize else { return Some(Ok(())) };
    if resize.to != recorded.to {
        let problem = format!("another command has changed the resize of {name} to {}", resize.to);
        let advice = format!("`vpctl explain {name}` shows it");
        return Some(Err(Failure::with_advice(problem, advice)));
    }

    let progress = resize.describe_progress();
    let problem = match resize.phase {
        Phase::Done => return Some(Ok(())),
        Phase::Halted => {
            let reason = resize.halt.as_deref().unwrap_or_default();
            format!("the resize of {name} has halted, {progress}: {reason}")
        }
        _ if group.is_alarm && alarm_is_new => {
            let gates: Vec<_> = group.gates.iter().map(|gate| gate.blocked_by.as_str()).collect();
            format!("the resize of {name} is blocked, {progress}: {}", gates.join("; "))
        }
        Phase::Running | Phase::Unknown => return None,
    };
    Some(Err(Failure::with_advice(problem, recorded.advise())))
}
