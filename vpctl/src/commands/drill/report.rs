//! The result of a drill, as JSON and as text.

use serde::Serialize;

use crate::terminal::{Screen, Style};
use crate::view::render_lines;
use crate::view::table::{Cell, Table};
use crate::view::units::format_duration;

/// The goal for the time from the kill until every slot has a new holder.
const PLACED_BUDGET_MS: u64 = 10_000;

/// The recovery of one slot. Times are milliseconds since the kill.
#[derive(Debug, Clone, Default, Serialize)]
pub struct SlotRecovery {
    pub slot: String,
    pub to: Option<String>,
    pub placed_ms: Option<u64>,
    /// When the process was started. The time from here to `healthy_ms` is the role's own startup.
    pub started_ms: Option<u64>,
    pub healthy_ms: Option<u64>,
    /// The proof that allowed the move.
    pub proof: Option<String>,
}

/// A gate that blocked a slot during the recovery.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Wait {
    pub subject: String,
    pub blocked_by: String,
    pub from_ms: u64,
    pub waited_ms: u64,
}

/// The output of `vpctl drill`. Times are milliseconds since the kill, or `None` for a stage that
/// was not observed.
#[derive(Debug, Clone, Serialize)]
pub struct Report {
    pub instance: String,
    pub what: String,
    pub silent: bool,
    /// EC2 shows the instance as terminated.
    pub terminated_ms: Option<u64>,
    pub detected_ms: Option<u64>,
    pub fenced_ms: Option<u64>,
    /// Every slot has a new holder.
    pub placed_ms: Option<u64>,
    /// Every slot is healthy again.
    pub healthy_ms: Option<u64>,
    /// Another coordinator leads. This stage exists only if the leader was killed.
    pub led_ms: Option<u64>,
    /// The cluster tolerates as many failures as before the kill.
    pub restored_ms: Option<u64>,
    pub slots: Vec<SlotRecovery>,
    pub waits: Vec<Wait>,
    /// What is missing if it was not restored.
    pub missing: Vec<String>,
}

impl Report {
    pub fn render(&self, screen: &Screen) -> String {
        let how =
            if self.silent { "SIGKILL, without EC2 knowing" } else { "terminated through EC2" };
        let mut text = format!("{}\n  killed: {how}\n\n", screen.paint(Style::Bold, &self.what));
        text += &render_stages(self.list_stages(), screen);

        let slots = Table::indented(&self.slots)
            .column("SLOT", |slot| &slot.slot)
            .column("TO", |slot| slot.to.as_deref().unwrap_or("nowhere"))
            .column("PLACED", |slot| format_time_or(slot.placed_ms, "not yet"))
            .column("STARTED", |slot| format_time_or(slot.started_ms, "not yet"))
            .column("HEALTHY", |slot| format_time_or(slot.healthy_ms, "not yet"))
            .optional("PROOF", |slot| slot.proof.as_ref())
            .wrap(screen, usize::MAX)
            .concat();
        text +=
            &screen.render_section("SLOTS (from STARTED to HEALTHY: the role's own start)", &slots);

        let waits = Table::indented(&self.waits)
            .column("BLOCKED", |wait| &wait.subject)
            .column("BY", |wait| &wait.blocked_by)
            .column("WAITED", |wait| format_duration(wait.waited_ms))
            .render(screen);
        text += &screen.render_section("GATES (part of the times above; lower bounds)", &waits);

        text + &screen.render_section(
            &screen.paint(Style::Bad, "NOT RESTORED"),
            &render_lines("  ", &self.missing),
        )
    }

    fn list_stages(&self) -> Vec<Stage> {
        let in_time = self.placed_ms.is_some_and(|ms| ms <= PLACED_BUDGET_MS);
        let within = if in_time { "within" } else { "over" };
        let placed = format!(
            "every slot has a new holder ({within} the budget of {})",
            format_duration(PLACED_BUDGET_MS)
        );

        let mut stages = vec![
            Stage::new("detected", self.detected_ms, "the cluster has noticed the failure"),
            Stage::new("terminated", self.terminated_ms, "EC2 reports the instance as terminated"),
        ];
        if self.led_ms.is_some() {
            stages.push(Stage::new("led", self.led_ms, "another coordinator leads"));
        }
        if !self.slots.is_empty() {
            stages.push(Stage::new(
                "fenced",
                self.fenced_ms,
                "proof that the old holder is terminated",
            ));
            stages.push(Stage::new("placed", self.placed_ms, &placed));
            stages.push(Stage::new("healthy", self.healthy_ms, "every slot is healthy again"));
        }
        let restored = "the cluster tolerates as many failures as before";
        stages.push(Stage::new("restored", self.restored_ms, restored));
        stages
    }
}

/// One milestone of a drill.
pub struct Stage {
    pub name: &'static str,
    /// Milliseconds since the drill began, or `None` if the stage was not observed.
    pub at_ms: Option<u64>,
    meaning: String,
}

impl Stage {
    pub fn new(name: &'static str, at_ms: Option<u64>, meaning: &str) -> Self {
        Self { name, at_ms, meaning: meaning.to_owned() }
    }
}

/// Renders stages by time, because their order differs between drills. Unobserved ones come last.
pub fn render_stages(mut stages: Vec<Stage>, screen: &Screen) -> String {
    stages.sort_by_key(|stage| stage.at_ms.unwrap_or(u64::MAX));
    Table::indented(&stages)
        .column("STAGE", |stage| stage.name)
        .column("AFTER", |stage| format_time_or(stage.at_ms, "not seen"))
        .column("MEANING", |stage| &stage.meaning)
        .render(screen)
}

fn format_time_or(ms: Option<u64>, missing: &str) -> Cell {
    ms.map_or_else(|| Cell::new(Style::Bad, missing), |ms| format_duration(ms).into())
}

#[cfg(test)]
mod tests {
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
            slots: vec![SlotRecovery {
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
        let expected = "\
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
        assert_eq!(report.render(&Screen::plain()), expected);
    }
}
