//! The Python process in which a function runs. It outlives its task, so that a model is loaded
//! once for each core. `pipeline/python/functions/runner.py` is the other side.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, IsTerminal, Write};
use std::os::fd::{BorrowedFd, OwnedFd};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::os::unix::process::ExitStatusExt;
use std::process::Stdio;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use rustix::process::Signal;
use serde::Deserialize;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::net::UnixStream;
use tokio::process::{Child, ChildStderr};
use tokio::task::JoinHandle;
use vp_media::encode::passes::FunctionStep;
use vp_media::model::function::Function;

use crate::environment::Environment;
use crate::failure::Failure;
use crate::scratch::Scratch;
use crate::tools::{CRASH_SIGNALS, Tools};

const SCRIPT: &str = include_str!("../../python/functions/runner.py");
const STATUS_FILE: &str = "function-status.json";
const MAX_STATUS_BYTES: usize = 256;
const MAX_MESSAGE_BYTES: u64 = 64_000;
const MAX_CAUSE_CHARS: usize = 300;
/// This much of what a function prints in one task is logged.
const MAX_PRINTED_BYTES: usize = 100_000;

/// With two, a core can alternate between the functions of a recipe, or between two owners.
const IDLE_RUNNERS_PER_CORE: usize = 2;
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// `nobody` may be unable to search the directories above the home, so this path avoids them.
const HOME: &str = "/proc/self/cwd";
const VARIABLES: [(&str, &str); 10] = [
    // Each core runs a task of its own, and results can depend on the number of threads.
    ("OPENBLAS_NUM_THREADS", "1"),
    ("OPENCV_FOR_THREADS_NUM", "1"),
    ("MKL_NUM_THREADS", "1"),
    ("ORT_INTRA_OP_NUM_THREADS", "1"),
    // ONNX Runtime would warn that it cannot set up its telemetry.
    ("ORT_DISABLE_TELEMETRY", "1"),
    // The order of a set would otherwise differ between two attempts.
    ("PYTHONHASHSEED", "0"),
    ("PYTHONUTF8", "1"),
    ("HOME", HOME),
    ("TMPDIR", HOME),
    // Some libraries fail without this, because they cannot read /etc/passwd.
    ("USER", "nobody"),
];

/// What the script is doing. It keeps this in [`STATUS_FILE`], so that it survives a crash.
#[derive(Clone, Copy, Default, PartialEq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Status {
    /// It imports NumPy, which is one of the function's packages, and then the function.
    #[default]
    Importing,
    /// It has called the function for the frame at this time, in seconds.
    Calling(f64),
    /// It reads, writes or has no task.
    Waiting,
}

impl Status {
    /// Writes the sentence for a failure of the function `name` in this state.
    pub fn blame(self, name: &str, cause: &str) -> String {
        let moment = match self {
            Self::Importing => " while it was loaded".to_owned(),
            Self::Calling(time_s) => format!(" on the frame at {time_s:.3} s"),
            Self::Waiting => String::new(),
        };
        let cause = shorten(cause);
        format!("The function {name} failed{moment}: {}.", cause.trim_end_matches(['.', ' ']))
    }
}

/// The directory of a runner, through which a task watches it.
#[derive(Debug)]
pub struct Home {
    directory: Scratch,
    /// This stays open, because a function may delete all files in its home.
    status_file: File,
    pub pid: u32,
}

impl Home {
    pub fn read_status(&self) -> Status {
        let mut json = [0; MAX_STATUS_BYTES];
        let size = self.status_file.read_at(&mut json, 0).unwrap_or_default();
        serde_json::from_slice(&json[..size]).unwrap_or_default()
    }

    /// Includes the open files that have no name, such as those of Python's `TemporaryFile`.
    pub fn count_bytes(&self) -> u64 {
        let descriptors = fs::read_dir(format!("/proc/{}/fd", self.pid)).into_iter().flatten();
        let open_files = descriptors.flatten().flat_map(|link| fs::metadata(link.path()));
        let unnamed_files = open_files.filter(|file| file.nlink() == 0);
        // A file can have several descriptors, for example if it is mapped into memory.
        let sizes: BTreeMap<_, _> = unnamed_files.map(|file| (file.ino(), file.len())).collect();
        self.directory.count_bytes() + sizes.values().sum::<u64>()
    }
}

/// The line with which the script ends a task.
#[derive(Deserialize)]
pub struct Response {
    /// Whether it has seen all frames. Otherwise it exits.
    pub is_complete: bool,
    /// The first exception of the task. Only a broadcast goes on after one.
    pub exception: Option<Exception>,
}

#[derive(Deserialize)]
pub struct Exception {
    pub status: Status,
    pub message: String,
    pub traceback: Option<String>,
}

/// Tasks share a process only if their keys are equal.
#[derive(Debug, PartialEq)]
pub struct RunnerKey {
    /// A function may remember the frames that it has seen.
    pub owner: String,
    pub function: Function,
    /// A process keeps the niceness of its first task, because only root could lower that again.
    /// That of a batch would starve a broadcast.
    pub is_for_batch: bool,
}

/// The process is killed, and its home deleted, when this is dropped.
#[derive(Debug)]
pub struct Runner {
    python: Child,
    socket: BufReader<UnixStream>,
    /// Logs what the function prints, and yields the last line once Python has exited.
    log: JoinHandle<String>,
    printed_bytes: Arc<AtomicUsize>,
    pub home: Arc<Home>,
    key: RunnerKey,
    _environment: Environment,
}

impl Runner {
    pub fn start(
        tools: &Tools,
        environment: Environment,
        key: RunnerKey,
        step: &FunctionStep,
    ) -> Result<Self, Failure> {
        let directory = Scratch::new()?;
        // This allocates the file's block, so that a full disk is not blamed on the function.
        fs::write(directory.path(STATUS_FILE), " ")?;
        let status_file = directory.open_file(STATUS_FILE)?;
        let (socket, childs_socket) = std::os::unix::net::UnixStream::pair()?;
        socket.set_nonblocking(true)?;

        let stdin = OwnedFd::from(childs_socket).into();
        let mut python = tools.spawn("Python", stdin, Stdio::null(), || {
            let mut command = environment.build_command(directory.root(), SCRIPT)?;
            command.arg(environment.files_path()).envs(VARIABLES);
            Ok(command)
        })?;
        let stderr = python.stderr.take().ok_or_else(|| Failure::missing("Python's stderr"))?;
        let pid = python.id().ok_or_else(|| Failure::missing("Python's process id"))?;
        let printed_bytes = Arc::new(AtomicUsize::new(0));

        Ok(Self {
            python,
            socket: BufReader::new(UnixStream::from_std(socket)?),
            log: tokio::spawn(log_prints(step.name.clone(), stderr, printed_bytes.clone())),
            printed_bytes,
            home: Arc::new(Home { directory, status_file, pid }),
            key,
            _environment: environment,
        })
    }

    /// Begins a task, which reads `frames` and writes `output`. If the process has died,
    /// [`Self::wait`] says why.
    pub fn begin(
        &self,
        step: &FunctionStep,
        frames: BorrowedFd<'_>,
        output: BorrowedFd<'_>,
    ) -> Result<(), Failure> {
        self.printed_bytes.store(0, Ordering::Relaxed);
        let settings = serde_json::to_vec(&step.settings)?;
        match vp_sandbox::send_files(self.socket.get_ref(), &settings, &[frames, output]) {
            Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(error.into()),
            _ => Ok(()),
        }
    }

    /// Waits for the end of the task. Fails if the process dies instead.
    pub async fn wait(&mut self, name: &str) -> Result<Response, Failure> {
        let mut line = Vec::new();
        let _ = (&mut self.socket).take(MAX_MESSAGE_BYTES).read_until(b'\n', &mut line).await;
        if let Ok(response) = serde_json::from_slice(&line) {
            return Ok(response);
        }

        let exit = self.python.wait().await?;
        let last_line = (&mut self.log).await?;
        let status = self.home.read_status();
        let cause = match exit.signal() {
            Some(signal) if signal == Signal::XCPU.as_raw() => {
                "it needs too much CPU time; make it faster, or raise its TIMEOUT_S".to_owned()
            }
            Some(signal) if CRASH_SIGNALS.map(Signal::as_raw).contains(&signal) => {
                // A library that aborts usually prints why.
                let hint = match &*last_line {
                    "" => "it may need a higher MEMORY_MB".to_owned(),
                    line => format!("it last printed: {line}"),
                };
                format!("Python has crashed (signal {signal}); {hint}")
            }
            None if status != Status::Waiting => {
                format!("Python has ended early ({exit}). {last_line}")
            }
            _ => return Err(Failure::Exhausted(format!("Python ended with {exit}: {last_line}"))),
        };
        Err(Failure::Function { reason: status.blame(name, &cause), traceback: None })
    }
}

/// Makes a function's text fit for the job's record and for a terminal.
pub fn shorten(text: &str) -> String {
    text.replace(char::is_control, " ").chars().take(MAX_CAUSE_CHARS).collect()
}

/// Returns the last line that is not empty.
async fn log_prints(name: String, stderr: ChildStderr, printed_bytes: Arc<AtomicUsize>) -> String {
    let log = |line: &str| {
        let mut stderr = io::stderr();
        // On a terminal, the current line has the progress bar of `vp-transcode`.
        let erase_line = if stderr.is_terminal() { "\r\x1b[K" } else { "" };
        let _ = stderr.write_all(format!("{erase_line}{name}: {line}\n").as_bytes());
    };

    let mut stderr = BufReader::new(stderr);
    let mut last_line = String::new();
    let mut bytes = Vec::new();
    while let Ok(size @ 1..) =
        (&mut stderr).take(MAX_MESSAGE_BYTES).read_until(b'\n', &mut bytes).await
    {
        let line = String::from_utf8_lossy(&bytes);
        let line = line.trim_end();
        let earlier_bytes = printed_bytes.fetch_add(size, Ordering::Relaxed);
        if earlier_bytes + size <= MAX_PRINTED_BYTES {
            log(line);
        } else if earlier_bytes <= MAX_PRINTED_BYTES {
            log("(this task prints more, which is left out)");
        }

        if !line.is_empty() {
            last_line = shorten(line);
        }
        bytes.clear();
    }
    last_line
}

/// The runners that have no task, each with the time since when. The oldest comes first.
#[derive(Clone, Debug)]
pub struct IdleRunners {
    runners: Arc<Mutex<Vec<(Instant, Runner)>>>,
    capacity: usize,
}

impl IdleRunners {
    /// `cores` is the number of tasks that run at a time.
    pub fn new(cores: usize) -> Self {
        Self { runners: Arc::default(), capacity: IDLE_RUNNERS_PER_CORE * cores }
    }

    pub(crate) fn take(&self, key: &RunnerKey) -> Option<Runner> {
        let mut runners = lock(&self.runners);
        let index = runners.iter().rposition(|(_, runner)| runner.key == *key)?;
        Some(runners.remove(index).1)
    }

    /// Keeps a runner for [`IDLE_TIMEOUT`], unless newer ones displace it.
    pub(crate) fn keep(&self, runner: Runner) {
        let mut runners = lock(&self.runners);
        runners.push((Instant::now(), runner));
        if runners.len() > self.capacity {
            runners.remove(0);
        }

        let runners = Arc::downgrade(&self.runners);
        tokio::spawn(async move {
            tokio::time::sleep(IDLE_TIMEOUT).await;
            if let Some(runners) = runners.upgrade() {
                lock(&runners).retain(|(since, _)| since.elapsed() < IDLE_TIMEOUT);
            }
        });
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
