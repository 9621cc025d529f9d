//! Reads systemd's journal, which on a machine has the output of the daemons and of all roles.

use std::io::{self, BufRead, BufReader};
use std::process::{Command, Stdio};

use serde_json::Value;

use crate::batch::Line;

/// Passes on all entries after `cursor`, and advances it.
pub fn read(cursor: &mut Option<String>, mut emit: impl FnMut(Line)) -> io::Result<()> {
    let mut journalctl = Command::new("timeout")
        .args(["20", "journalctl", "--output=json", "--all", "--quiet"])
        .arg("--output-fields=MESSAGE,SYSLOG_IDENTIFIER,UNIT,_PID,_SYSTEMD_UNIT")
        .args(cursor.iter().map(|cursor| format!("--after-cursor={cursor}")))
        // Otherwise it reports its exit to systemd, which logs that it is not the daemon.
        .env_remove("NOTIFY_SOCKET")
        .stdout(Stdio::piped())
        .spawn()?;

    let output = journalctl.stdout.take().into_iter().flat_map(|pipe| BufReader::new(pipe).lines());
    for json in output.map_while(Result::ok) {
        let Ok(entry) = serde_json::from_str::<Value>(&json) else { continue };
        *cursor = entry["__CURSOR"].as_str().map(str::to_owned);
        if let Some(line) = parse_entry(&entry) {
            emit(line);
        }
    }

    let status = journalctl.wait()?;
    if status.success() { Ok(()) } else { Err(io::Error::other(format!("journalctl: {status}"))) }
}

fn parse_entry(entry: &Value) -> Option<Line> {
    let unix_ms = entry["__REALTIME_TIMESTAMP"].as_str()?.parse::<u64>().ok()? / 1000;
    let text = match &entry["MESSAGE"] {
        Value::String(text) => text.clone(),
        // A message with control characters or invalid UTF-8 is a list of bytes.
        bytes => {
            let bytes: Vec<u8> = serde_json::from_value(bytes.clone()).ok()?;
            String::from_utf8_lossy(&bytes).into_owned()
        }
    };

    if let Some(source) = find_source(entry) {
        return Some(Line { unix_ms, source: source.to_owned(), text });
    }
    let identifier = entry["SYSLOG_IDENTIFIER"].as_str().unwrap_or("unknown");
    Some(Line { unix_ms, source: "system".to_owned(), text: format!("{identifier}: {text}") })
}

/// Finds the slot or daemon that an entry belongs to. A process can forge every field that does
/// not begin with an underscore, so `UNIT` counts only if it comes from systemd.
fn find_source(entry: &Value) -> Option<&str> {
    let field = if entry["_PID"] == "1" { "UNIT" } else { "_SYSTEMD_UNIT" };
    let unit = entry[field].as_str()?.strip_suffix(".service")?;
    unit.rsplit('@').next().filter(|_| unit.starts_with("vp-"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_entry_belongs_to_its_unit_whatever_it_claims() {
        for (pid, unit, message, source, text) in [
            ("7", "vp-role@kafka-1.service", json!("a"), "kafka-1", "a"),
            ("7", "vp-agent.service", json!([97, 255]), "vp-agent", "a\u{fffd}"),
            ("1", "init.scope", json!("a"), "driver-1", "a"),
            ("7", "getty@tty1.service", json!("a"), "system", "events: a"),
        ] {
            let entry = json!({
                "__REALTIME_TIMESTAMP": "5000", "_PID": pid, "_SYSTEMD_UNIT": unit,
                "UNIT": "vp-role@driver-1.service", "SYSLOG_IDENTIFIER": "events",
                "MESSAGE": message,
            });
            let expected = Line { unix_ms: 5, source: source.into(), text: text.into() };
            assert_eq!(parse_entry(&entry), Some(expected));
        }
    }
}
