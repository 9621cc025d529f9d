//! Reports of processes that ended although nobody stopped them. The leader makes events of them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use nix::sys::signal::Signal;
use regex::Regex;
use vp_common::clock::unix_ms;
use vp_common::role::Role;
use vp_proto::v1::{self, exit};

use crate::logs::{LINE_CHARACTERS, last_lines, read_last_run};
use crate::settings::Settings;
use crate::slot::Slot;
use crate::supervisor::End;
use crate::volume::DAMAGED_FILE_SYSTEM;

/// The coordinators keep this many lines of an exit (`EXIT_LOG_LINES`).
const LOG_LINES: usize = 15;
/// Errors leave room for the last three lines, which may name a cause in unknown words.
const ERROR_LINES: usize = LOG_LINES - 3;
/// A long error continues on further lines, because nested errors name their cause last.
const LINES_PER_ERROR: usize = 3;

/// Matches the usual words for a failure, and the levels `E` and `F` of Kubernetes' logs.
static ERROR: LazyLock<Regex> = LazyLock::new(|| {
    compile(r"(?i-u:error|exception|fatal|panic|failed|\bcaused?\b)|^Traceback|^[EF]\d{4} ")
});
/// Matches log levels below "error", in the formats of the JVM, Kubernetes, logfmt and JSON.
static LOW_LEVEL: LazyLock<Regex> = LazyLock::new(|| {
    compile(r"\b(DEBUG|INFO|WARN|WARNING)\b|^[IW]\d{4} |level\W+(debug|info|warn)")
});
/// Matches the stack frames of the JVM and of Node.js.
static STACK_FRAME: LazyLock<Regex> = LazyLock::new(|| compile(r"^\s+(at |\.\.\. \d+ )"));
/// Matches failures of the environment. Services report them in the same words as damaged data, but
/// the data is intact.
static ENVIRONMENT_ERROR: LazyLock<Regex> = LazyLock::new(|| {
    compile(concat!(
        "(?i-u)no space left|quota exceeded|too many open files|out of memory",
        r"|lang\.OutOfMemoryError|cannot allocate memory|permission denied|AccessDenied"
    ))
});

fn compile(pattern: &str) -> Regex {
    Regex::new(pattern).expect("a valid pattern")
}

/// Describes an exit that happened just now. `before` is the report of the previous one.
pub fn report(
    settings: &Settings,
    slot: &Slot,
    role: Option<&Role>,
    end: &End,
    before: Option<&v1::Exit>,
) -> v1::Exit {
    let last_run = read_last_run(settings, slot);
    let log = match end {
        // The cause is outside of the process, so errors that it survived would mislead.
        End::Killed(Signal::SIGKILL) | End::LeaseExpired | End::Hung => {
            last_lines(&last_run, LOG_LINES)
        }
        _ => summarize(&last_run),
    };
    v1::Exit {
        number: before.map_or(0, |before| before.number).saturating_add(1),
        unix_ms: unix_ms(),
        log,
        has_damaged_data: role.is_some_and(|role| blames_data(&role.damaged_data, &last_run)),
        end: match end {
            End::Exited(code) => Some(exit::End::Code(code.cast_unsigned())),
            End::Killed(signal) => Some(exit::End::Signal(signal.to_string())),
            End::LeaseExpired => Some(exit::End::LeaseExpired(true)),
            End::Hung => Some(exit::End::Hung(true)),
            End::NotStarted(error) => Some(exit::End::NotStarted(error.clone())),
            End::Unknown => None,
        },
    }
}

/// Whether the log of a run says that the data cannot be loaded. A role without `patterns` has not
/// agreed to be rebuilt, so not even a damaged file system counts.
fn blames_data(patterns: &[String], log: &str) -> bool {
    if patterns.is_empty() || ENVIRONMENT_ERROR.is_match(log) {
        return false;
    }
    let mut patterns = patterns.iter().filter_map(|pattern| Regex::new(pattern).ok());
    log.contains(DAMAGED_FILE_SYSTEM) || patterns.any(|pattern| pattern.is_match(log))
}

/// Shortens the log of a run to [`LOG_LINES`] lines: its errors and its end, in their order. The
/// end alone is not enough, because a stack trace and a shutdown often follow the cause.
fn summarize(log: &str) -> String {
    let is_informative = |line: &&str| !line.trim().is_empty() && !STACK_FRAME.is_match(line);
    let lines: Vec<&str> = log.lines().filter(is_informative).collect();

    // The first error often causes the others. After it, the newest ones matter most.
    let errors = find_errors(&lines);
    let by_priority = errors.first().into_iter().chain(errors.iter().skip(1).rev());

    let mut chosen = BTreeMap::new();
    let mut used_lines = 0;
    for &index in by_priority {
        let wrapped = wrap(lines[index], LINES_PER_ERROR);
        if used_lines + wrapped.len() <= ERROR_LINES {
            used_lines += wrapped.len();
            chosen.insert(index, wrapped);
        }
    }

    for (index, line) in lines.iter().enumerate().rev().take(LOG_LINES - used_lines) {
        chosen.entry(index).or_insert_with(|| wrap(line, 1));
    }
    chosen.into_values().flatten().collect::<Vec<_>>().join("\n")
}

/// Returns the indexes of the lines that report an error, in ascending order. Of errors that differ
/// only in times and ids, the last one counts.
fn find_errors(lines: &[&str]) -> Vec<usize> {
    let mut errors = Vec::new();
    let mut message_follows = false;
    let mut innermost_python_frame = None;
    for (index, line) in lines.iter().enumerate() {
        if line.starts_with("  File \"") {
            innermost_python_frame = Some(index);
        }
        if line.starts_with(char::is_whitespace) {
            continue;
        }

        let is_error = message_follows || (ERROR.is_match(line) && !LOW_LEVEL.is_match(line));
        if is_error {
            errors.extend(innermost_python_frame.take());
            errors.push(index);
        }
        // Python's tracebacks and Rust's panics have their message in the next unindented line.
        message_follows = is_error && line.ends_with(':');
    }

    let mut distinct_errors = BTreeSet::new();
    errors.reverse();
    errors.retain(|&index| {
        let words = lines[index].split([' ', '"']);
        let constant_words: Vec<_> =
            words.filter(|word| !word.contains(char::is_numeric)).collect();
        distinct_errors.insert(constant_words)
    });
    errors.reverse();
    errors
}

/// Splits a line into at most `max_lines` lines that the coordinators keep whole.
fn wrap(line: &str, max_lines: usize) -> Vec<String> {
    let characters: Vec<char> = line.trim().chars().collect();
    characters.chunks(LINE_CHARACTERS).take(max_lines).map(String::from_iter).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cause_is_kept_among_stack_frames_and_the_noise_of_a_shutdown() {
        let frames = "\tat kafka.Kafka.main(Kafka.scala:112)\n".repeat(80);
        let jvm = format!(
            "12:00:01 ERROR Exiting\nkafka.common.KafkaException: no socket\n{frames}\
             Caused by: java.net.BindException: Address in use\n{frames}\t... 9 more"
        );
        let python = "Traceback (most recent call last):\n  File \"main.py\", line 9, in main\n    \
                      run()\n  File \"fence.py\", line 4, in run\n    raise Fenced(7)\nFenced: 7";
        let ids = "id ".repeat(90);
        let driver = format!(r#"{{"message": "query ended", "cause": "{ids}: bad offsets"}}"#);
        let noise =
            |n| format!("12:00:{n} INFO closed the error log\n12:00:{n} ERROR task {n} lost\n");
        let noise: String = (0..40).map(noise).collect();

        for (failure, cause) in [
            (jvm.as_str(), "no socket\nCaused by: java.net.BindException: Address in use"),
            (python, "File \"fence.py\", line 4, in run\nFenced: 7"),
            (driver.as_str(), "bad offsets"),
            ("thread 'main' panicked at src/main.rs:3:5:\nno such key", "no such key"),
            ("F0102 12:00:01 server.go:7] no certificate", "no certificate"),
            (r#"{"level":"fatal","ts":"12:00","msg":"bad wal"}"#, "bad wal"),
        ] {
            let summary = summarize(&format!("{noise}{failure}\n{noise}goodbye\n"));
            assert!(summary.contains(cause) && summary.ends_with("goodbye"), "{summary}");
            assert!(summary.lines().count() <= LOG_LINES, "{summary}");
        }
    }

    /// The messages about damage are shortened from runs of the real services on corrupted files.
    #[test]
    fn the_shipped_roles_blame_their_data_only_when_it_is_damaged() {
        let directory = concat!(env!("CARGO_MANIFEST_DIR"), "/../roles");
        let roles = crate::catalogue::load(directory.as_ref()).unwrap();
        let blames = |role: &str, log: &str| blames_data(&roles[role].damaged_data, log);

        for (role, log) in [
            ("zookeeper", "[main] ERROR QuorumPeer - Unable to load database on disk"),
            ("kafka", "ERROR Shutdown broker because all log dirs in /log have failed"),
            ("kafka", DAMAGED_FILE_SYSTEM),
            ("etcd", r#"{"level":"fatal","msg":"discovery failed","error":"walpb: crc mismatch"}"#),
            ("etcd", "panic: tocommit(39) is out of range [lastIndex(22)]."),
            ("etcd", "goroutine 110 [running]:\ngo.etcd.io/bbolt._assert(...)"),
        ] {
            assert!(blames(role, &format!("-XX:+ExitOnOutOfMemoryError\n{log}")), "{log}");
            for cause in ["No space left on device", "java.lang.OutOfMemoryError: Map failed"] {
                assert!(!blames(role, &format!("{log}\nCaused by: {cause}")), "{log}: {cause}");
            }
        }

        for (role, log) in [
            ("zookeeper", "ERROR QuorumPeerMain - Invalid config, exiting abnormally"),
            ("kafka", "ERROR Fatal error during startup\nZooKeeperClientTimeoutException"),
            ("etcd", r#"{"level":"fatal","error":"listen tcp: bind: address already in use"}"#),
            ("redis", DAMAGED_FILE_SYSTEM),
        ] {
            assert!(!blames(role, log), "{log}");
        }
    }

    #[test]
    fn of_too_many_errors_the_first_and_the_newest_are_kept() {
        let errors: Vec<_> = ('a'..='z').map(|name| format!("ERROR {name}")).collect();
        let summary = summarize(&errors.join("\n"));
        assert!(summary.starts_with("ERROR a\nERROR p") && summary.ends_with('z'), "{summary}");
    }
}
