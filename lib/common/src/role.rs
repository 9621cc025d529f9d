//! Schema of `roles/NAME/role.yaml` (docs/reference/role.md). This parser requires only `fencing`.
//! The agent also requires `summary`, `command` and `probe`, the coordinators require `resources`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{fs, io};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The rule for role names, which are part of the names of directories, hosts and users.
pub const NAME_RULE: &str =
    "a role name has lower-case letters, digits and hyphens, 28 at most; a letter is first";

/// Whether the name follows [`NAME_RULE`].
pub fn is_name(name: &str) -> bool {
    let allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
    name.starts_with(|c: char| c.is_ascii_lowercase())
        && name.len() <= 28
        && !name.ends_with('-')
        && name.chars().all(allowed)
}

#[derive(Debug, Clone, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Role {
    /// One sentence that describes the role.
    #[serde(default)]
    pub summary: String,
    pub fencing: Fencing,
    /// The node group in which the role runs.
    #[serde(default)]
    pub group: Group,
    /// Whether the role has one slot on every node of its group, instead of a count in the spec.
    #[serde(default)]
    pub per_node: bool,
    /// Only for exclusive roles: everything that the role writes to refuses lower generations.
    #[serde(default)]
    pub fenced_sinks: bool,
    /// Whether each slot has its own volume.
    #[serde(default)]
    pub volume: bool,
    #[serde(default)]
    pub membership: Membership,
    /// Roles that must serve before this one starts.
    #[serde(default)]
    pub after: Vec<String>,
    /// Services that its node must reach. A slot on a node that does not is moved.
    #[serde(default)]
    pub needs: Vec<Need>,
    #[serde(default)]
    pub spread: Spread,
    pub resources: Option<Resources>,
    /// Whether the role runs only on instances that are machines.
    #[serde(default)]
    pub machine: bool,
    /// Certificates that the coordinators issue: `NAME.crt` and `NAME.key` in the config directory,
    /// and the root certificate in `root.crt`.
    #[serde(default)]
    pub certificates: BTreeMap<String, CertificateSubject>,
    /// Private keys from the coordinators: `NAME.key` in the config directory. All slots of the
    /// cluster that request NAME get the same key, followed by a second one during a root rotation.
    #[serde(default)]
    pub shared_keys: Vec<String>,
    /// Passwords from the coordinators: `params.NAME_password` in templates. All slots of the
    /// cluster that request NAME get the same one.
    #[serde(default)]
    pub passwords: Vec<String>,
    #[serde(default)]
    pub ports: BTreeMap<String, u16>,
    /// Environment variables; the values are templates.
    #[serde(default)]
    pub environment: BTreeMap<String, String>,
    /// File in the config directory → its template, next to `role.yaml`.
    #[serde(default)]
    pub files: BTreeMap<String, String>,
    /// Program and arguments; each is a template.
    #[serde(default)]
    pub command: Vec<String>,
    #[serde(default)]
    pub stop: Stop,
    #[serde(default = "default_nice")]
    pub nice: i32,
    /// Until this time after the start, a slot whose probe fails is "starting", not "unhealthy".
    #[serde(default = "default_start_timeout_ms")]
    pub start_timeout_ms: u64,
    #[serde(default)]
    pub probe: Probe,
    /// Liveness check; `None`: the agent never kills a process that hangs.
    pub liveness: Option<Liveness>,
    /// Patterns of what the process logs when it exits because it cannot load its data. A member of
    /// a quorum that keeps doing so is rebuilt on an empty volume.
    #[serde(default)]
    pub damaged_data: Vec<String>,
    /// Template name → text, for `files`. The agent fills this in.
    #[serde(skip)]
    pub templates: BTreeMap<String, String>,
}

impl Role {
    /// The memory that a slot may use on an instance of this size: at least twice its reservation.
    pub fn memory_limit_mib(&self, instance_mib: u32) -> u64 {
        let reserved = self.resources.map_or(0, |resources| resources.memory_mib);
        let percent = self.resources.and_then(|resources| resources.max_memory_percent);
        let share = u64::from(instance_mib) * u64::from(percent.unwrap_or(50)) / 100;
        share.max(2 * u64::from(reserved))
    }
}

fn default_nice() -> i32 {
    10
}

fn default_start_timeout_ms() -> u64 {
    60_000
}

/// A group of nodes.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize, JsonSchema,
)]
#[serde(rename_all = "lowercase")]
pub enum Group {
    /// Has a fixed size, and runs everything that has state.
    #[default]
    Core,
    /// Grows and shrinks with the work.
    Workers,
}

impl Group {
    /// The name in the spec and in `role.yaml`.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Core => "core",
            Self::Workers => "workers",
        }
    }
}

/// What happens if two copies of a role run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Fencing {
    /// Damage. So the role runs only under a lease and a watchdog.
    Exclusive,
    /// No damage: the role's own quorum prevents it.
    Quorum,
    /// No damage.
    Disposable,
}

/// The system whose membership rules apply when a slot moves.
#[derive(Debug, Clone, Copy, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Membership {
    #[default]
    None,
    Zookeeper,
    Kafka,
}

/// A service that every node tries to reach ([`crate::checks`]).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Need {
    S3,
    Kafka,
}

/// How the planner spreads the slots of a role.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Spread {
    /// Over the zones.
    Zone,
    #[default]
    None,
}

/// Resources that a slot needs on its node.
#[derive(Debug, Clone, Copy, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Resources {
    /// What the planner reserves.
    pub memory_mib: u32,
    /// The limit on machines, as a part of the instance's memory. Default: 50.
    pub max_memory_percent: Option<u8>,
}

/// Subject and hosts of a certificate.
#[derive(Debug, Clone, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CertificateSubject {
    /// Common name; `{instance}` is replaced by the instance id.
    pub user: String,
    /// Organization; empty: none.
    #[serde(default)]
    pub group: String,
    /// Host names and addresses in addition to the slot's own.
    #[serde(default)]
    pub hosts: Vec<String>,
}

/// How a role is stopped.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Stop {
    /// Without `SIG`: TERM, INT, QUIT, HUP, PWR.
    pub signal: String,
    /// A process that still runs after this time is killed. `None`: it may finish its work
    /// for as long as it passes its liveness check.
    pub timeout_ms: Option<u64>,
}

impl Default for Stop {
    fn default() -> Self {
        Self { signal: "TERM".to_owned(), timeout_ms: Some(5_000) }
    }
}

/// A probe: exactly one of tcp, http, file.
#[derive(Debug, Clone, Deserialize, Serialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Probe {
    pub every_ms: u64,
    pub timeout_ms: u64,
    pub tcp: Option<TcpProbe>,
    pub http: Option<HttpProbe>,
    pub file: Option<FileProbe>,
}

impl Default for Probe {
    fn default() -> Self {
        Self { every_ms: 1_000, timeout_ms: 2_000, tcp: None, http: None, file: None }
    }
}

/// Checks whether the process responds. The probe must not depend on other services.
#[derive(Debug, Clone, Deserialize, Serialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Liveness {
    /// The agent kills a process that has not responded once within this time after its start.
    pub startup_deadline_ms: u64,
    /// The agent kills a process that responded before, and then has not for this time.
    pub deadline_ms: u64,
    pub probe: Probe,
}

/// Sends bytes over TCP and matches the answer, decoded as Latin-1.
#[derive(Debug, Clone, Deserialize, Serialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TcpProbe {
    /// On the node's address.
    pub port: u16,
    pub send: Option<String>,
    /// Instead of `send`: bytes in hexadecimal; blanks are ignored.
    pub send_hex: Option<String>,
    /// Afterwards closes the agent's side of the connection: a process that responds closes the
    /// other.
    #[serde(default)]
    pub hang_up: bool,
    /// Pattern (a template); its named groups become facts.
    pub expect: String,
}

/// Sends a GET request, and expects status 200 and a pattern in the body.
#[derive(Debug, Clone, Deserialize, Serialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct HttpProbe {
    /// On the node's address.
    pub port: u16,
    /// Template.
    pub path: String,
    /// Pattern (a template); its named groups become facts.
    pub expect: String,
}

/// Reads a file that the role writes regularly, and expects a pattern in it.
#[derive(Debug, Clone, Deserialize, Serialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct FileProbe {
    /// Template.
    pub path: String,
    /// Maximum time since its last modification.
    pub max_age_ms: u64,
    /// Pattern (a template); its named groups become facts.
    pub expect: String,
}

/// The `role.yaml` of every role in `directory`, by the role's name.
pub fn files(directory: &Path) -> io::Result<BTreeMap<String, PathBuf>> {
    let mut files = BTreeMap::new();
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let file = entry.path().join("role.yaml");
        if file.is_file() {
            files.insert(entry.file_name().to_string_lossy().into_owned(), file);
        }
    }
    Ok(files)
}
