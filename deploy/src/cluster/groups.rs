//! The leader's reports on instance groups and on what it waits for. Their fields are also keys
//! of `vpctl`'s JSON (docs/reference/json.md), so they must not be renamed.

use serde::Serialize;
use serde_json::{Map, Value};
use vp_cluster::{GateReason, Launch};
use vp_proto::v1::{self, Demand, ResizePhase};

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

impl From<v1::GroupStatus> for Group {
    fn from(raw: v1::GroupStatus) -> Self {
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
            demand: raw.demand,
            signal_age_ms: raw.signal_age_ms,
            resize: raw.resize.map(Resize::from),
            gates: raw.gates.into_iter().map(Gate::from).collect(),
            is_alarm: raw.is_alarm,
        }
    }
}

/// Converts a launch from its protobuf message. A missing one has an empty type and image.
pub(super) fn to_launch(raw: Option<v1::Launch>) -> Launch {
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

impl Resize {
    /// Returns a text such as `2 of 5 replaced`.
    pub fn describe_progress(&self) -> String {
        format!("{} of {} replaced", self.replaced, self.of)
    }

    /// Names only what changes.
    pub fn describe_target(&self) -> String {
        match (self.from.instance_type == self.to.instance_type, self.from.image == self.to.image) {
            (true, false) => self.to.image.clone(),
            (_, true) => self.to.instance_type.clone(),
            (false, false) => self.to.to_string(),
        }
    }
}

#[derive(Debug, Clone, Serialize)]
pub struct Gate {
    pub subject: String,
    /// A stable code, for example `volume_not_attached`. Scripts should match this and `fields`.
    pub reason: String,
    pub fields: Map<String, Value>,
    /// A description for people, which may change with every version.
    pub blocked_by: String,
    pub unblocked_when: String,
}

/// Formats the fields of an unknown event or gate as `name=value`.
pub fn format_fields(fields: &Map<String, Value>) -> String {
    let fields = fields.iter().map(|(name, value)| match value {
        Value::String(text) => format!("{name}={text}"),
        value => format!("{name}={value}"),
    });
    fields.collect::<Vec<_>>().join(" ")
}

impl From<v1::Gate> for Gate {
    fn from(raw: v1::Gate) -> Self {
        let fields = raw.json_fields();
        // A newer coordinator may send a reason that this binary does not know.
        let known: Option<GateReason> = serde_json::from_value(raw.to_json()).ok();
        let blocked_by = known.as_ref().map_or_else(
            || format!("{} {}", raw.reason, format_fields(&fields)),
            ToString::to_string,
        );
        let unblocked_when = known.map_or_else(String::new, |reason| reason.unblocked_when());
        Self { subject: raw.subject, reason: raw.reason, fields, blocked_by, unblocked_when }
    }
}
