//! The life of a cluster through `vpctl cloud`, in an empty local region.
//!
//! A local region runs the release's zips, but its instances boot the clone and not the disk. So
//! the first test's disk has only a few bytes. `tests/disk` boots the real one.
#![allow(clippy::unwrap_used, reason = "a test's unwrap is its assertion, in its helpers too")]

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use serde_json::{Value, json};
use vp_system_tests::Region;
use vp_system_tests::region::{Answer, programs, sample};
use vp_testkit::repository;

const JOB_LIMIT: Duration = Duration::from_secs(300);

/// An operator's folder.
struct Operator {
    region: Region,
    folder: PathBuf,
    /// The container's instances are machines with Kubernetes, the others processes.
    uses_container: bool,
}

impl Operator {
    fn new(uses_container: bool) -> Self {
        let instances = if uses_container { "machines" } else { "processes" };
        let options = ["--empty", "--aws-region", "eu-west-1", "--instances", instances];
        let region = Region::up("cloud", &options).unwrap();
        let (folder, record) = (region.scratch().join("deploy"), region.record());
        fs::create_dir(&folder).unwrap();
        let keys = format!(
            "aws_access_key={}\naws_secret_access_key={}\n",
            record.access_key_id, record.secret_access_key
        );
        fs::write(folder.join(".env"), keys).unwrap();
        let keygen = ["-qt", "ed25519", "-N", "", "-f", "key.pem"];
        succeed(Command::new("ssh-keygen").args(keygen).current_dir(&folder));
        let operator = Self { region, folder, uses_container };
        operator.configure("");
        operator
    }

    /// `groups` is the content of this key.
    fn configure(&self, groups: &str) {
        let record = self.region.record();
        let [first, second] = record.addresses().prefix();
        let config = format!(
            "name: {}\nregion: eu-west-1\nnetwork: \"{first}.{second}\"\n\
             operators: {first}.0.0.0/8\nkubernetes: {}\nlease_ms: 4000\n\
             groups: {{{groups}}}\nssh_path: key.pem\n",
            record.name, self.uses_container
        );
        fs::write(self.folder.join("config.yaml"), config).unwrap();
    }

    fn release(&self, version: &str) {
        let disk = File::create(self.folder.join("disk.img")).unwrap();
        disk.write_all_at(version.as_bytes(), 3 << 20).unwrap();
        fs::copy(sample("clip-10s.mp4"), self.folder.join("sample.mp4")).unwrap();
        fs::create_dir(self.folder.join(version)).unwrap();
        fs::write(self.folder.join(version).join("version"), version).unwrap();
        for name in ["ingest", "publish"] {
            let mut pack = Command::new(repository().join("ami/function"));
            pack.arg(format!("{name}.zip")).arg(programs().join(format!("vp-{name}")));
            pack.arg(repository().join("pipeline/recipes")).arg(version);
            succeed(pack.current_dir(&self.folder));
        }
    }

    /// `vpctl`, and its options for `cloud`.
    fn vpctl(&self) -> (Command, &[&str]) {
        if !self.uses_container {
            let mut command = Command::new(programs().join("vpctl"));
            command.env("PATH", format!("{}:/usr/bin", programs().display()));
            return (command, &["--release", "."]);
        }
        let mut command = Command::new("podman");
        // podman's own network and limits would change the host, or need more rights than a test.
        let options = "--runtime runc --cgroup-manager cgroupfs run --rm --interactive \
                       --pull never --network host --ulimit nofile=1024:1024 \
                       --ulimit nproc=4096:4096 --env AWS_ENDPOINT_URL* --volume";
        command.args(options.split(' ')).arg(format!("{}:/deploy", self.folder.display()));
        command.args(["localhost/vp", "vpctl"]);
        (command, &[])
    }

    /// Runs `vpctl cloud`, and types `input`.
    fn answer(&self, arguments: &str, input: &str) -> Answer {
        let record = self.region.record();
        let (mut command, options) = self.vpctl();
        command.args(["-o", "json", "cloud"]).args(options).args(arguments.split(' '));
        command.current_dir(&self.folder).env("AWS_ENDPOINT_URL", &record.endpoint_url);
        command.env("AWS_ENDPOINT_URL_S3", &record.s3_endpoint_url);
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

    /// The numbers of the cluster's instances, volumes, images and snapshots.
    fn paid_for(&self) -> [usize; 4] {
        let (ec2, name) = (self.region.ec2(), self.region.record().name);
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

fn succeed(command: &mut Command) {
    assert!(command.status().unwrap().success(), "{command:?}");
}

#[test]
#[ignore = "needs root, and the container of tests/container/build: run make test-all"]
fn with_machines_the_container_deploys_a_cluster_and_removes_it() {
    let operator = Operator::new(true);
    // `up` ends with a video, so the zips have run.
    assert_eq!(operator.run("up --yes")["user"], "admin");
    assert_eq!(operator.run("shell vpctl -o json status")["health"], "healthy");
    let nodes = operator.run("shell kubectl get nodes -o json");
    assert_eq!(nodes["items"].as_array().unwrap().len(), 3);
    assert_eq!(operator.run("down --yes")["buckets"].as_array().unwrap().len(), 3);
    assert_eq!(operator.paid_for(), [0; 4]);
}

#[test]
#[ignore = "needs a region: run make test-all"]
fn a_cluster_is_deployed_changed_removed_and_deployed_again_with_its_videos() {
    let operator = Operator::new(false);
    let region = &operator.region;
    operator.release("first");
    let [key, moved] = ["key.pem", "moved"].map(|name| operator.folder.join(name));
    fs::rename(&key, &moved).unwrap();
    operator.refused("up --yes", "", "config.yaml: line 8: ssh_path");
    fs::rename(moved, key).unwrap();
    operator.configure("core: {type: t9.huge}");
    operator.refused("up --yes", "", "config.yaml: line 7: type t9.huge");
    operator.configure("core: {type: m5.4xlarge}");
    operator.refused("up --yes", "", "may run 32 vCPUs");
    operator.configure("");
    operator.refused("up", "no\n", "a month");
    assert_eq!(operator.answer("status", "").json().unwrap()["stack"], Value::Null);

    operator.refused("up --timeout 0", "yes\n", "has not joined. Its console:");
    let first = operator.run("up");
    assert_eq!(operator.paid_for(), [7, 6, 1, 1]);
    assert_eq!(operator.run("diff")["changes"], json!([]));
    assert_eq!(operator.run("shell vpctl -o json status")["health"], "healthy");
    let before = region.submit("clip-10s.mp4", "web").unwrap();
    let hashes = region.wait_job(&before, JOB_LIMIT).unwrap();

    operator.run("shell vpctl -o json resize workers --type c5.large");
    let reverted = json!([{"what": "workers type", "from": "c5.large", "to": "c6i.large"}]);
    assert_eq!(operator.run("diff")["changes"], reverted);
    operator.refused("up", "", "undoes `vpctl resize`");
    operator.configure("workers: {type: c5.large, max: 3}");
    let (old, during) = (operator.of_instances("image"), region.submit("clip-90s.mp4", "web"));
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

    let open = region.submit("clip-10s.mp4", "web").unwrap();
    assert_eq!(operator.run("down --yes")["buckets"].as_array().unwrap().len(), 3);
    assert_eq!(operator.paid_for(), [0; 4]);
    assert_ne!(region.json(&["jobs", "show", &open]).unwrap()["state"], "done");
    assert_eq!(operator.run("up --yes")["password"], first["password"]);
    for job in [before, open] {
        assert_eq!(region.wait_job(&job, JOB_LIMIT).unwrap(), hashes);
    }

    operator.refused("down --yes --delete-buckets", "yes\n", "nothing has changed");
    let deleted = operator.answer("down --delete-buckets", &region.record().name);
    assert_eq!(deleted.json().unwrap()["buckets"], json!([]));
    assert_eq!(operator.paid_for(), [0; 4]);
    for purpose in ["uploads", "results", "cluster"] {
        assert!(!region.state().join("s3").join(region.bucket(purpose)).exists(), "{purpose}");
    }
}
