//! Tests `vpctl` without a cluster: help, and errors that say what is wrong and what to do.

use std::{
    fs::{self, File},
    process::Command,
    sync::LazyLock,
};

use tempfile::TempDir;
use vp_pki::{Authority, Rank};

use crate::run;

/// Nobody listens here.
const CLOSED_ADDRESS: &str = "127.38.0.9:1";

/// An operator's certificate.
static CERTIFICATE: LazyLock<TempDir> = LazyLock::new(|| {
    let directory = tempfile::tempdir().unwrap();
    let authority = Authority::create("dev").unwrap();
    let ada = authority.operator(Rank::Admin, "ada", vp_common::clock::unix_ms() / 1000).unwrap();
    ada.save(directory.path()).unwrap();
    directory
});

/// Prepares `vpctl` with the variables of a removed local region, which it must not use.
fn vpctl(arguments: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_vpctl"));
    command
        .env("VP_STATE", "/nonexistent/region")
        .env("VP_COORDINATORS", CLOSED_ADDRESS)
        .env("VP_UPLOADS_BUCKET", "uploads")
        .env("VP_CERTIFICATE", CERTIFICATE.path())
        .args(arguments.split_whitespace());
    command
}

#[test]
fn wrong_usage_ends_with_64_and_names_what_is_wrong() {
    for (arguments, named) in [
        ("", "Usage"),
        ("statsu", "statsu"),
        ("submit", "FILE"),
        ("status -o xml", "xml"),
        ("submit a.mp4 -o out/", "--output DIR"),
        ("status --state failed", "--state"),
        ("status --coordinators http://127.0.0.1", "HOST:PORT"),
        ("submit a.mp4 --output out", "--wait"),
        ("drill i-1 --role kafka", "--role"),
        ("dev up --network 7", "20..=254"),
        ("drain i-1 --undo --wait", "--undo"),
        ("jobs show", "JOB"),
        ("move kafka --coordinators 127.0.0.1:1", "ROLE-INDEX"),
        ("move kafka-1 --undo --empty-disk", "--undo"),
        ("scale zookeeper", "COUNT"),
        ("scale zookeeper many", "many"),
        ("scale workers 3 --max 4", "--max"),
        ("scale kafka --max 4 --coordinators 127.0.0.1:1", "kafka COUNT"),
        ("scale coordinators 5 --coordinators 127.0.0.1:1", "is fixed"),
        ("resize core", "--type"),
        ("resize kafka --type t3.large", "workers, core, coordinators"),
        ("resize core --undo --image ami-1", "--undo"),
        ("apply", "--file"),
        ("brake", "release"),
    ] {
        run(&mut vpctl(arguments), 64, &[named]);
    }
}

#[test]
fn output_that_cannot_be_written_is_an_error_unless_its_reader_has_ended() {
    let full = File::create("/dev/full").unwrap();
    run(vpctl("completion bash").stdout(full), 1, &["cannot be written"]);

    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    run(vpctl("completion bash").stdout(writer), 0, &[]);
}

#[test]
fn help_is_narrow_and_begins_with_the_commands_own_options() {
    for command in [
        "",
        "status",
        "events",
        "drain",
        "move",
        "scale",
        "resize",
        "explain",
        "brake release",
        "submit",
        "drill",
        "jobs fetch",
        "batch start",
        "recipes add",
        "functions add",
        "dev up",
        "dev logs",
    ] {
        let help = run(vpctl(command).arg("--help"), 0, &[]);
        assert!(help.lines().all(|line| line.chars().count() <= 100), "{help}");
        let (own, global) = help.split_once("Global options:").unwrap();
        assert!(!own.contains("--region-name") && global.contains("--region-name"), "{help}");
    }
    assert!(run(&mut vpctl("--version"), 0, &[]).starts_with("vpctl "));
}

#[test]
fn help_lists_every_command_in_one_group() {
    let help = run(&mut vpctl("--help"), 0, &[]);
    assert!(help.contains("\nProcess videos:\n  submit "), "{help}");

    for command in vpctl::command().get_subcommands() {
        let entries = help.matches(&format!("\n  {command} ")).count();
        assert_eq!(entries, 1, "{command} needs one group in vpctl/src/arguments/help.rs");
    }
}

#[test]
fn completion_knows_the_commands() {
    for shell in ["bash", "zsh", "fish"] {
        assert!(run(&mut vpctl(&format!("completion {shell}")), 0, &[]).contains("drill"));
    }
}

#[test]
fn without_a_cluster_the_error_says_how_to_get_one() {
    for command in ["status", "nodes", "plan", "jobs list", "drill", "submit a.mp4"] {
        let stdout = run(&mut vpctl(command), 1, &["no cluster is known", "vpctl dev up"]);
        assert_eq!(stdout, "", "{command}");
    }
}

#[test]
fn what_is_missing_is_named() {
    let status = format!("status --coordinators {CLOSED_ADDRESS}");
    run(&mut vpctl(&status), 1, &["127.38.0.9:1: connection refused"]);
    let errors = ["no operator certificate", "--certificate"];
    run(vpctl(&status).env_remove("VP_CERTIFICATE"), 1, &errors);

    let mut submit = vpctl("submit /nonexistent/clip.mp4");
    submit.env_remove("VP_STATE").env("VP_RESULTS_BUCKET", "results");
    run(&mut submit, 1, &["/nonexistent/clip.mp4: No such file"]);
    run(submit.args(["--recipe", "../x"]), 64, &["recipe \"../x\""]);

    let state = CERTIFICATE.path().join("state");
    let mut up = vpctl("dev up --spec /nonexistent/spec.yaml");
    run(up.env("VP_STATE", &state), 1, &["/nonexistent/spec.yaml: No such file"]);
    assert!(!state.exists(), "the region was started");
}

#[test]
fn dev_down_removes_only_the_region_that_is_named() {
    let home = tempfile::tempdir().unwrap();
    let path = |name: &str| home.path().join(name).display().to_string();
    let region = path("region");
    let link = path("link");
    let letters = path("letters");
    // This looks like a region whose creation was interrupted before it had a record with its name.
    for (directory, file) in [(&region, "vp-region"), (&letters, "letter")] {
        fs::create_dir(directory).unwrap();
        fs::write(format!("{directory}/{file}"), "").unwrap();
    }
    std::os::unix::fs::symlink(&region, &link).unwrap();

    let foreign: &str = &format!("{letters} is not a region's directory");
    for (options, code, error) in [
        (format!("--state-dir {letters}"), 1, foreign),
        (format!("--state-dir {letters} --region-name dev"), 1, foreign),
        (format!("--state-dir {link}"), 64, "is a link to"),
        ("--region-name demo".to_owned(), 0, ""),
    ] {
        let mut down = vpctl(&format!("{options} dev down"));
        // The variable points to another region than the options do.
        down.env("VP_STATE", &region).env("XDG_STATE_HOME", home.path()).env("HOME", home.path());
        let stdout = run(&mut down, code, &[error]);
        let nothing_to_remove = format!("no region in {}: nothing to remove", path("vp/demo"));
        assert!(code != 0 || stdout.contains(&nothing_to_remove), "{stdout}");
        let survivors = ["region/vp-region", "link", "letters/letter"];
        assert!(survivors.iter().all(|file| home.path().join(file).exists()), "{options}");
        assert_eq!(fs::read_dir(home.path()).unwrap().count(), 3, "{options}");
    }
}

#[test]
#[ignore = "needs Python: run make test"]
fn without_landlock_a_region_needs_the_opt_in_and_never_serves_other_computers() {
    let home = tempfile::tempdir().unwrap();
    let state = home.path().join("state");

    for (options, opt_in, error) in [
        (&["--instances=processes"][..], "", "export VP_ALLOW_NO_LANDLOCK=1"),
        (&["--listen=127.0.0.1:8000"], "1", "--listen always needs it"),
        (&["--empty"], "1", "a deployed cluster always needs it"),
        (&["--instances=machines"], "1", "machines always need it"),
    ] {
        let mut up = vp_testkit::deny_landlock(env!("CARGO_BIN_EXE_vpctl"));
        up.arg("--state-dir").arg(&state).args(["dev", "up"]).args(options);
        run(up.env("VP_ALLOW_NO_LANDLOCK", opt_in), 1, &[error]);
        assert!(!state.exists(), "the region was started");
    }
}
