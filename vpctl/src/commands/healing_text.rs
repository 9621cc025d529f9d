//! The report of a drill as text.

use super::healing::Report;
use crate::terminal::{Screen, Style};
use crate::view::lines;
use crate::view::table::{Cell, Table};
use crate::view::units::span;

/// Goal for the time from the kill until every slot has a new holder.
const PLACED_BUDGET_MS: u64 = 10_000;

pub fn text(report: &Report, screen: &Screen) -> String {
    let how = if report.silent { "SIGKILL, without EC2 knowing" } else { "terminated through EC2" };
    let mut text = format!("{}\n  killed: {how}\n\n", screen.paint(Style::Bold, &report.what));
    text += &stages(report, screen);
    let slots = Table::indented(&report.slots)
        .column("SLOT", |slot| &slot.slot)
        .column("TO", |slot| slot.to.as_deref().unwrap_or("nowhere"))
        .column("PLACED", |slot| time_or(slot.placed_ms, "not yet"))
        .column("STARTED", |slot| time_or(slot.started_ms, "not yet"))
        .column("HEALTHY", |slot| time_or(slot.healthy_ms, "not yet"))
        .optional("PROOF", |slot| slot.proof.as_ref())
        .render(screen);
    text += &screen.section("SLOTS (from STARTED to HEALTHY: the role's own start)", &slots);
    let waits = Table::indented(&report.waits)
        .column("BLOCKED", |wait| &wait.subject)
        .column("BY", |wait| &wait.blocked_by)
        .column("WAITED", |wait| span(wait.waited_ms))
        .render(screen);
    text += &screen.section("GATES (part of the times above; lower bounds)", &waits);
    text + &screen.section(&screen.paint(Style::Bad, "NOT RESTORED"), &lines("  ", &report.missing))
}

fn stages(report: &Report, screen: &Screen) -> String {
    let in_time = report.placed_ms.is_some_and(|ms| ms <= PLACED_BUDGET_MS);
    let within = if in_time { "within" } else { "over" };
    let placed =
        format!("every slot has a new holder ({within} the budget of {})", span(PLACED_BUDGET_MS));
    let mut stages = vec![
        ("detected", report.detected_ms, "the cluster has noticed the failure"),
        ("terminated", report.terminated_ms, "EC2 reports the instance as terminated"),
    ];
    if report.led_ms.is_some() {
        stages.push(("led", report.led_ms, "another coordinator leads"));
    }
    if !report.slots.is_empty() {
        stages.push(("fenced", report.fenced_ms, "proof that the old holder is terminated"));
        stages.push(("placed", report.placed_ms, &placed));
        stages.push(("healthy", report.healthy_ms, "every slot is healthy again"));
    }
    let restored = "the cluster tolerates as many failures as before";
    stages.push(("restored", report.restored_ms, restored));
    // The order of the first stages differs between drills. Missing stages are last.
    stages.sort_by_key(|(_, at, _)| at.unwrap_or(u64::MAX));
    Table::indented(&stages)
        .column("STAGE", |(name, ..)| name)
        .column("AFTER", |(_, at, _)| time_or(*at, "not seen"))
        .column("MEANING", |(.., meaning)| meaning)
        .render(screen)
}

pub fn time_or(ms: Option<u64>, missing: &str) -> Cell {
    ms.map_or_else(|| Cell::new(Style::Bad, missing), |ms| span(ms).into())
}

#[cfg(test)]
mod tests {
    use super::super::healing::{SlotHealing, Wait};
    use super::*;

    #[test]
    fn a_report_has_stages_slots_gates_and_what_is_missing() {
        let report = Report {
            instance: "i-1".to_owned(),
            what: "i-1 (us-east-1a, 127.38.1.20)".to_owned(),
            silent: true,
            terminated_ms: Some(4_200),
            detected_ms: Some(6_000),
            fenced_ms: Some(6_100),
            placed_ms: Some(6_300),
            healthy_ms: None,
            led_ms: None,
            restored_ms: None,
            slots: vec![SlotHealing {
                slot: "kafka-1".to_owned(),
                to: Some("i-2".to_owned()),
                placed_ms: Some(6_300),
                started_ms: Some(11_400),
                healthy_ms: None,
                proof: Some("terminated".to_owned()),
            }],
            waits: vec![Wait {
                subject: "kafka-1".to_owned(),
                blocked_by: "its session lives".to_owned(),
                from_ms: 6_300,
                waited_ms: 5_000,
            }],
            missing: vec!["kafka-1 is not healthy yet".to_owned()],
        };
        let golden = "\
i-1 (us-east-1a, 127.38.1.20)
  killed: SIGKILL, without EC2 knowing

  STAGE       AFTER     MEANING
  terminated  4.2 s     EC2 reports the instance as terminated
  detected    6.0 s     the cluster has noticed the failure
  fenced      6.1 s     proof that the old holder is terminated
  placed      6.3 s     every slot has a new holder (within the budget of 10.0 s)
  healthy     not seen  every slot is healthy again
  restored    not seen  the cluster tolerates as many failures as before

SLOTS (from STARTED to HEALTHY: the role's own start)
  SLOT     TO   PLACED  STARTED  HEALTHY  PROOF
  kafka-1  i-2  6.3 s   11.4 s   not yet  terminated

GATES (part of the times above; lower bounds)
  BLOCKED  BY                 WAITED
  kafka-1  its session lives  5.0 s

NOT RESTORED
  kafka-1 is not healthy yet
";
        assert_eq!(text(&report, &Screen::plain()), golden);
    }
}
