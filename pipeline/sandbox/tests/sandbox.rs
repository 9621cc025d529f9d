//! Runs a hostile binary in the place of ffmpeg.

use std::env;
use std::fs::{self, Permissions};
use std::net::TcpListener;
use std::os::unix::{fs::PermissionsExt, process::ExitStatusExt};
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use nix::fcntl::{FcntlArg, fcntl};
use tempfile::TempDir;
use vp_sandbox::{OPT_IN_VARIABLE, Profile, ReadOnly, has_landlock};

/// Creates a directory with `bin/ffmpeg`, a task's directory and another job's file. Everybody may
/// use all of them, so that only the sandbox can refuse an access.
fn create_root() -> TempDir {
    let root = tempfile::tempdir().expect("a directory");
    for directory in ["bin", "task"] {
        fs::create_dir(root.path().join(directory)).expect("a directory");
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

/// Opens descriptor 70 in such a way that child processes inherit it.
fn leak_descriptor() {
    let file = fs::File::open("/dev/null").expect("it exists");
    // `F_DUPFD` takes the first free number from 70 on, and does not set close-on-exec.
    fcntl(&file, FcntlArg::F_DUPFD(70)).expect("a copy");
}

fn confine(root: &Path, binary: &str) -> anyhow::Result<Command> {
    vp_sandbox::command(&root.join("bin").join(binary).to_string_lossy(), &root.join("task"))
}

/// Returns the attempts of `hostile.c` that succeed.
fn run_attacks(mut command: Command, root: &Path) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let port = listener.local_addr().expect("an address").port();
    command.arg(port.to_string()).arg(root.join("secret"));
    leak_descriptor();

    let output = command.output().expect("it starts");
    assert!(output.status.success(), "{output:?}");
    String::from_utf8_lossy(&output.stdout).split_whitespace().collect::<Vec<_>>().join(" ")
}

#[test]
fn with_landlock_a_hostile_binary_can_only_write_its_output() {
    let root = create_root();
    assert_eq!(run_attacks(confine(root.path(), "ffmpeg").unwrap(), root.path()), "output memory");
}

#[test]
fn with_landlock_python_gains_only_directories_and_the_features_of_the_processor() {
    let root = create_root();
    let binary = root.path().join("bin/ffmpeg");
    let shared = ReadOnly::open(&root.path().join("bin")).unwrap();
    let task = root.path().join("task");

    let command =
        vp_sandbox::command_reading(binary.to_str().unwrap(), Profile::Python, &task, &shared);
    assert_eq!(run_attacks(command.unwrap(), root.path()), "output memory mkdir cpuinfo");
}

#[test]
fn with_landlock_a_hostile_receiver_can_do_nothing_at_all() {
    let root = create_root();
    let binary = ReadOnly::open(&root.path().join("bin/ffmpeg")).unwrap();
    for profile in [Profile::Plain, Profile::Srt] {
        let mut command = vp_sandbox::receiver_command(&binary, profile).unwrap();
        command.current_dir(root.path());
        assert_eq!(run_attacks(command, root.path()), "");
    }
}

#[test]
fn with_landlock_a_shared_directory_can_be_read_but_not_changed_or_left() {
    let root = create_root();
    let shared = root.path().join("shared");
    fs::create_dir(&shared).unwrap();
    fs::write(shared.join("model"), "weights\n").unwrap();
    for path in [&shared, &shared.join("model")] {
        fs::set_permissions(path, Permissions::from_mode(0o777)).unwrap();
    }

    let succeeds = |script: &str| {
        let shared = ReadOnly::open(&shared).unwrap();
        let task = root.path().join("task");
        let mut command =
            vp_sandbox::command_reading("sh", Profile::Plain, &task, &shared).unwrap();
        command.args(["-c", script]).arg(shared.path()).output().unwrap().status.success()
    };
    let scripts = ["exec <$0/model", "exec >>$0/model", "exec >$0/new", "exec <$0/../secret"];
    assert_eq!(scripts.map(succeeds), [true, false, false, false]);
}

/// Two other tests run this one in processes of their own, with other kernels and variables.
#[test]
fn only_the_protection_of_files_depends_on_landlock() {
    let root = create_root();
    let expected = if has_landlock() {
        "output memory"
    } else {
        "output memory cpuinfo read write list proc delete"
    };
    assert_eq!(run_attacks(confine(root.path(), "ffmpeg").unwrap(), root.path()), expected);
}

fn run_attacks_in(mut this_binary: Command, opt_in: Option<&str>) -> Output {
    this_binary.args(["--exact", "only_the_protection_of_files_depends_on_landlock"]);
    this_binary.envs(opt_in.map(|value| (OPT_IN_VARIABLE, value)));
    this_binary.env_remove("RUST_TEST_NOCAPTURE").output().expect("it starts")
}

#[test]
#[ignore = "needs Python: run make test"]
fn without_landlock_nothing_runs_unless_the_user_opts_in() {
    let refusal = "Landlock is not available";
    for (opt_in, expected) in
        [(None, refusal), (Some(""), refusal), (Some("0"), refusal), (Some("1"), "1 passed")]
    {
        let this_binary = vp_testkit::deny_landlock(env::current_exe().unwrap());
        let output = run_attacks_in(this_binary, opt_in);
        assert!(String::from_utf8_lossy(&output.stdout).contains(expected), "{output:?}");
    }
}

#[test]
fn with_landlock_the_opt_in_changes_nothing() {
    let output = run_attacks_in(Command::new(env::current_exe().unwrap()), Some("1"));
    assert!(String::from_utf8_lossy(&output.stdout).contains("1 passed"), "{output:?}");
}

#[test]
fn every_attempt_succeeds_without_the_sandbox() {
    let root = create_root();
    let mut command = Command::new(root.path().join("bin/ffmpeg"));
    command.current_dir(root.path().join("task"));
    let attempts = "inherited output memory mkdir hide steer cpuinfo tcp udp unix environment \
                    read write chmod list proc symlink link fifo signal delete fork";
    assert_eq!(run_attacks(command, root.path()).trim_end_matches(" root"), attempts);
}

#[test]
fn the_caller_sees_a_crash_as_a_signal() {
    let root = create_root();
    let status = confine(root.path(), "ffmpeg").unwrap().status().unwrap();
    assert!(status.signal().is_some(), "{status}");
}

#[test]
fn a_missing_binary_is_named() {
    let error = confine(create_root().path(), "ffprobe").unwrap_err().to_string();
    assert!(error.ends_with("ffprobe is not installed"), "{error}");
}

/// Installs `linked.c` as `bin/ffmpeg` in a home directory, with its libraries in the home itself.
/// The directory `homes` gets this mode.
fn create_home(homes: &TempDir, mode: u32, linker_options: &[&str]) -> PathBuf {
    fs::set_permissions(homes, Permissions::from_mode(mode)).expect("a mode");
    let home = homes.path().join("Tom's (home)");
    for directory in ["bin", "lib", "task"] {
        fs::create_dir_all(home.join(directory)).expect("a directory");
    }
    for file in ["secret", "lib/secret"] {
        fs::write(home.join(file), "key").expect("a file");
    }

    let compile = |options: &[&str]| {
        let mut compiler = Command::new("cc");
        compiler.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/linked.c"));
        compiler.args(options).args(linker_options).current_dir(&home);
        assert!(compiler.status().expect("a C compiler").success());
    };
    for library in ["libcodec.so", "libplugin.so.1"] {
        compile(&["-DLIBRARY", "-shared", "-fPIC", "-o", library]);
    }
    compile(&["-o", "bin/ffmpeg", "-L.", "-lcodec"]);
    home
}

#[track_caller]
fn assert_reads_only_libraries(home: &Path) {
    let mut command = confine(home, "ffmpeg").expect("a command");
    command.args(["/etc/ld.so.cache", "../secret", "../lib/secret", ".."]);
    let output = command.output().expect("it starts");
    assert_eq!(String::from_utf8_lossy(&output.stdout), "1 1 0 0 0 0", "{output:?}");
}

/// If the tests run as root, the second mode hides the home from `nobody`.
const HOME_MODES: [u32; 2] = [0o755, 0o700];

#[test]
fn with_landlock_a_binary_in_a_home_directory_reads_its_libraries_and_nothing_beside_them() {
    for mode in HOME_MODES {
        let homes = tempfile::tempdir().unwrap();
        let home = create_home(&homes, mode, &["-Wl,--disable-new-dtags,-rpath,$ORIGIN/.."]);
        assert_reads_only_libraries(&home);
    }
}

#[test]
fn with_landlock_a_binary_finds_its_libraries_through_the_callers_search_path() {
    const NAME: &str = "with_landlock_a_binary_finds_its_libraries_through_the_callers_search_path";
    if let Some(home) = env::var_os("VP_TEST_HOME") {
        return assert_reads_only_libraries(Path::new(&home));
    }

    let homes = tempfile::tempdir().unwrap();
    let home = create_home(&homes, 0o755, &[]);
    let mut this_test = Command::new(env::current_exe().unwrap());
    this_test.args(["--exact", NAME]).env("VP_TEST_HOME", &home);
    let output = this_test.env("LD_LIBRARY_PATH", &home).output().unwrap();
    assert!(String::from_utf8_lossy(&output.stdout).contains("1 passed"), "{output:?}");
}

#[test]
fn with_landlock_a_python_in_a_home_directory_reads_its_standard_library() {
    for mode in HOME_MODES {
        let homes = tempfile::tempdir().unwrap();
        let home = create_home(&homes, mode, &[]);
        let prefix = home.join("python");
        fs::create_dir_all(prefix.join("lib")).unwrap();
        fs::create_dir(prefix.join("bin")).unwrap();
        fs::write(prefix.join("lib/os.py"), "").unwrap();
        let python = prefix.join("bin/python");
        assert!(Command::new("cp").arg("/bin/sh").arg(&python).status().unwrap().success());

        let can_read = |name: &str| {
            let task = home.join("task");
            let shared = ReadOnly::open(&task).unwrap();
            let binary = python.to_str().unwrap();
            let mut command =
                vp_sandbox::command_reading(binary, Profile::Python, &task, &shared).unwrap();
            command.args(["-c", r#"exec <"${PYTHONHOME:-$0}/$1""#]).arg(&prefix).arg(name);
            command.output().unwrap().status.success()
        };
        assert_eq!(["lib/os.py", "../secret"].map(can_read), [true, false]);
    }
}
