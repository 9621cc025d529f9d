//! Checks of a region's log archive, and of the bundle for bug reports.

use std::{collections::BTreeSet, fs, io::Write, process::Command, time::Duration};

use anyhow::{Context, ensure};
use serde_json::Value;
use vp_aws::secrets::Secrets;
use vp_common::keys;
use vp_pki::SealingKey;

use crate::{Region, wait_until};

/// This allows for two batches.
const ARCHIVE_LIMIT: Duration = Duration::from_secs(120);

impl Region {
    /// Returns the texts of the lines that `vpctl logs` finds in the archive.
    pub fn read_archive(&self, arguments: &[&str]) -> anyhow::Result<Vec<String>> {
        let answer = self.ctl(&[&["logs"], arguments].concat())?;
        ensure!(answer.code == 0, "{answer:?}");

        let mut texts = Vec::new();
        for line in answer.stdout.lines() {
            let entry: Value = serde_json::from_str(line)?;
            texts.push(entry["text"].as_str().context("a line has no text")?.to_owned());
        }
        Ok(texts)
    }

    /// Waits until `vpctl logs` finds a line that contains `text`.
    pub fn wait_archived(&self, arguments: &[&str], text: &str) -> anyhow::Result<()> {
        wait_until(&format!("the logs {arguments:?} have {text:?}"), ARCHIVE_LIMIT, || {
            Ok(self.read_archive(arguments)?.iter().any(|line| line.contains(text)).then_some(()))
        })
    }

    /// Waits until the audit log has such an entry with a user and an address, and returns it.
    pub fn wait_audited(&self, source: &str, action: &str, outcome: &str) -> anyhow::Result<Value> {
        wait_until(&format!("{source} has recorded {action:?}"), ARCHIVE_LIMIT, || {
            for line in self.ctl(&["audit", action])?.stdout.lines() {
                let entry: Value = serde_json::from_str(line)?;
                let has_caller = entry["user"].is_string() && entry["address"].is_string();
                if has_caller && entry["source"] == source && entry["outcome"] == outcome {
                    return Ok(Some(entry));
                }
            }
            Ok(None)
        })
    }

    /// Compares the archive with the slots' log files on the disk of an instance that has left.
    pub fn ensure_all_is_archived(&self, instance: &str) -> anyhow::Result<()> {
        let archived = BTreeSet::from_iter(self.read_archive(&[instance, "--since", "1d"])?);
        for slot in fs::read_dir(self.instance_root(instance).join("slots"))? {
            let slot = slot?;
            let path = slot.path().join(format!("log/{}.log", slot.file_name().display()));
            for line in fs::read_to_string(path)?.lines() {
                ensure!(archived.contains(line), "{instance} has not archived {line:?}");
            }
        }
        Ok(())
    }

    /// Searches a bundle and the audit log for every secret of a region of processes. The secrets
    /// are first written to a slot's log, as a careless program might do.
    pub fn ensure_bundle_has_no_secret(&self, share_link: &str) -> anyhow::Result<()> {
        let mut secrets = self.list_secrets()?;
        secrets.push(share_link.to_owned());
        let root = self.instance_root(&self.holder("kafka-1")?);
        let log = root.join("slots/kafka-1/log/kafka-1.log");
        let leak = format!("a leak follows\n{}\n", secrets.join("\n"));
        fs::File::options().append(true).open(log)?.write_all(leak.as_bytes())?;

        // This one is only searched for, because a test's webhook looks like any local address.
        secrets.push(self.read_secret(&keys::alarm_webhook(&self.record().name))?);

        let file = self.scratch().join("bundle.tar.gz");
        let report = self.json(&["bundle", &file.to_string_lossy()])?;
        let content = Command::new("tar").arg("-xzOf").arg(&file).output()?.stdout;
        let content = String::from_utf8(content)? + &self.ctl(&["audit"])?.stdout;

        for expected in ["a leak follows", "agent started", "\"spec\"", "\"actions\"", "\"recipe\""]
        {
            ensure!(content.contains(expected), "the bundle lacks {expected}: {report}");
        }
        for secret in &secrets {
            let line = content.lines().find(|line| line.contains(secret));
            ensure!(line.is_none(), "the bundle has a secret: {line:?}");
        }
        Ok(())
    }

    fn read_secret(&self, name: &str) -> anyhow::Result<String> {
        Ok(self.block_on(Secrets::new(self.session().shared()).get(name))?)
    }

    /// Returns the cluster's sealing key as it is stored, in Base64.
    pub fn read_sealing_key(&self) -> anyhow::Result<String> {
        self.read_secret(&keys::sealing_key(&self.record().name))
    }

    fn list_secrets(&self) -> anyhow::Result<Vec<String>> {
        let record = self.record();
        let sealing_key = SealingKey::from_base64(&self.read_sealing_key()?)?;
        let token = self.json(&["user", "token", &record.first_user])?;

        let mut secrets = vec![
            sealing_key.to_base64(),
            token["token"].as_str().context("there is no token")?.to_owned(),
            record.secret_access_key,
            record.web_password,
        ];

        let roles = concat!(env!("CARGO_MANIFEST_DIR"), "/../../roles");
        for role in vp_agent::catalogue::load(roles.as_ref())?.values() {
            secrets.extend(role.passwords.iter().map(|name| sealing_key.derive_password(name)));
        }

        let bucket = self.bucket("cluster");
        if let Some((key, _)) = self.block_on(self.store().find(&bucket, "web/session-key"))? {
            secrets.push(String::from_utf8(key.into())?);
        }

        if self.slot("live-1").is_ok() {
            let stream = self.json(&["streams", "create", "leaked"])?;
            for (protocol, parameter) in [("rtmp", "key="), ("srt", "passphrase=")] {
                let url = stream[protocol].as_str().context("the stream has no URL")?;
                let secret = url.split(['?', '&']).find_map(|part| part.strip_prefix(parameter));
                secrets.push(secret.context("the URL has no secret")?.to_owned());
            }
            self.must_succeed(&["streams", "delete", "leaked"])?;
        }

        // These are the private keys of the operators and of all nodes.
        let mut find = Command::new("find");
        find.arg(self.state()).args(["-name", "key.pem", "-exec", "cat", "{}", "+"]);
        let keys = String::from_utf8(find.output()?.stdout)?;
        ensure!(keys.contains("PRIVATE KEY"), "the region has no private keys");
        secrets.extend(keys.lines().filter(|line| line.len() >= 64).map(str::to_owned));
        Ok(secrets)
    }
}
