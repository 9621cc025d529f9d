//! The life of a cluster through `vpctl cloud`, in an empty local region.
//!
//! A local region runs the release's zips, but its instances do not boot the disk, so the disk
//! of most tests has only a few bytes. `tests/disk` boots the real one.
#![allow(clippy::unwrap_used, reason = "a test's unwrap is its assertion, in its helpers too")]

mod container;
mod restore;
mod rotation;
mod sizes;
mod spec;
mod stack;
mod upgrade;
mod verify;

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use serde_json::{Value, json};
use vp_common::clock::{rfc3339, unix_ms};
use vp_system_tests::Region;
use vp_system_tests::region::{Answer, binaries, sample};
use vp_system_tests::{barrier::Barrier, wait_until};
use vp_testkit::repository;

const JOB_LIMIT: Duration = Duration::from_secs(300);
/// For instances to come or go, in a strict region on two cores.
const CHANGE_LIMIT: Duration = Duration::from_secs(600);

/// An operator's directory.
struct Operator {
    region: Region,
    directory: PathBuf,
    /// The container's instances are machines in a strict region, the others processes.
    uses_container: bool,
}

impl Operator {
    fn new(uses_container: bool) -> Self {
        Self::with_options(uses_container, if uses_container { &["--strict"] } else { &[] })
    }

    fn with_options(uses_container: bool, region_options: &[&str]) -> Self {
        let instances = if uses_container { "machines" } else { "processes" };
        Self::with_instances(instances, uses_container, region_options)
    }

    fn with_instances(instances: &str, uses_container: bool, region_options: &[&str]) -> Self {
        let mut options = vec!["--empty", "--aws-region", "eu-west-1", "--instances", instances];
        options.extend(region_options);
        let region = Region::up("cloud", &options).unwrap();
        let directory = region.scratch().join("deploy");
        let record = region.record();
        fs::create_dir(&directory).unwrap();
        let keys = format!(
            "aws_access_key={}\naws_secret_access_key={}\n",
            record.access_key_id, record.secret_access_key
        );
        fs::write(directory.join(".env"), keys).unwrap();
        let keygen = ["-qt", "ed25519", "-N", "", "-f", "key.pem"];
        succeed(Command::new("ssh-keygen").args(keygen).current_dir(&directory));
        let operator = Self { region, directory, uses_container };
        operator.configure("");
        operator
    }

    /// Writes temporary keys of a strict region into `.env`.
    fn sign_in(&self, seconds: u64) {
        let keys = self.region.control("POST", &format!("keys?seconds={seconds}")).unwrap();
        let keys = keys.as_object().unwrap().iter();
        let lines = keys.map(|(name, value)| format!("{name}={}\n", value.as_str().unwrap()));
        fs::write(self.directory.join(".env"), lines.collect::<String>()).unwrap();
    }

    /// Lets the `vpctl` of [`Region`] use the certificate that `cloud up` has saved.
    fn share_certificate(&self) {
        let operators = self.region.state().join("trust/operators");
        let name = self.region.record().name;
        fs::create_dir_all(&operators).unwrap();
        std::os::unix::fs::symlink(self.directory.join(".vp").join(name), operators.join("admin"))
            .unwrap();
    }

    /// `groups` is the content of this key.
    fn configure(&self, groups: &str) {
        let record = self.region.record();
        let [first, second] = record.addresses().prefix();
        let config = format!(
            "name: {}\nregion: eu-west-1\nnetwork: \"{first}.{second}\"\n\
             operators: [{}/32]\nkubernetes: {}\nlease_ms: 4000\n\
             groups: {{{groups}}}\nssh_path: key.pem\n",
            record.name,
            record.addresses().services(),
            record.machines
        );
        fs::write(self.directory.join("config.yaml"), config).unwrap();
    }

    /// Makes the operator's directory a release of this clone.
    fn release(&self, version: &str) {
        pack_release(&self.directory, version, repository(), &binaries());
    }

    /// `vpctl`, and its options for `cloud`.
    fn vpctl(&self) -> (Command, &[&str]) {
        if !self.uses_container {
            let mut command = Command::new(binaries().join("vpctl"));
            command.env("PATH", format!("{}:/usr/bin", binaries().display()));
            return (command, &["--release", "."]);
        }
        let mut command = Command::new("podman");
        // podman's own network and limits would change the host, or need more rights than a test.
        let options = "--runtime runc --cgroup-manager cgroupfs run --rm --interactive \
                       --pull never --network host --ulimit nofile=1024:1024 \
                       --ulimit nproc=4096:4096 --env AWS_ENDPOINT_URL* --volume";
        command.args(options.split(' ')).arg(format!("{}:/deploy", self.directory.display()));
        let record = self.region.record();
        command.arg("--add-host").arg(format!(
            "{}:{}",
            record.s3_name().unwrap(),
            record.addresses().services()
        ));
        command.args(["localhost/vp", "vpctl"]);
        // The container has its own release, until `release` has made another.
        (command, if self.directory.join("disk.img").exists() { &["--release", "."] } else { &[] })
    }

    /// Runs `vpctl cloud`, and types `input`.
    fn answer(&self, arguments: &str, input: &str) -> Answer {
        let (command, options) = self.vpctl();
        self.answer_with(command, options, arguments, input)
    }

    /// Like [`Self::answer`], with another `vpctl` and its options.
    fn answer_with(
        &self,
        mut command: Command,
        options: &[&str],
        arguments: &str,
        input: &str,
    ) -> Answer {
        let record = self.region.record();
        command.args(["-o", "json", "cloud"]).args(options).args(arguments.split(' '));
        command.current_dir(&self.directory).env("AWS_ENDPOINT_URL", &record.endpoint_url);
        command.env("AWS_ENDPOINT_URL_S3", record.s3_url_of_instances());
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().unwrap();
        // A command that asks nothing may have ended.
        let _ = child.stdin.take().unwrap().write_all(input.as_bytes());
        let output = child.wait_with_output().unwrap();
        let [stdout, stderr] =
            [output.stdout, output.stderr].map(|text| String::from_utf8(text).unwrap());
        println!("$ vpctl cloud {arguments}\n{stderr}");
        assert!(![&stdout, &stderr].iter().any(|text| text.contains(&record.secret_access_key)));
        Answer { code: output.status.code().unwrap(), stdout, stderr }
    }

    fn run(&self, arguments: &str) -> Value {
        let answer = self.answer(arguments, "");
        assert_eq!(answer.code, 0, "{answer:?}");
        answer.json().unwrap()
    }

    fn refused(&self, arguments: &str, input: &str, reason: &str) {
        let answer = self.answer(arguments, input);
        assert!(answer.code != 0 && answer.stderr.contains(reason), "{answer:?}");
    }

    /// The different values of a key among the cluster's instances.
    fn of_instances(&self, key: &str) -> Vec<String> {
        let status = self.answer("status", "").json().unwrap();
        let all = status["instances"].as_array().unwrap().iter();
        let mut values: Vec<_> = all.map(|one| one[key].as_str().unwrap().to_owned()).collect();
        values.sort();
        values.dedup();
        values
    }

    fn down(&self) {
        assert_eq!(self.run("down --yes")["buckets"].as_array().unwrap().len(), 3);
        // A strict region may repeat the answers that `down` got.
        let is_free = || Ok((self.paid_for() == [0; 4]).then_some(()));
        wait_until("only the buckets are left", Duration::from_secs(30), is_free).unwrap();
    }

    /// The numbers of the cluster's instances, volumes, images and snapshots.
    fn paid_for(&self) -> [usize; 4] {
        let ec2 = self.region.ec2();
        let name = self.region.record().name;
        self.region.block_on(async {
            [
                ec2.instances_of(&name).await.unwrap().len(),
                ec2.volumes_of(&name).await.unwrap().len(),
                ec2.find_images("*").await.unwrap().len(),
                ec2.snapshots(&name).await.unwrap().len(),
            ]
        })
    }
}

/// Fills a directory as `make release` does. Each `version` has another disk and other zips.
fn pack_release(directory: &Path, version: &str, sources: &Path, binaries: &Path) {
    let apply_version = File::create(directory.join("apply-version")).unwrap();
    succeed(
        Command::new(binaries.join("vp-coordinator")).arg("apply-version").stdout(apply_version),
    );

    let disk = File::create(directory.join("disk.img")).unwrap();
    disk.write_all_at(version.as_bytes(), 3 << 20).unwrap();
    fs::copy(sample("clip-10s.mp4"), directory.join("sample.mp4")).unwrap();
    let recipes = sources.join("pipeline/recipes");
    succeed(Command::new("cp").arg("--recursive").arg(&recipes).arg(directory));
    fs::create_dir_all(directory.join(version)).unwrap();
    fs::write(directory.join(version).join("version"), version).unwrap();
    for name in ["ingest", "publish"] {
        let mut pack = Command::new(sources.join("deploy/release/lambda"));
        pack.arg(format!("{name}.zip")).arg(binaries.join(format!("vp-{name}")));
        pack.arg(version);
        succeed(pack.current_dir(directory));
    }
}

fn succeed(command: &mut Command) {
    assert!(command.status().unwrap().success(), "{command:?}");
}

#[test]
#[ignore = "needs a region: run make test-all"]
fn a_cluster_is_deployed_changed_removed_and_deployed_again_with_its_videos() {
    let operator = Operator::new(false);
    let region = &operator.region;
    operator.release("first");
    let [key, moved] = ["key.pem", "moved"].map(|name| operator.directory.join(name));
    fs::rename(&key, &moved).unwrap();
    operator.refused("up --yes", "", "config.yaml: line 8: ssh_path");
    fs::rename(moved, key).unwrap();
    operator.configure("core: {type: m5.4xlarge}");
    operator.refused("up --yes", "", "may run 32 vCPUs");
    operator.configure("workers: {max: 100}");
    operator.refused("up", "no\n", "may run 10 Lambdas at once");
    operator.configure("workers: {idle_s: 10}");
    assert_eq!(operator.run("diff")["warnings"], json!([]));
    fs::write(region.state().join("denied"), "iam:*Role").unwrap();
    let denied = "iam:CreateRole, iam:CreateServiceLinkedRole, iam:PassRole";
    operator.refused("up", "no\n", &format!("does not allow {denied}. Name an existing"));
    fs::remove_file(region.state().join("denied")).unwrap();
    operator.refused("up", "no\n", "a month");
    assert_eq!(operator.answer("status", "").json().unwrap()["stack"], Value::Null);

    operator.refused("up --timeout 0", "yes\n", "has not joined. Its console:");
    let first = operator.run("up");
    let is_at_rest = || Ok((operator.paid_for() == [6, 6, 1, 1]).then_some(()));
    wait_until("the sample's worker has left", CHANGE_LIMIT, is_at_rest).unwrap();
    assert_eq!(operator.run("diff")["changes"], json!([]));
    assert_eq!(operator.run("shell vpctl -o json status")["health"], "healthy");
    operator.refused("shell vpctl submit --recipe wbe sample.mp4", "", "contact-sheet");
    let before = region.submit("clip-10s.mp4", "web").unwrap();
    let hashes = region.wait_job(&before, JOB_LIMIT).unwrap();

    operator.run("shell vpctl -o json resize workers --type c5.large");
    let reverted = json!([{"what": "workers type", "from": "c5.large", "to": "c7a.large"}]);
    assert_eq!(operator.run("diff")["changes"], reverted);
    operator.refused("up", "", "undoes `vpctl resize`");
    operator.configure("workers: {type: c5.large, max: 3}");
    let old = operator.of_instances("image");
    let during = region.submit("clip-90s.mp4", "web");
    operator.release("second");
    operator.run("up --yes");
    let new = operator.of_instances("image");
    assert!(new.len() == 1 && new != old, "{old:?} became {new:?}");
    region.wait_job(&during.unwrap(), JOB_LIMIT).unwrap();
    let status = operator.run("shell vpctl -o json status");
    assert!(
        status["groups"]
            .as_array()
            .unwrap()
            .iter()
            .any(|group| group["max"] == 3 && group["name"] == "workers")
    );

    operator.release("first");
    operator.run("up --yes");
    assert_eq!(operator.of_instances("image"), old, "it was not rolled back");

    let barrier = Barrier::close(region).unwrap();
    let open = region.submit("clip-10s.mp4", "web").unwrap();
    operator.run("verify --yes --only backups");
    let intact_at = rfc3339(unix_ms());
    region.json(&["jobs", "delete", &before]).unwrap();
    region.block_on(region.store().delete_all(&region.bucket("cluster"), "web/")).unwrap();
    operator.down();
    barrier.open();
    for restore in ["restore-accounts", "restore-videos"] {
        operator.run(&format!("shell vpctl -o json backup {restore} --yes --to {intact_at}"));
    }
    assert_eq!(region.json(&["user", "list"]).unwrap()[0]["admin"], true);

    assert_ne!(region.json(&["jobs", "show", &open]).unwrap()["state"], "done");
    assert_eq!(operator.run("up --yes")["password"], first["password"]);
    for job in [before, open] {
        assert_eq!(region.wait_job(&job, JOB_LIMIT).unwrap(), hashes);
    }

    // The restored user can sign in.
    let url = format!("{}api/session", first["web_url"].as_str().unwrap());
    let credentials = json!({"user": first["user"], "password": first["password"]}).to_string();
    let options = ["--silent", "--fail-with-body", "--noproxy", "*", "--json", &credentials];
    succeed(Command::new("curl").args(options).arg(url));

    operator.refused("down --yes --delete-buckets", "yes\n", "nothing has changed");
    let deleted = operator.answer("down --delete-buckets", &region.record().name);
    assert_eq!(deleted.json().unwrap()["buckets"], json!([]));
    assert_eq!(operator.paid_for(), [0; 4]);
    for purpose in ["uploads", "results", "cluster"] {
        assert!(!region.state().join("s3").join(region.bucket(purpose)).exists(), "{purpose}");
    }
}
