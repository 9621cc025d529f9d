//! Gives a group another instance type or image. The leader checks and records the resize, the
//! operator changes the stack, and the leader then replaces the instances.
//!
//! The operator makes both writes because the coordinators may not change the stack. After an
//! interruption between the two, the leader waits, and the same call continues.

use std::time::Duration;

use tokio::time::Instant;
use vp_cluster::Launch;
use vp_common::with_causes;
use vp_proto::status::{Gate, GroupStatus, ResizePhase};
use vp_proto::v1::{self, ResizeRequest};

use super::client::{Client, Cluster, new_request_id};
use crate::error::DeployError;
use crate::progress::{Event, Reporter};
use crate::stack::ClusterStack;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// An alarm from before this command is ignored for this long, because the resize may clear it once
/// the leader has read the new launch templates.
const OLD_ALARM_GRACE: Duration = Duration::from_secs(15);
/// This is far longer than an election takes.
const LEADER_TIMEOUT: Duration = Duration::from_secs(300);

/// A resize that the leader has recorded.
pub struct AcceptedResize {
    request: ResizeRequest,
    pub revision: u64,
    pub to: Launch,
}

impl AcceptedResize {
    /// Returns the command that continues this resize. It spells out the target, because a second
    /// `--undo` could start another resize.
    pub fn format_command(&self) -> String {
        let ResizeRequest { group, instance_type, image, undo, .. } = &self.request;
        let mut command = format!("vpctl resize {group}");
        if *undo || !instance_type.is_empty() {
            command += &format!(" --type {}", self.to.instance_type);
        }
        if *undo || !image.is_empty() {
            command += &format!(" --image {}", self.to.image);
        }
        command
    }

    pub fn describe_start(&self) -> String {
        let Self { request, revision, to } = self;
        format!("accepted at revision {revision}: {} changes to {to}", request.group)
    }

    pub fn describe_end(&self) -> String {
        format!("all instances of {} are {}", self.request.group, self.to)
    }

    fn advise(&self) -> String {
        let group = &self.request.group;
        let command = self.format_command();
        format!(
            "`vpctl explain {group}` shows why; after the repair `{command}` continues, \
             or `vpctl resize {group} --undo` goes back"
        )
    }
}

/// Records the resize at the leader, and then changes the launch templates in the stack.
pub async fn start(
    cluster: &Cluster,
    stack: &ClusterStack,
    reporter: &Reporter,
    request: ResizeRequest,
) -> Result<AcceptedResize, DeployError> {
    let request = ResizeRequest { request_id: new_request_id(), ..request };
    let accepted = cluster.call_leader("resize", Client::resize, request.clone()).await?;
    let to = to_launch(accepted.to.unwrap_or_default());
    let recorded = AcceptedResize { request, revision: accepted.revision, to };
    let group = &recorded.request.group;

    let step = "stack";
    let _running = reporter.start(step);
    let mut progress = |text: &str| reporter.send(Event::Resizing { step, text });
    let update = stack.set_launch(group, &recorded.to, &mut progress).await;
    update.map_err(|error| {
        let reason = with_causes(&error);
        let command = recorded.format_command();
        DeployError::with_advice(
            format!("the resize is recorded, but waits for the change of the stack: {reason}"),
            format!("`{command}` tries again; `vpctl resize {group} --undo` goes back"),
        )
    })?;
    Ok(recorded)
}

/// Reports progress and gates until the resize is done.
pub async fn follow(
    cluster: &Cluster,
    reporter: &Reporter,
    recorded: &AcceptedResize,
) -> Result<(), DeployError> {
    reporter.note(&recorded.describe_start());
    let name = &recorded.request.group;
    let _running = reporter.start(name);
    let progress = |text: &str| reporter.send(Event::Resizing { step: name, text });
    let started = Instant::now();
    let mut last_response = started;
    let mut alarm_is_new = false;
    let mut shown_gates = Vec::new();

    loop {
        if let Some(group) = fetch_group(cluster, recorded).await {
            last_response = Instant::now();
            alarm_is_new |= !group.is_alarm || started.elapsed() >= OLD_ALARM_GRACE;
            if let Some(resize) = &group.resize {
                progress(&resize.describe_progress());
            }

            // The text of a gate may contain a time, which changes with every response.
            let key = |gate: &Gate| (gate.subject.clone(), gate.reason.clone());
            for gate in group.gates.iter().filter(|gate| !shown_gates.contains(&key(gate))) {
                reporter.note(&format!("  {}", describe_gate(gate)));
            }
            shown_gates = group.gates.iter().map(key).collect();

            if let Some(result) = find_outcome(&group, recorded, alarm_is_new) {
                return result;
            }
        } else if last_response.elapsed() >= LEADER_TIMEOUT {
            return Err(DeployError::with_advice(
                format!("no coordinator has led for {} s", LEADER_TIMEOUT.as_secs()),
                format!(
                    "`vpctl status` shows them; `{}` follows the resize again",
                    recorded.format_command()
                ),
            ));
        } else {
            progress("waiting for a leader");
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns the leader's view of the group, or `None` while the leader changes. A follower's copy is
/// ignored, because it may still show the previous resize.
async fn fetch_group(cluster: &Cluster, recorded: &AcceptedResize) -> Option<GroupStatus> {
    let status = cluster.status().await.ok()?;
    let is_leader = status.leader.is_some() && status.leader == status.answered_by;
    let group = status.groups.into_iter().find(|group| group.name == recorded.request.group)?;
    (is_leader && status.revision >= recorded.revision).then_some(group)
}

fn to_launch(v1::Launch { instance_type, image }: v1::Launch) -> Launch {
    Launch { instance_type, image }
}

fn describe_gate(Gate { subject, blocked_by, unblocked_when, .. }: &Gate) -> String {
    format!("{subject}: {blocked_by}. It waits until {unblocked_when}")
}

/// Returns how the resize has ended, or `None` while it is running.
fn find_outcome(
    group: &GroupStatus,
    recorded: &AcceptedResize,
    alarm_is_new: bool,
) -> Option<Result<(), DeployError>> {
    let name = &group.name;
    // Without a record, the group already had this type and image.
    let Some(resize) = &group.resize else { return Some(Ok(())) };
    let to = to_launch(resize.to.clone());
    if to != recorded.to {
        let problem = format!("another command has changed the resize of {name} to {to}");
        let advice = format!("`vpctl explain {name}` shows it");
        return Some(Err(DeployError::with_advice(problem, advice)));
    }

    let progress = resize.describe_progress();
    let problem = match resize.phase {
        ResizePhase::Done => return Some(Ok(())),
        ResizePhase::Halted => {
            let reason = resize.halt.as_deref().unwrap_or_default();
            format!("the resize of {name} has halted, {progress}: {reason}")
        }
        _ if group.is_alarm && alarm_is_new => {
            let gates: Vec<_> = group.gates.iter().map(|gate| gate.blocked_by.as_str()).collect();
            format!("the resize of {name} is blocked, {progress}: {}", gates.join("; "))
        }
        ResizePhase::Running | ResizePhase::Unknown => return None,
    };
    Some(Err(DeployError::with_advice(problem, recorded.advise())))
}
