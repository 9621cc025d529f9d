//! Tests how `vpctl` reads the files that people write.

use std::fs::{self, File};
use std::path::Path;
use std::process::Command;

use serde_json::Value;

use crate::run;
use crate::store::Store;

const KEYS: &str = "aws_access_key=AKIA1234 # mine\r\naws_secret_access_key=hunter2\r\n";

fn vpctl(directory: &Path, arguments: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_vpctl"));
    // Nobody listens there, so a request would fail.
    command.env_clear().env("AWS_ENDPOINT_URL", "http://127.38.0.9:1");
    command.env("VP_STATE", directory.join("no-region"));
    command.current_dir(directory).args(arguments.split(' '));
    command
}

#[test]
fn cloud_check_shows_how_the_files_were_read_and_no_secret() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    let config = "\u{feff}region: eu-west-1\r\ngroups:\r\n  workers: {max: \"7\"}\r\n";
    let utf16: Vec<u8> = config.encode_utf16().flat_map(u16::to_le_bytes).collect();
    fs::write(directory.join("config.yaml"), utf16).unwrap();
    fs::write(directory.join(".env"), KEYS).unwrap();

    let text = run(&mut vpctl(directory, "cloud check"), 0, &[]);
    assert!(text.contains("eu-west-1") && text.contains("max 7"), "{text}");
    let json = run(&mut vpctl(directory, "-o json cloud check"), 0, &[]);
    let values: Value = serde_json::from_str(&json).unwrap();
    assert_eq!(values["groups.workers"]["max"], 7);
    assert_eq!(values["aws_access_key"], "****1234");
    assert!(!(text + &json).contains("hunter2"));
}

#[test]
fn cloud_check_names_the_file_and_the_line_of_a_mistake() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    for (config, keys, problem) in [
        ("name: vp\nregion:", KEYS, "config.yaml: line 2"),
        ("ssh_path: missing.pem", KEYS, "config.yaml: line 1: ssh_path"),
        ("", "\nAWS_REGION=eu-west-1", ".env: line 2: the region belongs into config.yaml"),
    ] {
        fs::write(directory.join("config.yaml"), config).unwrap();
        fs::write(directory.join(".env"), keys).unwrap();
        run(&mut vpctl(directory, "cloud check"), 64, &[problem]);
    }
}

#[test]
fn a_huge_file_is_refused_with_its_limit() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    File::create(directory.join("config.yaml")).unwrap().set_len(1 << 40).unwrap();

    for arguments in ["cloud check", "recipes add config.yaml"] {
        run(&mut vpctl(directory, arguments), 64, &["too large; allowed: 256 kB"]);
    }
}

#[tokio::test]
#[ignore = "needs the S3 server: run make test"]
async fn web_settings_are_stored_as_plain_json_unless_they_are_huge() {
    let store = Store::start().await;
    let path = store.directory.path().join("settings.json");
    let json = "{\"limits\": {\"streams\": 5}}\n";
    fs::write(&path, format!("\u{feff}{json}")).unwrap();
    run(store.vpctl().arg("web-settings").arg(&path), 0, &[]);

    File::create(&path).unwrap().set_len(1 << 40).unwrap();
    run(store.vpctl().arg("web-settings").arg(&path), 1, &["too large; allowed: 256 kB"]);
    assert_eq!(run(store.vpctl().arg("web-settings"), 0, &[]), json);
}
