//! `ami/verify` accepts the image, and finds each defect that this test adds to a copy.

use std::{fs, os::unix::fs::PermissionsExt, process::Command};

use vp_testkit::{build, repository};

const UNIT: &str = "usr/lib/systemd/system/vp-agent.service";
/// The expected message, and a file with its mode and content.
const DEFECTS: [(&str, &str, u32, &str); 8] = [
    ("build or test tools", "usr/bin/gcc", 0o755, ""),
    ("all machines would have the same", "etc/machine-id", 0o644, "0123456789abcdef"),
    ("it belongs to one machine", "root/.ssh/authorized_keys", 0o644, "ssh-ed25519 AAAA"),
    ("private keys", "usr/lib/vp/roles/key.pem", 0o644, "-----BEGIN PRIVATE KEY-----"),
    ("not only root can change", "usr/lib/vp/open", 0o666, ""),
    ("output of /usr/lib/vp/bin/vp-agent", "usr/lib/vp/bin/vp-agent", 0o755, "#!/bin/false"),
    ("systemd-analyze verify", UNIT, 0o644, "[Service]\nExecStart=/nowhere"),
    ("the exposure of vp-agent.service", UNIT, 0o644, "[Service]\nExecStart=/bin/true"),
];

#[test]
#[ignore = "needs root and the image: run make e2e"]
fn with_machines_the_image_is_accepted_and_each_defect_is_found() {
    // On the same file system as the image, because the copy consists of hard links.
    let directory = tempfile::tempdir_in(build()).unwrap();
    let root = directory.path().join("root");
    let kept = directory.path().join("kept");
    let copied = Command::new("cp").arg("-al").arg(build().join("image")).arg(&root).status();
    assert!(copied.unwrap().success());
    let run = |script: &str| {
        let output = Command::new(repository().join(script)).arg(&root).output().unwrap();
        let errors = String::from_utf8_lossy(&output.stderr).into_owned();
        if output.status.success() { Ok(()) } else { Err(errors) }
    };
    run("ami/install").unwrap();
    run("ami/verify").unwrap();
    for (message, name, mode, content) in DEFECTS {
        let file = root.join(name);
        // Never changes the old file: the image links to it.
        let existed = fs::rename(&file, &kept).is_ok();
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(&file, format!("{content}\n")).unwrap();
        fs::set_permissions(&file, PermissionsExt::from_mode(mode)).unwrap();
        let errors = run("ami/verify").expect_err(message);
        assert!(errors.contains(message), "{message:?} is not in {errors}");
        if existed { fs::rename(&kept, &file) } else { fs::remove_file(&file) }.unwrap();
    }
}
