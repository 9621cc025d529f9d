//! Records the commands that go straight to S3 or AWS, where no part of the cluster sees them.

use std::collections::BTreeMap;
use std::time::Duration;

use clap::{ArgMatches, parser::ValueSource};
use tokio::time::timeout;
use vp_aws::s3::ObjectStore;
use vp_common::clock::unix_ms;
use vp_common::with_causes;
use vp_log_shipper::Origin;
use vp_log_shipper::audit::{self, Entry};
use vp_pki::Who;
use vp_store::ClusterStore;

use crate::arguments::read_variable;
use crate::context::Context;
use crate::failure::{EXIT_INTERRUPTED, Exit, Failure};
use crate::terminal::Screen;

/// Every other command is recorded, so a new one cannot be forgotten. A name here covers its
/// subcommands.
#[rustfmt::skip]
const UNRECORDED: &[&str] = &[
    // These change nothing, and hand out neither secrets nor videos.
    "alarms runbook", "audit", "bundle", "captions show", "cloud check", "cloud diff",
    "cloud status", "cloud template",
    "completion", "events", "explain", "jobs list", "jobs show", "jobs trace",
    "logs", "nodes", "plan", "recipes list", "recipes schema", "recipes show", "roles",
    "snapshot inspect", "status", "streams list", "usage", "user list",
    "batch list", "batch report", "batch show", "coordinators list", "functions list",
    // The coordinators record these.
    "alarms test", "apply", "brake", "cordon", "drain", "gone", "move", "repair", "reset", "resize",
    "scale", "snapshot save", "volumes",
    // This manages the emulator.
    "dev",
];
/// A webhook's URL is its secret, and the command of `cloud shell` can contain anything.
const SECRET_ARGUMENTS: &[&str] = &["url", "command"];
/// An operator must be able to repair a cluster while S3 does not respond.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Begins the entry for a command line, unless the command needs none.
pub fn describe(mut matches: &ArgMatches) -> Option<Entry> {
    let root = crate::arguments::command();
    let mut command = &root;
    let mut words = Vec::new();
    let mut details = BTreeMap::new();
    while let Some((name, inner_matches)) = matches.subcommand() {
        words.push(name);
        if UNRECORDED.contains(&words.join(" ").as_str()) {
            return None;
        }
        command = command.find_subcommand(name)?;
        matches = inner_matches;

        for id in command.get_arguments().map(|argument| argument.get_id().as_str()) {
            if matches.value_source(id) == Some(ValueSource::CommandLine) {
                details.insert(id.to_owned(), format_argument(matches, id));
            }
        }
    }

    Some(Entry {
        address: nix::unistd::gethostname().ok().map(|host| host.display().to_string()),
        action: words.join(" "),
        outcome: audit::UNKNOWN.to_owned(),
        details,
        ..Entry::default()
    })
}

fn format_argument(matches: &ArgMatches, id: &str) -> String {
    if SECRET_ARGUMENTS.contains(&id) {
        return "[redacted]".to_owned();
    }
    let values = matches.get_raw(id).into_iter().flatten();
    values.map(|value| value.to_string_lossy()).collect::<Vec<_>>().join(",")
}

/// Writes to a cluster's archive in an operator's name.
pub struct Recorder {
    pub store: ObjectStore,
    pub bucket: String,
    pub operator: Option<String>,
}

impl Recorder {
    pub async fn from_context(context: &Context) -> Result<Self, Failure> {
        let ClusterStore { objects: store, bucket } = context.cluster_store().await?;
        let certificate = context.certificate().ok().and_then(|files| files.certificate().ok());
        let operator = match certificate.map(|certificate| certificate.name.who) {
            Some(Who::Operator { name, .. }) => Some(name),
            _ => read_variable("USER"),
        };
        Ok(Self { store, bucket, operator })
    }

    /// Runs `work`. The entry is stored first, because the process may be killed or replaced by a
    /// shell, and is then overwritten with the outcome.
    pub async fn record(
        &self,
        mut entry: Entry,
        screen: &Screen,
        work: impl Future<Output = Exit>,
    ) -> Exit {
        let instance = format!("{}-{:08x}", audit::VPCTL, uuid::Uuid::new_v4().as_fields().0);
        let origin = Origin { unix_ms: unix_ms(), instance, is_coordinator: false, is_audit: true };
        entry.user.clone_from(&self.operator);
        let first_write = self.write(&origin, &entry).await;

        let exit = work.await;
        let outcome = match exit {
            Ok(0) => audit::OK,
            Ok(EXIT_INTERRUPTED) => "interrupted",
            _ => "failed",
        };
        entry.outcome = outcome.to_owned();

        // One write is enough, because `cloud up` may create the bucket and `down` may delete it.
        if let Err(reason) = first_write.or(self.write(&origin, &entry).await) {
            warn_unrecorded(screen, &exit, &reason);
        }
        exit
    }

    async fn write(&self, origin: &Origin, entry: &Entry) -> Result<(), String> {
        let put = vp_store::audit::write(&self.store, &self.bucket, origin, entry);
        let response = timeout(TIMEOUT, put).await.or(Err("S3 did not respond in time"))?;
        response.map_err(|error| with_causes(&error))
    }
}

/// Stays silent after an error, which usually has the same cause and says more.
pub fn warn_unrecorded(screen: &Screen, exit: &Exit, reason: &str) {
    if exit.is_ok() {
        screen.note(&format!("warning: this command is not in the audit log: {reason}"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_has_the_typed_arguments_without_secrets() {
        for (line, expected) in [
            ("user add ada --admin -o json", Some("user add: admin=true name=ada")),
            ("streams delete talk --owner ada", Some("streams delete: owner=ada stream=talk")),
            ("submit a.mp4 b.mp4", Some("submit: files=a.mp4,b.mp4")),
            ("alarms webhook https://example.org/secret", Some("alarms webhook: url=[redacted]")),
            ("cloud shell curl -u ada:secret", Some("cloud shell: command=[redacted]")),
            ("user list", None),
            ("brake release", None),
        ] {
            let command = crate::arguments::command().no_binary_name(true);
            let matches = command.try_get_matches_from(line.split(' ')).unwrap();
            let text = describe(&matches)
                .map(|entry| format!("{}: {}", entry.action, super::super::format_details(&entry)));
            assert_eq!(text.as_deref(), expected, "{line}");
        }
    }

    #[test]
    fn every_unrecorded_command_exists() {
        let root = crate::arguments::command();
        for name in UNRECORDED {
            let command = name.split(' ').try_fold(&root, clap::Command::find_subcommand);
            assert!(command.is_some(), "{name}");
        }
    }
}
