//! The catalogue of roles in this image: `roles/NAME/role.yaml` with its templates. The agent
//! validates it at its start, and reports a mistake with file and line.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use nix::sys::signal::Signal;
use vp_common::role::{self, Liveness, Probe, Role};

use crate::durable::FileError;
use crate::render;

/// A role directory that cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum CatalogueError {
    #[error(transparent)]
    Read(#[from] FileError),
    #[error("{path}: {reason}")]
    Wrong {
        path: PathBuf,
        /// This names the line, what is wrong and what is allowed.
        reason: String,
    },
}

/// Parses a signal's name without `SIG`, if `role.yaml` allows that signal.
pub fn parse_signal(name: &str) -> Option<Signal> {
    matches!(name, "TERM" | "INT" | "QUIT" | "HUP" | "PWR")
        .then(|| format!("SIG{name}").parse().ok())
        .flatten()
}

/// Every role of the image, by name.
pub type Catalogue = BTreeMap<String, Role>;

/// Reads and validates `directory/*/role.yaml`.
pub fn load(directory: &Path) -> Result<Catalogue, CatalogueError> {
    let mut catalogue = Catalogue::new();
    for (name, path) in role::files(directory).map_err(FileError::of("read", directory))? {
        let text = fs::read_to_string(&path).map_err(FileError::of("read", &path))?;
        if !role::is_name(&name) {
            return Err(CatalogueError::Wrong { path, reason: role::NAME_RULE.into() });
        }
        let role = parse(&text, &directory.join(&name))
            .map_err(|reason| CatalogueError::Wrong { path, reason })?;
        catalogue.insert(name, role);
    }
    Ok(catalogue)
}

/// Parses and validates one role. `directory` contains its templates.
pub fn parse(text: &str, directory: &Path) -> Result<Role, String> {
    let mut role: Role = vp_common::parse_yaml(text)?;
    let locate = |key: &str, reason: String| match text
        .lines()
        .position(|line| line.trim_start().starts_with(key))
    {
        Some(line) => format!("line {}: {key}: {reason}", line + 1),
        None => format!("{key}: {reason}"),
    };
    if role.summary.trim().is_empty() {
        return Err(locate("summary", "is empty; it needs one sentence".into()));
    }
    if role.command.is_empty() {
        return Err(locate("command", "is empty; it needs a program and its arguments".into()));
    }
    if parse_signal(&role.stop.signal).is_none() {
        return Err(locate(
            "stop",
            format!("signal {:?} is not one of TERM, INT, QUIT, HUP, PWR", role.stop.signal),
        ));
    }
    if role.stop.timeout_ms.is_none() && role.liveness.is_none() {
        return Err(locate("stop", "has no timeout_ms; set one, or add a liveness check".into()));
    }
    if !(0..=19).contains(&role.nice) {
        return Err(locate("nice", format!("{} is not between 0 and 19", role.nice)));
    }
    for template in &role.command {
        render::check(template).map_err(|reason| locate("command", reason))?;
    }
    for template in role.environment.values() {
        render::check(template).map_err(|reason| locate("environment", reason))?;
    }
    for (target, template) in &role.files {
        if Path::new(target).components().count() != 1 || target.starts_with('.') {
            return Err(locate("files", format!("{target:?} is not a plain file name")));
        }
        let path = directory.join(template);
        let body = fs::read_to_string(&path)
            .map_err(|error| locate("files", format!("cannot read {}: {error}", path.display())))?;
        render::check(&body).map_err(|reason| format!("{}: {reason}", path.display()))?;
        role.templates.insert(template.clone(), body);
    }
    for pattern in &role.damaged_data {
        let regex = regex::Regex::new(pattern)
            .map_err(|error| locate("damaged_data", error.to_string()))?;
        if regex.is_match("") {
            return Err(locate("damaged_data", format!("{pattern:?} matches even an empty log")));
        }
    }
    check_probe(&role.probe).map_err(|reason| locate("probe", reason))?;
    if let Some(liveness) = &role.liveness {
        check_liveness(liveness).map_err(|reason| locate("liveness", reason))?;
    }
    Ok(role)
}

fn check_liveness(liveness: &Liveness) -> Result<(), String> {
    let Liveness { startup_deadline_ms, deadline_ms, probe } = liveness;
    check_probe(probe)?;
    let one_probe_ms = probe.every_ms.saturating_add(probe.timeout_ms);
    if *deadline_ms <= one_probe_ms {
        return Err(format!(
            "deadline_ms is {deadline_ms}; it must be more than every_ms + timeout_ms \
             ({one_probe_ms}), or one lost answer kills the role"
        ));
    }
    if startup_deadline_ms < deadline_ms {
        return Err(format!(
            "startup_deadline_ms is {startup_deadline_ms}; \
             it must be at least deadline_ms ({deadline_ms})"
        ));
    }
    Ok(())
}

fn check_probe(probe: &Probe) -> Result<(), String> {
    if probe.every_ms < 50 || probe.timeout_ms < 10 {
        return Err("every_ms must be at least 50, and timeout_ms at least 10".into());
    }
    let patterns = match (&probe.tcp, &probe.http, &probe.file) {
        (Some(tcp), None, None) => {
            match (&tcp.send, &tcp.send_hex) {
                (Some(_), Some(_)) => {
                    return Err("tcp: send and send_hex exclude each other".into());
                }
                (None, Some(hex)) => drop(decode_hex(hex)?),
                _ => {}
            }
            [tcp.send.as_ref().unwrap_or(&tcp.expect), &tcp.expect]
        }
        (None, Some(http), None) => [&http.path, &http.expect],
        (None, None, Some(file)) => [&file.path, &file.expect],
        _ => return Err("set exactly one of tcp, http, file".into()),
    };
    for text in patterns {
        render::check(text)?;
    }
    let expect = patterns[1];
    if expect.is_empty() {
        return Err("expect is empty: an open port does not prove that the role works".into());
    }
    // A pattern with template expressions is compiled after rendering.
    if !expect.contains("{{") {
        regex::Regex::new(expect).map_err(|error| format!("expect: {error}"))?;
    }
    Ok(())
}

/// Parses a probe's `send_hex`.
pub(crate) fn decode_hex(text: &str) -> Result<Vec<u8>, String> {
    let digits: String = text.chars().filter(|c| !c.is_whitespace()).collect();
    hex::decode(digits).map_err(|error| format!("send_hex: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const GOOD: &str = r#"summary: A test role.
fencing: quorum
volume: true
membership: zookeeper
after: [zookeeper]
spread: zone
resources: {memory_mib: 200}
ports: {client: 2181}
environment: {NAME: "{{ slot.name }}"}
files: {"a.cfg": "a.cfg.j2"}
command: ["{{ java }}", "-cp", "x"]
stop: {signal: TERM, timeout_ms: 5000}
probe:
  tcp: {port: 2181, send: "srvr\n", expect: "Mode: (?<mode>leader|follower)"}
liveness:
  startup_deadline_ms: 60000
  deadline_ms: 30000
  probe: {every_ms: 5000, timeout_ms: 5000, tcp: {port: 2181, send: "ruok", expect: imok}}
"#;

    fn read(role: &str, template: &str) -> Result<Catalogue, CatalogueError> {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("thing")).unwrap();
        fs::write(dir.path().join("thing/role.yaml"), role).unwrap();
        fs::write(dir.path().join("thing/a.cfg.j2"), template).unwrap();
        load(dir.path())
    }

    #[test]
    fn a_role_as_in_the_contract_is_read_with_its_template() {
        let catalogue = read(GOOD, "id={{ slot.member_id }}").unwrap();
        assert_eq!(catalogue["thing"].templates["a.cfg.j2"], "id={{ slot.member_id }}");
        assert_eq!(catalogue["thing"].nice, 10);
    }

    #[test]
    fn each_mistake_is_refused_with_its_place() {
        let cases = [
            ("volume: true", "volyume: true", "volyume"),
            ("fencing: quorum", "fencing: quorun", "quorun"),
            ("signal: TERM", "signal: KILL", "line 12"),
            ("{{ java }}", "{{ java", "line 11"),
            ("(?<mode>", "(?<mode", "expect"),
            ("send: \"srvr\\n\"", "send_hex: \"0g\"", "send_hex"),
            ("a.cfg.j2", "b.cfg.j2", "b.cfg.j2"),
            ("\"a.cfg\":", "\"../a.cfg\":", "line 10"),
            (
                "expect: \"Mode: (?<mode>leader|follower)\"",
                "expect: \"\"",
                "an open port does not prove",
            ),
            ("membership: zookeeper", "membership: etcd", "etcd"),
            ("expect: imok", "expect: \"\"", "line 15"),
            (" deadline_ms: 30000", " deadline_ms: 10000", "one lost answer kills the role"),
            (
                "startup_deadline_ms: 60000",
                "startup_deadline_ms: 20000",
                "must be at least deadline_ms (30000)",
            ),
        ];
        for (from, to, message) in cases {
            assert!(GOOD.contains(from), "{from}");
            let error = read(&GOOD.replace(from, to), "x").unwrap_err().to_string();
            assert!(error.contains(message) && error.contains("role.yaml"), "{to}: {error}");
        }
    }

    #[test]
    fn a_bad_template_file_is_refused_with_its_own_line() {
        let error = read(GOOD, "fine\n{% if %}\n").unwrap_err().to_string();
        assert!(error.contains("a.cfg.j2") && error.contains("line 2"), "{error}");
    }
}
