//! The public key for `ssh_path`. A private key never leaves the operator's computer.

use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};

use vp_input::file::MAX_SETTINGS_BYTES;

/// Returns `TYPE BASE64` for a public key, or for a private key without a passphrase.
///
/// # Errors
/// Returns a sentence that says what to do, without any content of the file.
pub fn read_public_key(path: &Path) -> Result<String, String> {
    let name = path.display();
    let content = vp_input::file::read(path, MAX_SETTINGS_BYTES).map_err(|error| {
        format!("{name}: {error}; in a container, the key must be in the directory of config.yaml")
    })?;

    let is_public = !content.starts_with(b"-----") && run_ssh_keygen("-l", &content).is_some();
    let line = if is_public { Some(content) } else { run_ssh_keygen("-y", &content) };
    let line = String::from_utf8_lossy(line.as_deref().unwrap_or_default());
    match line.split_whitespace().collect::<Vec<_>>()[..] {
        [kind, key, ..] if kind.starts_with("ssh-") || kind.contains("ecdsa-") => {
            Ok(format!("{kind} {key}"))
        }
        _ => Err(format!(
            "ssh-keygen is missing or cannot read {name}; if the key has a passphrase, name its \
             .pub file"
        )),
    }
}

/// Passes the key through a pipe, because ssh-keygen refuses a key file that others may read.
fn run_ssh_keygen(action: &str, key: &[u8]) -> Option<Vec<u8>> {
    let mut command = Command::new("ssh-keygen");
    command.args([action, "-P", "", "-f", "/dev/stdin"]).stderr(Stdio::null());
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().ok()?;
    let written = child.stdin.take()?.write_all(key);
    let output = child.wait_with_output().ok()?;
    (written.is_ok() && output.status.success()).then_some(output.stdout)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[ignore = "needs ssh-keygen: run make test"]
    fn both_halves_of_a_key_give_the_public_one() {
        let directory = tempfile::tempdir().unwrap();
        let generate = |name: &str, options: &[&str]| {
            let path = directory.path().join(name);
            let mut command = Command::new("ssh-keygen");
            assert!(command.args(options).arg("-qf").arg(&path).status().unwrap().success());
            (read_public_key(&path), read_public_key(&path.with_extension("pub")).unwrap())
        };
        // EC2 creates keys in the first format.
        for kind in [["-t", "rsa", "-m", "PEM"], ["-t", "ed25519", "-C", "a comment"]] {
            let (private, public) = generate(kind[1], &[&kind[..], &["-N", ""]].concat());
            assert!(public.starts_with("ssh-") && public.split(' ').count() == 2, "{public}");
            assert_eq!(private, Ok(public));
        }
        assert!(generate("locked", &["-N", "passphrase"]).0.unwrap_err().contains("its .pub file"));
        assert!(read_public_key(&directory.path().join("none")).unwrap_err().contains("container"));
    }
}
