//! A hostile program in the place of ffmpeg.

use std::fs::{self, Permissions};
use std::net::TcpListener;
use std::os::unix::{fs::PermissionsExt, process::ExitStatusExt};
use std::path::Path;
use std::process::Command;

use tempfile::TempDir;

/// A folder with `bin/ffmpeg`, a task's folder and another job's file. Everybody may use all of
/// them, so that only the sandbox can refuse an access.
fn machine() -> TempDir {
    let root = tempfile::tempdir().expect("a folder");
    for folder in ["bin", "task"] {
        fs::create_dir(root.path().join(folder)).expect("a folder");
    }
    fs::write(root.path().join("secret"), "key").expect("a file");
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/hostile.c");
    let mut compiler = Command::new("cc");
    compiler.arg(source).arg("-o").arg(root.path().join("bin/ffmpeg"));
    assert!(compiler.status().expect("a C compiler").success());
    for name in ["", "bin", "bin/ffmpeg", "secret"] {
        fs::set_permissions(root.path().join(name), Permissions::from_mode(0o777)).expect("a mode");
    }
    root
}

/// The program inherits descriptor 7.
fn with_open_file(program: &Path) -> Command {
    let mut command = Command::new("/bin/sh");
    command.args(["-c", r#"exec "$0" "$@" 7</dev/null"#]).arg(program);
    command
}

fn confined(root: &Path, program: &str) -> Command {
    let mut command = with_open_file(env!("CARGO_BIN_EXE_vp-sandbox").as_ref());
    command.arg(root.join("task")).arg(program).env("PATH", root.join("bin"));
    command
}

/// The attempts of `hostile.c` that succeed.
fn successes(mut command: Command, root: &Path) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let port = listener.local_addr().expect("an address").port();
    command.arg(port.to_string()).arg(root.join("secret")).env("AWS_SECRET_ACCESS_KEY", "key");
    let output = command.output().expect("it starts");
    assert!(output.status.success(), "{output:?}");
    String::from_utf8_lossy(&output.stdout).split_whitespace().collect::<Vec<_>>().join(" ")
}

#[test]
fn a_hostile_program_can_only_write_its_output() {
    let root = machine();
    assert_eq!(successes(confined(root.path(), "ffmpeg"), root.path()), "output");
}

#[test]
fn every_attempt_succeeds_without_the_sandbox() {
    let root = machine();
    let mut command = with_open_file(&root.path().join("bin/ffmpeg"));
    command.current_dir(root.path().join("task"));
    let all = "inherited output tcp udp unix credentials read write chmod list proc symlink link \
               fifo signal delete fork";
    assert_eq!(successes(command, root.path()).trim_end_matches(" root"), all);
}

#[test]
fn the_caller_sees_a_crash_as_a_signal() {
    let root = machine();
    let status = confined(root.path(), "ffmpeg").status().unwrap();
    assert!(status.signal().is_some(), "{status}");
}

#[test]
fn a_missing_program_has_its_own_exit_code() {
    let root = machine();
    let output = confined(root.path(), "ffprobe").output().unwrap();
    assert_eq!(output.status.code(), Some(126));
    assert_eq!(output.stderr, b"vp-sandbox: ffprobe is not installed\n");
}
