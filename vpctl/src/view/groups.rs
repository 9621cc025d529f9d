//! Groups of instances: their JSON, as described in docs/reference/json.md, and their lines in
//! `status`.

use std::fmt;

use serde::Serialize;
use vp_proto::v1::{self, ResizePhase};

use super::model::{Event, Gate, transcoded};
use super::page::{self, COLUMNS};
use super::units::span;
use crate::terminal::{Screen, Style};

/// Lines for one note below a group.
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
    /// Only for workers, and only while the driver's report is current.
    pub demand: Option<Demand>,
    pub signal_age_ms: Option<u64>,
    /// The latest one.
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

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Launch {
    pub instance_type: String,
    pub image: String,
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

/// `vpctl explain GROUP`.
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
            gates: transcoded(raw.gates),
            is_alarm: raw.is_alarm,
        }
    }
}

impl From<Option<v1::Launch>> for Launch {
    fn from(raw: Option<v1::Launch>) -> Self {
        let v1::Launch { instance_type, image } = raw.unwrap_or_default();
        Self { instance_type, image }
    }
}

impl fmt::Display for Launch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} with {}", self.instance_type, self.image)
    }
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
        Self { from: from.into(), to: to.into(), phase, halt, replaced, of }
    }
}

impl From<v1::GroupExplanation> for GroupExplanation {
    fn from(raw: v1::GroupExplanation) -> Self {
        let group = raw.group.unwrap_or_default().into();
        Self { group, sentences: raw.sentences, history: transcoded(raw.history) }
    }
}

impl Resize {
    /// `2 of 5 replaced`.
    pub fn progress(&self) -> String {
        format!("{} of {} replaced", self.replaced, self.of)
    }

    /// Names only what changes.
    fn target(&self) -> String {
        match (self.from.instance_type == self.to.instance_type, self.from.image == self.to.image) {
            (true, false) => self.to.image.clone(),
            (_, true) => self.to.instance_type.clone(),
            (false, false) => self.to.to_string(),
        }
    }
}

impl Group {
    /// `4 ready, 2 booting, 1 leaving  (1..8, c7a.4xlarge)`.
    fn summary(&self, has_reports: bool) -> String {
        let mut counts = vec![format!("{} ready", self.ready)];
        let changing =
            [(self.unhealthy, "unhealthy"), (self.booting, "booting"), (self.leaving, "leaving")];
        counts.extend(changing.iter().filter(|(n, _)| *n > 0).map(|(n, is)| format!("{n} {is}")));
        if !has_reports {
            counts = vec![format!("? of {} ready", self.size)];
        }
        let mut settings = match self.min == self.max {
            true => format!("fixed at {}", self.min),
            false => format!("{}..{}", self.min, self.max),
        };
        if !self.instance_type.is_empty() {
            settings += &format!(", {}", self.instance_type);
        }
        format!("{}  ({settings})", counts.join(", "))
    }

    fn resize_note(&self) -> Option<(Style, String)> {
        let resize = self.resize.as_ref()?;
        let target = resize.target();
        let progress = resize.progress();
        match resize.phase {
            Phase::Running => Some((Style::Plain, format!("resize to {target}: {progress}"))),
            Phase::Halted => {
                let why = resize.halt.as_deref().unwrap_or_default();
                Some((Style::Bad, format!("resize to {target} has halted, {progress}: {why}")))
            }
            Phase::Done | Phase::Unknown => None,
        }
    }

    fn signal_note(&self) -> Option<(Style, String)> {
        if self.name != "workers" || self.demand.is_some() {
            return None;
        }
        let why = match self.signal_age_ms {
            Some(ms) => format!("the driver's last report is {} old", span(ms)),
            None => "the driver has not reported yet".to_owned(),
        };
        Some((Style::Warn, format!("the waiting work is unknown: {why}")))
    }
}

/// The text of each group: one line, and notes below it. `has_reports`: the leader answered.
pub fn texts(groups: &[Group], has_reports: bool, screen: &Screen) -> Vec<String> {
    let width = groups.iter().map(|group| group.name.len()).max().unwrap_or(0);
    let indent = " ".repeat(width + 4);
    let text = |group: &Group| {
        let mut text = format!("  {:<width$}  {}\n", group.name, group.summary(has_reports));
        let signal = group.signal_note().filter(|_| has_reports);
        for (style, note) in group.resize_note().into_iter().chain(signal) {
            let lines = page::wrapped(&note, COLUMNS - indent.len(), NOTE_LINES);
            text += &super::lines(&indent, lines.iter().map(|line| screen.paint(style, line)));
        }
        text
    };
    groups.iter().map(text).collect()
}
