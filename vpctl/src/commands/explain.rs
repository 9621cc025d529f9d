//! `plan` and `explain`: the coordinator's planned actions, what it waits for, and why.

use serde_json::json;
use vp_config::clock::moment;
use vp_proto::v1::{ExplainGroupRequest, ExplainRequest, SlotRef};

use super::events;
use crate::arguments::GROUPS;
use crate::cluster::{Api, Cluster};
use crate::failure::{Exit, Failure};
use crate::terminal::{Screen, Style};
use crate::view::groups::{self, GroupExplanation};
use crate::view::model::{Event, Explanation, Gate, LastExit, Plan, Pod};
use crate::view::table::Table;
use crate::view::{self, lines, status};

/// Prints the plan and the gates.
pub async fn plan(cluster: &Cluster, screen: &Screen) -> Exit {
    let plan = Plan::from(cluster.plan().await?);
    view::show(screen, &plan, &plan_text(&plan, screen))
}

fn plan_text(plan: &Plan, screen: &Screen) -> String {
    let actions = match (plan.actions.is_empty(), plan.gates.is_empty()) {
        (true, true) => "  nothing to do: everything is as specified\n".to_owned(),
        (true, false) => "  nothing can be done now\n".to_owned(),
        (false, _) => lines("  ", &plan.actions),
    };
    let title = screen.paint(Style::Bold, "PLAN");
    format!("{title}  at revision {}\n{actions}{}", plan.revision, gates(&plan.gates, screen))
}

fn gates(gates: &[Gate], screen: &Screen) -> String {
    let table = Table::indented(gates)
        .column("BLOCKED", |gate| &gate.subject)
        .column("BY", |gate| &gate.blocked_by)
        .column("UNTIL", |gate| &gate.unblocked_when);
    screen.section("WAITING", &table.render(screen))
}

/// Prints the explanation of a group, of one slot, or of the pods with this name.
pub async fn explain(cluster: &Cluster, screen: &Screen, name: &str) -> Exit {
    if GROUPS.contains(&name) {
        return explain_group(cluster, screen, name).await;
    }
    let no_slot = match explain_slot(cluster, screen, name).await {
        Err(failure @ (Failure::Usage(_) | Failure::Refused(_))) => failure,
        ended => return ended,
    };
    let pods = pods_named(cluster, name).await;
    let Some(Pod { name, namespace, .. }) = pods.iter().min_by_key(|pod| pod.healthy) else {
        return Err(no_slot);
    };
    let text = format!(
        "{}\n  Kubernetes places and restarts these pods. Details:\n  \
         kubectl --namespace {namespace} describe pod {name}\n  \
         kubectl --namespace {namespace} logs {name}\n",
        status::pods(&pods, screen)
    );
    view::show(screen, &json!({"pods": pods}), &text)
}

async fn explain_group(cluster: &Cluster, screen: &Screen, name: &str) -> Exit {
    let request = ExplainGroupRequest { group: name.to_owned() };
    let raw = cluster.at_leader("explain", Api::explain_group, request).await?;
    let explanation = GroupExplanation::from(raw);
    let GroupExplanation { group, sentences, history: events } = &explanation;
    let text = [
        groups::texts(std::slice::from_ref(group), true, screen).concat(),
        if sentences.is_empty() { String::new() } else { format!("\n{}", lines("  ", sentences)) },
        gates(&group.gates, screen),
        history(events, screen),
    ];
    view::show(screen, &explanation, &text.concat())
}

fn history(events: &[Event], screen: &Screen) -> String {
    screen.section("HISTORY", &lines("  ", events.iter().map(|event| events::line(event, screen))))
}

async fn explain_slot(cluster: &Cluster, screen: &Screen, name: &str) -> Exit {
    let request = ExplainRequest { slot: Some(slot_ref(name)?) };
    let explanation = Explanation::from(cluster.at_leader("explain", Api::explain, request).await?);
    view::show(screen, &explanation, &explanation_text(&explanation, screen))
}

/// If a command for slots refused `name` and pods have that name, explains what to use instead.
pub async fn with_pod_advice(cluster: &Cluster, name: &str, ended: Exit) -> Exit {
    if matches!(ended, Err(Failure::Usage(_) | Failure::Refused(_)))
        && let Some(Pod { namespace, app, .. }) = pods_named(cluster, name).await.first()
    {
        let next = format!(
            "`kubectl --namespace {namespace} logs deployment/{app}` shows its log; \
             its replicas are set in deploy/kubernetes"
        );
        return Err(Failure::not_now(format!("{name} runs on Kubernetes"), next));
    }
    ended
}

/// The pods of a service or a deployment, or one pod. None if no coordinator answers.
async fn pods_named(cluster: &Cluster, name: &str) -> Vec<Pod> {
    let pods = cluster.status().await.unwrap_or_default().pods.into_iter().map(Pod::from);
    pods.filter(|pod| [&*pod.service, &pod.app, &pod.name].contains(&name)).collect()
}

fn explanation_text(explanation: &Explanation, screen: &Screen) -> String {
    let mut text = String::new();
    if let Some(slot) = &explanation.slot {
        text += &status::slots(std::slice::from_ref(slot), screen, true);
        if let Some(proof) = &slot.last_proof {
            text += &format!("  proof for the last move: {proof}\n");
        }
    }
    if !explanation.sentences.is_empty() {
        text.push('\n');
    }
    text += &lines("  ", &explanation.sentences);
    text += &gates(&explanation.gates, screen);
    if let Some(LastExit { unix_ms, instance, end, log }) = &explanation.last_exit {
        let exit = format!("  {}  its process on {instance} {end}\n", moment(*unix_ms));
        text += &screen.section("LAST EXIT", &(exit + &lines("  | ", log)));
    }
    text + &history(&explanation.history, screen)
}

/// `spark-worker-2` is role `spark-worker`, index 2.
pub fn slot_ref(name: &str) -> Result<SlotRef, Failure> {
    let parts = name.rsplit_once('-').filter(|(role, _)| !role.is_empty());
    let parts = parts.and_then(|(role, index)| {
        Some(SlotRef { role: role.to_owned(), index: index.parse().ok()? })
    });
    parts.ok_or_else(|| {
        Failure::Usage(format!(
            "{name:?} is not a slot: expected ROLE-INDEX, e.g. kafka-2 (`vpctl roles` lists them)"
        ))
    })
}

#[cfg(test)]
mod tests {
    use vp_proto::v1;

    use super::*;

    #[test]
    fn a_slots_role_may_have_hyphens() {
        let slot = slot_ref("spark-worker-2").expect("a slot");
        assert_eq!((slot.role.as_str(), slot.index), ("spark-worker", 2));
        for wrong in ["kafka", "kafka-", "-1", "kafka-x", ""] {
            assert_eq!(slot_ref(wrong).expect_err(wrong).exit_code(), 64, "{wrong}");
        }
    }

    #[test]
    fn the_last_exit_is_printed_with_the_log_lines_before_it() {
        let last_exit = Some(v1::LastExit {
            unix_ms: 1_795_464_904_123,
            instance_id: "i-1".to_owned(),
            end: "exited with code 1".to_owned(),
            log: vec!["one".to_owned(), "two".to_owned()],
        });
        let explanation = Explanation::from(v1::Explanation { last_exit, ..Default::default() });
        let golden = "\nLAST EXIT\n  2026-11-23 20:15:04.123  its process on i-1 exited with \
                      code 1\n  | one\n  | two\n";
        assert_eq!(explanation_text(&explanation, &Screen::plain()), golden);
    }

    #[test]
    fn an_empty_plan_prints_a_sentence() {
        let plan = Plan { revision: 9, actions: vec![], gates: vec![] };
        assert_eq!(
            plan_text(&plan, &Screen::plain()),
            "PLAN  at revision 9\n  nothing to do: everything is as specified\n"
        );
    }

    #[test]
    fn a_gate_is_printed_with_what_would_meet_it() {
        let gate = Gate::from(
            v1::Gate { subject: "kafka-2".to_owned(), ..Default::default() }
                .with_json(json!({"reason": "nodes_joining"})),
        );
        let plan = Plan { revision: 9, actions: vec![], gates: vec![gate] };
        let golden = "PLAN  at revision 9\n  nothing can be done now\n\n\
                      WAITING\n  BLOCKED  BY                       UNTIL\n\
                      \x20 kafka-2  nodes are still joining  no node has joined for two seconds\n";
        assert_eq!(plan_text(&plan, &Screen::plain()), golden);
    }
}
