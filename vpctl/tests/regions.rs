//! Tests which local region `vpctl` chooses, and when it removes one. None of them runs.

use std::fs::{self, File};
use std::io::Write;
use std::path::PathBuf;
use std::process::Command;

use serde_json::json;
use tempfile::TempDir;

use crate::run;

/// A user's state directory with stopped regions.
struct Home(TempDir);

impl Home {
    fn with_regions(names: &[&str]) -> Self {
        let home = Self(tempfile::tempdir().unwrap());
        for name in names {
            let record = json!({
                "name": name, "first_user": "ada", "web_password": "", "network": 38,
                "machines": false, "is_strict": false, "aws_region": "us-east-1", "lease_ms": 4000,
                "endpoint_url": "", "s3_endpoint_url": "", "lambda_endpoint_url": "",
                "access_key_id": "", "secret_access_key": "", "coordinators": [], "services": {},
            });
            let state = home.state(name);
            fs::create_dir_all(state.join("s3")).unwrap();
            fs::write(state.join("vp-region"), "").unwrap();
            fs::write(state.join("region.json"), record.to_string()).unwrap();
        }
        home
    }

    fn state(&self, name: &str) -> PathBuf {
        self.0.path().join("vp").join(name)
    }

    fn vpctl(&self, arguments: &str) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_vpctl"));
        command.env_clear().env("XDG_STATE_HOME", self.0.path()).args(arguments.split(' '));
        // Otherwise a kernel without Landlock would cause another error first.
        command.env("VP_ALLOW_NO_LANDLOCK", "1");
        command
    }
}

#[test]
fn the_only_region_is_used_unless_something_names_a_cluster() {
    let home = Home::with_regions(&["mine"]);
    fs::create_dir(home.state("no-region")).unwrap();

    for command in ["status", "jobs list", "user list", "dev env"] {
        run(&mut home.vpctl(command), 1, &["the region mine is stopped", "`vpctl dev up`"]);
    }
    assert!(run(&mut home.vpctl("dev status"), 2, &[]).contains("is stopped"));

    for arguments in ["--region-name other jobs list", "--coordinators 127.38.0.9:1 jobs list"] {
        run(&mut home.vpctl(arguments), 1, &["no cluster is known"]);
    }
    for variable in ["VP_STATE", "VP_COORDINATORS", "VP_UPLOADS_BUCKET"] {
        run(home.vpctl("jobs list").env(variable, "other"), 1, &["no cluster is known"]);
    }
}

#[test]
fn among_several_regions_only_dev_is_a_default() {
    let home = Home::with_regions(&["mine", "yours"]);
    for command in ["status", "jobs list", "dev stop", "dev up --spec /nonexistent"] {
        run(&mut home.vpctl(command), 1, &["mine, yours", "--region-name"]);
    }

    let home = Home::with_regions(&["another", "dev"]);
    run(&mut home.vpctl("status"), 1, &["the region dev is stopped"]);
}

#[test]
fn the_only_region_is_stopped_without_its_name_but_not_removed() {
    let home = Home::with_regions(&["mine"]);
    assert!(run(&mut home.vpctl("dev stop"), 0, &[]).contains("is stopped"));
    run(&mut home.vpctl("dev down --yes"), 1, &["`vpctl --region-name mine dev down`"]);
    assert!(home.state("mine").join("s3").exists());

    run(&mut home.vpctl("--region-name mine dev down"), 0, &[]);
    assert!(!home.state("mine").exists());
}

#[test]
fn in_a_terminal_dev_down_asks_first() {
    for (option, answer, is_kept) in [("", "", true), ("", "yes", false), (" --yes", "no", false)] {
        let home = Home::with_regions(&["mine"]);
        let terminal = nix::pty::openpty(None, None).unwrap();
        let mut keyboard = File::from(terminal.master);
        writeln!(keyboard, "{answer}").unwrap();

        let mut down = home.vpctl(&format!("--region-name mine dev down{option}"));
        let question = if option.is_empty() { "all its videos" } else { "" };
        run(down.stdin(terminal.slave), i32::from(is_kept), &[question]);
        assert_eq!(home.state("mine").exists(), is_kept, "{option} {answer}");
    }
}
