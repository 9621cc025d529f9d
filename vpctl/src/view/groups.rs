//! The JSON of instance groups, and their lines in `status`.

use serde::Serialize;
use vp_cluster::Launch;
use vp_proto::v1::{self, ResizePhase};

use super::layout::{self, COLUMNS};
use super::model::{Event, Gate, convert_all};
use super::table::Cell;
use super::units::format_duration;
use crate::terminal::{Screen, Style};

/// A note below a group takes at most this many lines.
const NOTE_LINES: usize = 2;

#[derive(Debug, Clone, Serialize)]
pub struct Group {
    pub name: String,
    pub instance_type: String,
    pub min: u32,
    pub max: u32,
    /// The number of nodes that the leader has decided on.
    pub size: u32,
    pub ready: u32,
    pub booting: u32,
    pub unhealthy: u32,
    pub leaving: u32,
    /// The waiting work. Only workers have it, and only while the driver's report is current.
    pub demand: Option<Demand>,
    /// The age of the driver's last report.
    pub signal_age_ms: Option<u64>,
    /// The latest resize, even if it is done.
    pub resize: Option<Resize>,
    pub gates: Vec<Gate>,
    pub is_alarm: bool,
}

#[derive(Debug, Clone, Serialize)]
pub struct Demand {
    pub work_s: u64,
    pub tasks: u32,
    pub cores: u32,
    pub wanted: u32,
}

#[derive(Debug, Clone, Serialize)]
pub struct Resize {
    pub from: Launch,
    pub to: Launch,
    pub phase: Phase,
    /// Why it has halted.
    pub halt: Option<String>,
    pub replaced: u32,
    pub of: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Phase {
    Running,
    Halted,
    Done,
    Unknown,
}

/// The output of `vpctl explain GROUP`.
#[derive(Debug, Clone, Serialize)]
pub struct GroupExplanation {
    pub group: Group,
    pub sentences: Vec<String>,
    pub history: Vec<Event>,
}

impl From<v1::GroupStatus> for Group {
    fn from(raw: v1::GroupStatus) -> Self {
        let demand =
            |v1::Demand { work_s, tasks, cores, wanted }| Demand { work_s, tasks, cores, wanted };
        Self {
            name: raw.name,
            instance_type: raw.instance_type,
            min: raw.min,
            max: raw.max,
            size: raw.size,
            ready: raw.ready,
            booting: raw.booting,
            unhealthy: raw.unhealthy,
            leaving: raw.leaving,
            demand: raw.demand.map(demand),
            signal_age_ms: raw.signal_age_ms,
            resize: raw.resize.map(Resize::from),
            gates: convert_all(raw.gates),
            is_alarm: raw.is_alarm,
        }
    }
}

/// Converts a launch from its protobuf message. A missing one has an empty type and image.
pub fn to_launch(raw: Option<v1::Launch>) -> Launch {
    let v1::Launch { instance_type, image } = raw.unwrap_or_default();
    Launch { instance_type, image }
}

impl From<v1::ResizeStatus> for Resize {
    fn from(raw: v1::ResizeStatus) -> Self {
        let phase = match raw.phase() {
            ResizePhase::Running => Phase::Running,
            ResizePhase::Halted => Phase::Halted,
            ResizePhase::Done => Phase::Done,
            ResizePhase::Unspecified => Phase::Unknown,
        };
        let v1::ResizeStatus { from, to, halt, replaced, of, .. } = raw;
        let halt = Some(halt).filter(|halt| !halt.is_empty());
        Self { from: to_launch(from), to: to_launch(to), phase, halt, replaced, of }
    }
}

impl From<v1::GroupExplanation> for GroupExplanation {
    fn from(raw: v1::GroupExplanation) -> Self {
        let group = raw.group.unwrap_or_default().into();
        Self { group, sentences: raw.sentences, history: convert_all(raw.history) }
    }
}

impl Resize {
    /// Returns a text such as `2 of 5 replaced`.
    pub fn describe_progress(&self) -> String {
        format!("{} of {} replaced", self.replaced, self.of)
    }

    /// Names only what changes.
    fn describe_target(&self) -> String {
        match (self.from.instance_type == self.to.instance_type, self.from.image == self.to.image) {
            (true, false) => self.to.image.clone(),
            (_, true) => self.to.instance_type.clone(),
            (false, false) => self.to.to_string(),
        }
    }
}

impl Group {
    /// Returns a line such as `4 ready, 2 booting, 1 leaving  (1..8, c7a.4xlarge)`.
    fn summarize(&self, has_reports: bool) -> String {
        let mut counts = vec![format!("{} ready", self.ready)];
        let changing =
            [(self.unhealthy, "unhealthy"), (self.booting, "booting"), (self.leaving, "leaving")];
        for (count, state) in changing {
            if count > 0 {
                counts.push(format!("{count} {state}"));
            }
        }
        if !has_reports {
            counts = vec![format!("? of {} ready", self.size)];
        }

        let mut settings = if self.min == self.max {
            format!("fixed at {}", self.min)
        } else {
            format!("{}..{}", self.min, self.max)
        };
        if !self.instance_type.is_empty() {
            settings += &format!(", {}", self.instance_type);
        }
        format!("{}  ({settings})", counts.join(", "))
    }

    fn describe_resize(&self) -> Option<Cell> {
        let resize = self.resize.as_ref()?;
        let target = resize.describe_target();
        let progress = resize.describe_progress();
        match resize.phase {
            Phase::Running => {
                Some(Cell::new(Style::Plain, format!("resize to {target}: {progress}")))
            }
            Phase::Halted => {
                let reason = resize.halt.as_deref().unwrap_or_default();
                Some(Cell::new(
                    Style::Bad,
                    format!("resize to {target} has halted, {progress}: {reason}"),
                ))
            }
            Phase::Done | Phase::Unknown => None,
        }
    }

    fn describe_missing_demand(&self) -> Option<Cell> {
        if self.name != "workers" || self.demand.is_some() {
            return None;
        }
        let reason = match self.signal_age_ms {
            Some(ms) => format!("the driver's last report is {} old", format_duration(ms)),
            None => "the driver has not reported yet".to_owned(),
        };
        Some(Cell::new(Style::Warn, format!("the waiting work is unknown: {reason}")))
    }
}

/// Renders each group as one line with notes below it. `has_reports` says whether the status came
/// from the leader, which alone knows the nodes' states.
pub fn render(groups: &[Group], has_reports: bool, screen: &Screen) -> Vec<String> {
    let width = groups.iter().map(|group| group.name.len()).max().unwrap_or(0);
    let indent = " ".repeat(width + 4);
    let render_group = |group: &Group| {
        let mut text = format!("  {:<width$}  {}\n", group.name, group.summarize(has_reports));
        let demand_note = group.describe_missing_demand().filter(|_| has_reports);
        for note in group.describe_resize().into_iter().chain(demand_note) {
            let lines = layout::wrap(&note.text, COLUMNS - indent.len(), NOTE_LINES);
            text += &super::render_lines(
                &indent,
                lines.iter().map(|line| screen.paint(note.style, line)),
            );
        }
        text
    };
    groups.iter().map(render_group).collect()
}
