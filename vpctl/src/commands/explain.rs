//! `plan` and `explain` show the leader's planned actions, what it waits for, and why.

use std::slice;

use serde_json::json;
use vp_common::clock::moment;
use vp_deploy::cluster::{Client, Cluster};
use vp_proto::status::{
    ClusterStatus, CoordinatorStatus, Event, Explanation, Gate, GroupExplanation, LastExit,
    NodeStatus, PlanReport, PodStatus, Replacement, ServiceStatus, SlotStatus,
};
use vp_proto::v1::{ExplainGroupRequest, ExplainRequest, SlotRef};
use vp_store::jobs::find_by_prefix;

use super::node_names::find_node;
use super::{events, jobs};
use crate::arguments::GROUPS;
use crate::context::Context;
use crate::failure::{Exit, Failure};
use crate::terminal::{Screen, Style};
use crate::view::table::Table;
use crate::view::{self, groups, render_lines, status};

/// A shorter name of hex digits, such as `db`, is more likely that of a role.
const MIN_JOB_PREFIX_CHARS: usize = 4;

/// Prints the plan and the gates.
pub async fn show_plan(cluster: &Cluster, screen: &Screen) -> Exit {
    let plan = cluster.plan().await?;
    view::show(screen, &plan, &render_plan(&plan, screen))
}

fn render_plan(plan: &PlanReport, screen: &Screen) -> String {
    let actions = match (plan.actions.is_empty(), plan.gates.is_empty()) {
        (true, true) => "  nothing to do: everything is as specified\n".to_owned(),
        (true, false) => "  nothing can be done now\n".to_owned(),
        (false, _) => render_lines("  ", &plan.actions),
    };
    let title = screen.paint(Style::Bold, "PLAN");
    format!(
        "{title}  at revision {}\n{actions}{}{}",
        plan.revision,
        render_replacements(&plan.replacements, screen),
        render_gates(&plan.gates, screen)
    )
}

fn render_replacements(replacements: &[Replacement], screen: &Screen) -> String {
    let table = Table::indented(replacements)
        .column("INSTANCE", |replacement| &replacement.instance)
        .column("PHASE", |replacement| &replacement.phase)
        .column("DEADLINE (UTC)", |replacement| moment(replacement.deadline_unix_ms))
        .column("REASON", |replacement| &replacement.detail);
    screen.render_section("REPLACEMENTS", &table.render(screen))
}

fn render_gates(gates: &[Gate], screen: &Screen) -> String {
    let table = Table::indented(gates)
        .column("BLOCKED", |gate| &gate.subject)
        .column("BY", |gate| &gate.blocked_by)
        .column("UNTIL", |gate| &gate.unblocked_when);
    screen.render_section("WAITING", &table.render(screen))
}

/// Explains a job or a part of the cluster. A job needs no coordinator.
pub async fn run(
    context: &Context,
    cluster: impl Fn() -> Result<Cluster, Failure>,
    screen: &Screen,
    name: &str,
) -> Exit {
    if name.len() < MIN_JOB_PREFIX_CHARS || !name.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return explain_in_cluster(&cluster()?, screen, name).await;
    }

    let find_job = async { Ok::<_, Failure>(find_by_prefix(&context.store().await?, name).await?) };
    let job_error = match find_job.await {
        Ok(job) => return jobs::explain(screen, &job),
        Err(failure) => failure,
    };
    // The name of a role can look like a job's id.
    let Ok(cluster) = cluster() else { return Err(job_error) };
    explain_in_cluster(&cluster, screen, name).await.or(Err(job_error))
}

async fn explain_in_cluster(cluster: &Cluster, screen: &Screen, name: &str) -> Exit {
    if GROUPS.contains(&name) {
        return explain_group(cluster, screen, name).await;
    }
    let unknown = match explain_slot(cluster, screen, name).await {
        Err(refusal @ Failure::Refused(_)) => refusal,
        Err(Failure::Usage(_)) => Failure::with_advice(
            format!("no slot, role, instance, group or job is named {name}"),
            "`vpctl roles`, `vpctl nodes` and `vpctl jobs list` list them",
        ),
        result => return result,
    };

    let status = cluster.status().await?;
    let pods = select_pods(&status, name);
    if let Some(pod) = pods.iter().min_by_key(|pod| pod.healthy) {
        return explain_pods(screen, &pods, pod);
    }
    if let Some(service) = status.services.iter().find(|service| service.role == name) {
        return explain_role(screen, &status, service, cluster.plan().await?);
    }
    if let Some(coordinator) = find_coordinator(&status, name) {
        let text = status::render_coordinators(slice::from_ref(coordinator), screen);
        return view::show(screen, &json!({"coordinator": coordinator}), &text);
    }

    let instance = match find_node(&status, name) {
        Err(ambiguous @ Failure::Usage(_)) => return Err(ambiguous),
        instance => instance.ok(),
    };
    let node = status.nodes.iter().find(|node| Some(&node.instance) == instance.as_ref());
    explain_node(screen, &status, node.ok_or(unknown)?, cluster.plan().await?)
}

fn find_coordinator<'a>(status: &'a ClusterStatus, name: &str) -> Option<&'a CoordinatorStatus> {
    status.coordinators.iter().find(|coordinator| coordinator.instance.as_deref() == Some(name))
}

fn explain_role(
    screen: &Screen,
    status: &ClusterStatus,
    service: &ServiceStatus,
    plan: PlanReport,
) -> Exit {
    let mut slots = status.slots.clone();
    slots.retain(|slot| slot.role == service.role);
    let gates = select_gates(plan.gates, &service.role, &slots);

    let text = [
        status::render_services(slice::from_ref(service), screen),
        render_gates(&gates, screen),
        render_slots(&slots, screen),
    ];
    view::show(screen, &json!({"service": service, "slots": slots, "gates": gates}), &text.concat())
}

fn explain_node(
    screen: &Screen,
    status: &ClusterStatus,
    node: &NodeStatus,
    plan: PlanReport,
) -> Exit {
    let mut slots = status.slots.clone();
    slots.retain(|slot| slot.instance.as_ref() == Some(&node.instance));
    let gates = select_gates(plan.gates, &node.instance, &slots);
    let mut replacements = plan.replacements;
    replacements.retain(|replacement| replacement.instance == node.instance);

    let text = [
        status::render_nodes(slice::from_ref(node), screen),
        render_replacements(&replacements, screen),
        render_gates(&gates, screen),
        render_slots(&slots, screen),
    ];
    let output =
        json!({"node": node, "slots": slots, "replacements": replacements, "gates": gates});
    view::show(screen, &output, &text.concat())
}

/// Keeps the gates that block `subject` or one of its slots.
fn select_gates(mut gates: Vec<Gate>, subject: &str, slots: &[SlotStatus]) -> Vec<Gate> {
    let is_slot = |name: &str| slots.iter().any(|slot| slot.slot == name);
    gates.retain(|gate| gate.subject == subject || is_slot(&gate.subject));
    gates
}

fn render_slots(slots: &[SlotStatus], screen: &Screen) -> String {
    let Some(SlotStatus { slot, .. }) = slots.first() else { return String::new() };
    let table = status::render_slots(slots, screen, true);
    format!("\n{table}\n`vpctl explain {slot}` says more about one slot\n")
}

/// The advice names `example`, which should be a pod that is not healthy.
fn explain_pods(screen: &Screen, pods: &[PodStatus], example: &PodStatus) -> Exit {
    let PodStatus { name, namespace, .. } = example;
    let text = format!(
        "{}\n  Kubernetes places and restarts these pods. Details:\n  \
         kubectl --namespace {namespace} describe pod {name}\n  \
         kubectl --namespace {namespace} logs {name}\n",
        status::render_pods(pods, screen)
    );
    view::show(screen, &json!({"pods": pods}), &text)
}

async fn explain_group(cluster: &Cluster, screen: &Screen, name: &str) -> Exit {
    let request = ExplainGroupRequest { group: name.to_owned() };
    let explanation = cluster.query("explain", Client::explain_group, request).await?;

    let GroupExplanation { group, sentences, history: events } = &explanation;
    let text = [
        groups::render(slice::from_ref(group), true, screen).concat(),
        if sentences.is_empty() {
            String::new()
        } else {
            format!("\n{}", render_lines("  ", sentences))
        },
        render_gates(&group.gates, screen),
        render_history(events, screen),
    ];
    view::show(screen, &explanation, &text.concat())
}

fn render_history(events: &[Event], screen: &Screen) -> String {
    screen.render_section(
        "HISTORY",
        &render_lines("  ", events.iter().map(|event| events::render(event, screen))),
    )
}

async fn explain_slot(cluster: &Cluster, screen: &Screen, name: &str) -> Exit {
    let request = ExplainRequest { slot: Some(parse_slot(name)?) };
    let explanation = cluster.query("explain", Client::explain, request).await?;
    view::show(screen, &explanation, &render_explanation(&explanation, screen))
}

/// If a command for slots refused `name` and pods have that name, explains what to use instead.
pub async fn add_pod_advice(cluster: &Cluster, name: &str, result: Exit) -> Exit {
    if matches!(result, Err(Failure::Usage(_) | Failure::Refused(_)))
        && let Ok(status) = cluster.status().await
        && let Some(PodStatus { namespace, app, .. }) = select_pods(&status, name).first()
    {
        let advice = format!(
            "`kubectl --namespace {namespace} logs deployment/{app}` shows its log; \
             its replicas are set in deploy/kubernetes"
        );
        return Err(Failure::with_advice(format!("{name} runs on Kubernetes"), advice));
    }
    result
}

/// Selects pods by their own name, their deployment or their service.
fn select_pods(status: &ClusterStatus, name: &str) -> Vec<PodStatus> {
    let pods = status.pods.iter().cloned();
    pods.filter(|pod| [&*pod.service, &pod.app, &pod.name].contains(&name)).collect()
}

fn render_explanation(explanation: &Explanation, screen: &Screen) -> String {
    let mut text = String::new();
    if let Some(slot) = &explanation.slot {
        text += &status::render_slots(slice::from_ref(slot), screen, true);
        if let Some(proof) = &slot.last_proof {
            text += &format!("  proof for the last move: {proof}\n");
        }
    }
    if !explanation.sentences.is_empty() {
        text.push('\n');
    }
    text += &render_lines("  ", &explanation.sentences);
    text += &render_gates(&explanation.gates, screen);
    if let Some(LastExit { unix_ms, instance, end, log }) = &explanation.last_exit {
        let exit = format!("  {}  its process on {instance} {end}\n", moment(*unix_ms));
        text += &screen.render_section("LAST EXIT", &(exit + &render_lines("  | ", log)));
    }
    text + &render_history(&explanation.history, screen)
}

/// Parses a name such as `spark-worker-2` into its role and index.
pub fn parse_slot(name: &str) -> Result<SlotRef, Failure> {
    if let Some((role, index)) = name.rsplit_once('-')
        && !role.is_empty()
        && let Ok(index) = index.parse()
    {
        return Ok(SlotRef { role: role.to_owned(), index });
    }
    Err(Failure::Usage(format!(
        "{name:?} is not a slot: expected ROLE-INDEX, e.g. kafka-2 (`vpctl roles` lists them)"
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slots_role_may_have_hyphens() {
        let slot = parse_slot("spark-worker-2").expect("a slot");
        assert_eq!((slot.role.as_str(), slot.index), ("spark-worker", 2));
        for wrong in ["kafka", "kafka-", "-1", "kafka-x", ""] {
            assert_eq!(parse_slot(wrong).expect_err(wrong).exit_code(), 64, "{wrong}");
        }
    }

    #[test]
    fn the_last_exit_is_printed_with_the_log_lines_before_it() {
        let last_exit = Some(LastExit {
            unix_ms: 1_795_464_904_123,
            instance: "i-1".to_owned(),
            end: "exited with code 1".to_owned(),
            log: vec!["one".to_owned(), "two".to_owned()],
        });
        let explanation = Explanation { last_exit, ..Default::default() };
        let expected = "\nLAST EXIT\n  2026-11-23 20:15:04.123  its process on i-1 exited with \
                      code 1\n  | one\n  | two\n";
        assert_eq!(render_explanation(&explanation, &Screen::plain()), expected);
    }

    #[test]
    fn an_empty_plan_prints_a_sentence() {
        let plan = PlanReport { revision: 9, ..PlanReport::default() };
        assert_eq!(
            render_plan(&plan, &Screen::plain()),
            "PLAN  at revision 9\n  nothing to do: everything is as specified\n"
        );
    }

    #[test]
    fn a_gate_is_printed_with_what_would_meet_it() {
        let gate = Gate {
            subject: "kafka-2".to_owned(),
            blocked_by: "nodes are still joining".to_owned(),
            unblocked_when: "no node has joined for two seconds".to_owned(),
            ..Gate::default()
        };
        let plan = PlanReport { revision: 9, gates: vec![gate], ..PlanReport::default() };
        let expected = "PLAN  at revision 9\n  nothing can be done now\n\n\
                      WAITING\n  BLOCKED  BY                       UNTIL\n\
                      \x20 kafka-2  nodes are still joining  no node has joined for two seconds\n";
        assert_eq!(render_plan(&plan, &Screen::plain()), expected);
    }
}
