//! The shipped Spark worker exits when the serving master disagrees with it, or when it has left.
//! The test serves the master's page.

use std::{
    fs,
    io::{BufRead, BufReader, Write},
    net::TcpListener,
    process::Command,
    time::Duration,
};

use anyhow::ensure;
use serde_json::{Value, json};
use tempfile::TempDir;
use vp_system_tests::{get, wait_until};
use vp_testkit::processes::{Signal, signal};
use vp_testkit::{address, components, next_subnet, program::Program};

use crate::catalogue::{render, shipped};

/// `CHECKS_IN_A_ROW` of the worker.
const PATIENCE: usize = 6;
const LIMIT: Duration = Duration::from_secs(90);

struct Worker {
    program: Program,
    id: Value,
    page_address: String,
    master: TcpListener,
    directory: TempDir,
}

impl Worker {
    /// Returns when the worker runs. The name `spark-master` does not exist yet.
    /// `before`: shell commands, whose processes become children of the worker.
    fn start(before: &str) -> Self {
        let mut worker = Self::launch(before);
        let id = wait_until("the worker's page answers", LIMIT, || {
            let mut page: Value = serde_json::from_str(&get(&worker.page_address, "/json/")?)?;
            Ok(Some(page["id"].take()))
        });
        worker.id = id.unwrap();
        worker
    }

    fn launch(before: &str) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let subnet = next_subnet();
        let own = address(subnet, 20).to_string();
        let at = directory.path().display().to_string();
        fs::write(directory.path().join("hosts"), "").unwrap();
        fs::create_dir(directory.path().join("tmp")).unwrap();
        let here = |text: &String| {
            text.replace("/components", &components().to_string_lossy())
                .replace("127.36.2.20", &own)
                .replace("=/h\"", &format!("={at}/hosts\""))
                .replace("=/t\"", &format!("={at}/tmp\""))
                .replace("/r/work", &format!("{at}/work"))
        };
        let role = render(&shipped(), "spark-worker");
        let mut java = Command::new("sh");
        java.args(["-c", &format!("{before} exec java \"$@\""), "sh"]);
        java.args(["-Dvp.leave.polls=50", "-Dvp.check.every_ms=20"]);
        java.args(role.command[1..].iter().map(here));
        java.envs(role.environment.iter().map(|(name, value)| (name, here(value))));
        java.env("SPARK_LOCAL_DIRS", &at).env("SPARK_LOCAL_HOSTNAME", &own);
        let program = Program::start(java, &directory.path().join("log")).unwrap();
        let master = TcpListener::bind((address(subnet, 21), 8080)).unwrap();
        master.set_nonblocking(true).unwrap();
        Self { program, id: Value::Null, page_address: format!("{own}:8081"), master, directory }
    }

    /// Returns its exit status and its log.
    fn wait_for_exit(&mut self) -> (String, String) {
        let status = wait_until("the worker exits", LIMIT, || Ok(self.program.ended())).unwrap();
        (status, fs::read_to_string(self.directory.path().join("log")).unwrap())
    }

    fn page(&self, state: &str, cores: u32) -> Value {
        let other = json!({"id": "other", "state": "ALIVE", "coresused": 0});
        let own = json!({"id": self.id, "state": state, "coresused": cores});
        json!({"status": "ALIVE", "workers": [other, own]})
    }

    /// Answers `checks` requests with `page`, or fewer if the worker exits. Returns how it did.
    fn answer(&mut self, page: &str, mut checks: usize) -> Option<String> {
        let hosts = format!("{} spark-master\n", self.master.local_addr().unwrap().ip());
        let path = self.directory.path().join("hosts");
        if fs::read_to_string(&path).unwrap() != hosts {
            fs::write(path, hosts).unwrap();
        }
        let answered = wait_until("the worker asks the master", LIMIT, || {
            if let Some(status) = self.program.ended() {
                return Ok(Some(Some(status)));
            }
            let (mut stream, _) = self.master.accept()?;
            let request = BufReader::new(&stream).lines().map_while(Result::ok);
            ensure!(request.take_while(|line| !line.is_empty()).count() > 0, "no request");
            write!(stream, "HTTP/1.0 200 OK\r\n\r\n{page}")?;
            checks -= 1;
            Ok((checks == 0).then_some(None))
        });
        answered.unwrap()
    }

    fn ensure_exits(&mut self, page: &Value, reason: &str) {
        let status = self.answer(&page.to_string(), 5 * PATIENCE);
        let log = fs::read_to_string(self.directory.path().join("log")).unwrap();
        assert_eq!(status.as_deref(), Some("exit status: 75"), "{log}");
        assert!(log.contains(reason), "{log}");
    }
}

#[test]
#[ignore = "needs Java and Spark: run make e2e"]
fn slow_a_worker_exits_only_if_a_serving_master_does_not_list_it_as_alive_for_a_while() {
    let mut worker = Worker::start("");
    let dead = worker.page("DEAD", 0);
    for (page, checks) in [
        (json!({"status": "STANDBY", "workers": []}).to_string(), PATIENCE + 1),
        (json!({"status": "RECOVERING", "workers": []}).to_string(), PATIENCE + 1),
        ("{".to_owned(), PATIENCE + 1),
        (dead.to_string(), PATIENCE - 1),
        (worker.page("ALIVE", 0).to_string(), PATIENCE + 1),
        (dead.to_string(), PATIENCE - 1),
        (worker.page("DECOMMISSIONED", 0).to_string(), PATIENCE + 1),
    ] {
        assert_eq!(worker.answer(&page, checks), None, "{page}");
    }
    worker.ensure_exits(&dead, "the master does not list it as alive");
}

#[test]
#[ignore = "needs Java and Spark: run make e2e"]
fn slow_a_worker_that_leaves_ignores_the_master_and_kills_an_executor_that_hangs() {
    let mut worker = Worker::start("(trap '' PWR; exec sleep 120) &");
    signal(worker.program.pid().as_raw(), Signal::SIGPWR);
    let status = worker.answer(&worker.page("DEAD", 0).to_string(), usize::MAX);
    let log = fs::read_to_string(worker.directory.path().join("log")).unwrap();
    assert_eq!(status.as_deref(), Some("exit status: 0"), "{log}");
    assert!(log.contains("hangs: it is killed"), "{log}");
}

#[test]
#[ignore = "needs Java and Spark: run make test"]
fn a_worker_exits_if_the_master_counts_other_executors() {
    let mut worker = Worker::start("");
    let page = worker.page("ALIVE", 2);
    worker.ensure_exits(&page, "its executors use 0 cores, the master counts 2");
}

#[test]
#[ignore = "needs Java and Spark: run make test"]
fn a_worker_does_not_start_on_a_full_disk() {
    let mut worker = Worker::launch("export JAVA_TOOL_OPTIONS=-Dvp.disk.min_free_mib=9999999999;");
    let (status, log) = worker.wait_for_exit();
    assert_eq!(status, "exit status: 74", "{log}");
    assert!(log.contains("its disk is full"), "{log}");
}

#[test]
#[ignore = "needs Java and Spark: run make test"]
fn a_worker_leaves_when_its_disk_refuses_new_files() {
    let mut worker = Worker::start("");
    fs::rename(worker.directory.path().join("tmp"), worker.directory.path().join("gone")).unwrap();
    let (status, log) = worker.wait_for_exit();
    assert_eq!(status, "exit status: 0", "{log}");
    assert!(log.contains("takes no more tasks"), "{log}");
}
