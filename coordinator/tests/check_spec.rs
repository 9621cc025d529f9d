//! The binary `vp-coordinator check-spec`. It is silent if a spec is valid, and otherwise prints
//! one line that says what is wrong.

use std::{
    io::Write,
    process::{Command, Stdio},
};

const VALID: &str =
    "roles:\n  zookeeper: {min: 3, pref: 3, max: 5}\n  kafka: {pref: 3}\nvolume_wait_ms: 60000\n";
const ROLES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../roles");

/// Exit code and error output.
fn run(arguments: &[&str], input: &str) -> (Option<i32>, String) {
    let mut child = Command::new(env!("CARGO_BIN_EXE_vp-coordinator"))
        .args(arguments)
        .env_clear()
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    // This fails if the binary ends before it has read everything.
    let _ = child.stdin.take().unwrap().write_all(input.as_bytes());
    let output = child.wait_with_output().unwrap();
    assert!(output.stdout.is_empty(), "{output:?}");
    (output.status.code(), String::from_utf8(output.stderr).unwrap())
}

fn check_refused(arguments: &[&str], input: &str, error: &str) {
    let (code, reported) = run(arguments, input);
    assert_eq!(code, Some(1), "{input}");
    assert!(reported.contains(error) && reported.lines().count() == 1, "{input}: {reported}");
}

#[test]
fn a_valid_spec_ends_with_0_and_no_output() {
    for input in [
        VALID,
        "---\nroles:\n  kafka: {pref: 3}\n",
        "zookeeper_pref_nodes: 5\nzookeeper_max_nodes: 5\n",
    ] {
        let outcome = run(&["check-spec", "--roles", ROLES, "--lease-ms", "2000"], input);
        assert_eq!(outcome, (Some(0), String::new()), "{input}");
    }
}

#[test]
fn an_invalid_spec_ends_with_1_and_one_line_that_says_what_is_wrong() {
    for (from, to, error) in [
        (
            "{pref: 3}",
            "{perf: 3}",
            "line 3, column 11: unknown field `perf`, expected one of `min`, `pref`, `max`",
        ),
        ("volume_wait_ms", "volume_wait", "line 4, column 1: unknown field `volume_wait`"),
        ("60000", "[", "line "),
        ("{pref: 3}", "{min: 3}", "kafka: pref is missing"),
        ("kafka", "spark-worker", "spark-worker runs once on each node of its group"),
        ("kafka", "kafak", "'kafak', which the catalogue in "),
        ("min: 3", "min: 4", "zookeeper: min 4 <= pref 3 <= max 5 does not hold"),
        ("pref: 3, max", "pref: 4, max", "zookeeper: 4 voters tolerate no more"),
        ("volume", "max_evictions_per_minute: 0\nvolume", "max_evictions_per_minute is 0"),
        ("{pref: 3}", "{pref: 1001}", "kafka: 1001 slots are more than the limit"),
        // Regression test: a spec without roles was proposed again several times a second.
        (VALID, "", "contains no role"),
        (VALID, "roles: {}\n", "contains no role"),
        (VALID, "volume_wait_ms: 60000\n", "contains no role"),
    ] {
        check_refused(&["check-spec", "--roles", ROLES], &VALID.replacen(from, to, 1), error);
    }
}

#[test]
fn an_invalid_lease_and_a_missing_catalogue_are_reported() {
    for lease_ms in ["1999", "60001"] {
        let error = format!("lease_ms is {lease_ms}; allowed are 2000 to 60000\n");
        check_refused(&["check-spec", "--roles", ROLES, "--lease-ms", lease_ms], VALID, &error);
    }
    let missing = "/nonexistent/roles: No such file";
    check_refused(&["check-spec", "--roles", "/nonexistent/roles"], VALID, missing);
}

#[test]
fn without_arguments_it_is_the_daemon() {
    let (code, reported) = run(&[], "");
    assert_eq!(code, Some(1));
    assert!(reported.contains("VP_INSTANCE_ROOT"), "{reported}");
}
