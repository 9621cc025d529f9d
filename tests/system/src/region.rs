//! A local region for one test binary. A shell removes it, also if the test binary is killed.

use std::{
    collections::BTreeMap,
    os::unix::process::CommandExt,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    sync::{Mutex, OnceLock},
    time::{Duration, Instant},
};

use anyhow::{Context, bail, ensure};
use serde_json::Value;
use vp_aws::{Session, ec2::Compute, s3::ObjectStore};
use vp_localcloud::{process, region::Record};
pub use vp_testkit::binaries;
use vp_testkit::{Network, build, components, processes::command_line, repository};

use crate::wait_until;

/// What `vpctl` answered.
#[derive(Debug)]
pub struct Answer {
    pub code: i32,
    pub stdout: String,
    pub stderr: String,
}

impl Answer {
    pub fn json(&self) -> anyhow::Result<Value> {
        serde_json::from_str(&self.stdout).with_context(|| format!("no JSON: {self:?}"))
    }
}

/// Dropping it removes the region, and checks that no process, control group or link is left.
pub struct Region {
    name: String,
    directory: PathBuf,
    vpctl: PathBuf,
    runtime: tokio::runtime::Runtime,
    session: OnceLock<Session>,
    cleanup: Child,
    network: Network,
    /// The jobs of [`Region::submit_once`], by clip and recipe.
    pub(crate) reference_jobs: Mutex<BTreeMap<(String, String), String>>,
}

/// One of the sample videos, for example `clip-10s.mp4`.
pub fn sample(name: &str) -> PathBuf {
    components().join("samples").join(name)
}

impl Region {
    /// Starts a region with options for `vpctl dev up`, and waits until its cluster is healthy.
    pub fn up(name: &str, options: &[&str]) -> anyhow::Result<Self> {
        Self::up_with_binaries(name, options, |_| Ok(binaries()))
    }

    /// Like [`Region::up`], with the directory of binaries that `prepare` returns. It may create
    /// them in the scratch directory, which is its argument.
    pub fn up_with_binaries(
        name: &str,
        options: &[&str],
        prepare: fn(&Path) -> anyhow::Result<PathBuf>,
    ) -> anyhow::Result<Self> {
        let network = Network::take()?;
        let number = network.number().to_string();
        let name = format!("{name}-{number}");
        let directory = tempfile::Builder::new().prefix(&format!("vp-{name}-")).tempdir()?;
        let vpctl = prepare(directory.path())?.join("vpctl");
        let directory = directory.keep();

        let region = Self {
            cleanup: cleanup(&vpctl, &name, &directory)?,
            name,
            directory,
            runtime: tokio::runtime::Runtime::new()?,
            session: OnceLock::new(),
            network,
            vpctl,
            reference_jobs: Mutex::default(),
        };

        let begun = Instant::now();
        let up = region.ctl(&[&["dev", "up", "--network", &number], options].concat())?;
        if up.code != 0 {
            region.save_logs();
            // Printed as well, because the removal of the region may fail and hide the error.
            println!("{}", up.stderr);
            bail!("the region did not start: {up:?}");
        }
        println!("region {} is up after {:.1} s", region.name, begun.elapsed().as_secs_f32());
        Ok(region)
    }

    /// The state directory (docs/reference/local-region.md).
    pub fn state(&self) -> PathBuf {
        self.directory.join("state")
    }

    /// Where an instance keeps its data and logs.
    pub fn instance_root(&self, instance: &str) -> PathBuf {
        self.state().join("instances").join(instance).join("root")
    }

    /// A directory for the test's own files, which is removed with the region.
    pub fn scratch(&self) -> &Path {
        &self.directory
    }

    /// `uploads`, `results` or `cluster`.
    pub fn bucket(&self, purpose: &str) -> String {
        let uploads = self.record().names().buckets().uploads;
        uploads.replace("-uploads-", &format!("-{purpose}-"))
    }

    pub fn block_on<F: Future>(&self, future: F) -> F::Output {
        self.runtime.block_on(future)
    }

    pub fn record(&self) -> Record {
        Record::load(&self.state()).unwrap_or_else(|error| panic!("{error}"))
    }

    pub fn session(&self) -> &Session {
        self.session.get_or_init(|| self.block_on(Session::load(self.record().endpoints())))
    }

    pub fn ec2(&self) -> Compute {
        Compute::new(self.session().shared())
    }

    pub fn store(&self) -> ObjectStore {
        ObjectStore::new(self.session())
    }

    /// Builds a call of `vpctl` for this region.
    pub fn command(&self, arguments: &[&str]) -> Command {
        let mut vpctl = Command::new(&self.vpctl);
        vpctl.args(["--region-name", &self.name, "-o", "json", "--state-dir"]).arg(self.state());
        vpctl.args(arguments).stdin(Stdio::null());
        vpctl
    }

    /// Calls `vpctl` for this region and waits for its end, whatever its exit code.
    pub fn ctl(&self, arguments: &[&str]) -> anyhow::Result<Answer> {
        let output = self.command(arguments).output()?;
        let [stdout, stderr] =
            [output.stdout, output.stderr].map(|text| String::from_utf8_lossy(&text).into_owned());
        Ok(Answer { code: output.status.code().unwrap_or(-1), stdout, stderr })
    }

    /// Calls `vpctl`, which must exit with 0.
    pub fn must_succeed(&self, arguments: &[&str]) -> anyhow::Result<()> {
        let answer = self.ctl(arguments)?;
        ensure!(answer.code == 0, "{arguments:?}: {answer:?}");
        Ok(())
    }

    /// What `vpctl` answers. Its exit code may say that the cluster is not healthy.
    pub fn json(&self, arguments: &[&str]) -> anyhow::Result<Value> {
        self.ctl(arguments)?.json().with_context(|| format!("vpctl {}", arguments.join(" ")))
    }

    /// `vpctl status` (keys in docs/reference/json.md).
    pub fn status(&self) -> anyhow::Result<Value> {
        self.json(&["status"])
    }

    /// A variable that `vpctl dev env` exports for other clients.
    pub fn env(&self, name: &str) -> anyhow::Result<String> {
        let env = self.json(&["dev", "env"])?;
        env[name].as_str().map(str::to_owned).with_context(|| format!("{name} is not exported"))
    }

    /// Runs a binary with the exports of `vpctl dev env`. Returns its output. The command's own
    /// variables stay.
    pub fn run_client(&self, command: &mut Command) -> anyhow::Result<String> {
        let exports = self.json(&["dev", "env"])?;
        for (name, value) in exports.as_object().context("no exported variables")? {
            if command.get_envs().all(|(own, _)| own != name.as_str()) {
                command.env(name, value.as_str().unwrap_or_default());
            }
        }
        let output = command.output()?;
        let text = String::from_utf8_lossy(&output.stdout).trim().to_owned();
        let errors = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "{}: {text}\n{errors}", output.status);
        Ok(text)
    }

    /// Runs a test file of `web/` against this region.
    pub fn run_browser_test(&self, file: &str, variables: &[(&str, &str)]) -> anyhow::Result<()> {
        let mut node = Command::new(components().join("node/bin/node"));
        node.args(["--test", file])
            .current_dir(repository().join("web"))
            .envs(variables.iter().copied())
            .env("VP_COMPONENTS", components())
            .env("VPCTL", &self.vpctl);
        self.run_client(&mut node).map(|report| println!("{report}"))
    }

    pub fn wait_healthy(&self, deadline: Duration) -> anyhow::Result<()> {
        wait_until("the cluster is healthy", deadline, || {
            let status = self.status()?;
            ensure!(status["health"] == "healthy", "{}: {}", status["health"], status["reasons"]);
            Ok(Some(()))
        })
    }

    /// Sends SIGKILL to every service and every process of an instance, as a reboot would.
    pub fn kill_all_processes(&self) -> anyhow::Result<()> {
        let state = self.state();
        wait_until("no process of the region is left", Duration::from_secs(60), || {
            let processes = processes_of(&state);
            for process in &processes {
                process::Held::adopt(process)?.map_or(Ok(()), |held| held.kill())?;
            }
            Ok(processes.is_empty().then_some(()))
        })
    }

    /// Copies the region's logs to the directory with the logs of all tests.
    pub(crate) fn save_logs(&self) {
        // The next region may get the same name, but not the same temporary directory.
        let target = build().join("logs").join(self.directory.file_name().unwrap_or_default());
        let script = r#"mkdir -p "$1"
            find . \( -name s3 -o -name volumes -o -name images \) -prune -o -type f \
                \( -name '*.log' -o -name '*.journal' \) -exec cp --parents -t "$1" {} +"#;
        let mut copy = Command::new("sh");
        copy.args(["-c", script, "save-logs"]).arg(&target).current_dir(self.state());
        let _ = copy.status();
        println!("logs of region {} are in {}", self.name, target.display());
    }
}

impl Drop for Region {
    fn drop(&mut self) {
        let failing = std::thread::panicking();
        if failing {
            self.save_logs();
        }
        // `wait` closes the input of the cleanup shell. The shell then removes the region.
        let ended = self.cleanup.wait();
        // A second panic would end the binary and hide the first.
        if failing {
            return;
        }
        let removed = ended.is_ok_and(|status| status.success());
        assert!(removed, "`vpctl dev down` failed; see {}", self.directory.display());
        let mut left: Vec<String> = processes_of(&self.directory)
            .iter()
            .map(|process| format!("{}: {}", process.pid, command_line(process.pid)))
            .collect();
        let groups = ["cpu", "memory", "pids", "."]
            .map(|hierarchy| format!("/sys/fs/cgroup/{hierarchy}/vp-{}", self.name));
        left.extend(groups.into_iter().filter(|group| Path::new(group).exists()));
        let links = std::fs::read_dir("/sys/class/net").into_iter().flatten().flatten();
        let links = links.map(|link| link.file_name().to_string_lossy().into_owned());
        let bridge = format!("vp{}", self.network.number());
        left.extend(links.filter(|link| link.split('-').next() == Some(&bridge)));
        assert!(left.is_empty(), "left of region {}:\n{}", self.name, left.join("\n"));
    }
}

/// Processes that name the directory in their command line or environment.
fn processes_of(directory: &Path) -> Vec<process::RecordedProcess> {
    let name = directory.as_os_str().as_encoded_bytes();
    let holds = |bytes: &[u8]| bytes.windows(name.len()).any(|window| window == name);
    process::find(|arguments, environment| {
        holds(environment) || arguments.iter().any(|one| holds(one.as_encoded_bytes()))
    })
}

/// Starts a shell that removes the region when its input is closed. The kernel closes the input if
/// this process is killed.
fn cleanup(vpctl: &Path, name: &str, directory: &Path) -> anyhow::Result<Child> {
    let script = r#"read -r _
        "$1" --region-name "$2" --state-dir "$3/state" dev down >/dev/null && rm -rf "$3""#;
    let mut shell = Command::new("sh");
    shell.args(["-c", script, "cleanup"]).arg(vpctl).arg(name).arg(directory);
    // In its own process group, the shell does not get the signal of Ctrl-C.
    Ok(shell.process_group(0).stdin(Stdio::piped()).spawn()?)
}
