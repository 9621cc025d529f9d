//! Runs ffmpeg, ffprobe and speech-to-text, and tells a bad video from a failure of the machine.
//! A process is killed when its future is dropped.

use std::cell::Cell;
use std::os::unix::process::ExitStatusExt;
use std::process::{Command, ExitStatus, Stdio};
use std::sync::{Mutex, OnceLock, PoisonError};
use std::time::Duration;

use rustix::process::{Pid, Signal, setpriority_process};
use tokio::io::{AsyncBufReadExt, AsyncRead, BufReader};
use tokio::process::Child;
use vp_media::BadVideo;
use vp_media::encode::command::{mentions_closed_captions, parse_frame_size};
use vp_media::encode::compatibility::{self, Version};
use vp_media::model::limits::Limits;
use vp_media::model::source::Size;
use vp_media::model::time::format_duration;
use vp_media::package::decoding::DecoderLog;

use crate::activity::{Meter, SAMPLE_INTERVAL, wait_for_hang};
use crate::failure::Failure;
use crate::ffmpeg;
use crate::scratch::Scratch;

/// These options only choose what is printed. `level` puts a tag such as `[error]` on each line.
const FFMPEG_OPTIONS: &[&str] =
    &["-nostdin", "-hide_banner", "-nostats", "-v", "level+info", "-y", "-progress", "pipe:1"];
const FFPROBE_OPTIONS: &[&str] = &["-v", "level+warning"];
const SPEECH_TO_TEXT: &str = "Speech-to-text";

/// Decoding one frame can take long, but not this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(300);
const MAX_ERRORS: usize = 20;
const MAX_ERROR_CHARS: usize = 300;
/// Speech-to-text prints a line for each word, and a chunk of speech has far fewer.
const MAX_TRANSCRIPT_LINES: usize = 10_000;

pub const CRASH_SIGNALS: [Signal; 5] =
    [Signal::SEGV, Signal::ABORT, Signal::BUS, Signal::FPE, Signal::ILL];
const EXIT_DYNAMIC_LINKER_FAILED: i32 = 127;
/// ffmpeg exits with this code after SIGTERM or SIGINT.
const EXIT_ASKED_TO_STOP: i32 = 255;
const MEMORY_ERROR: &str = "Cannot allocate memory";
const DISK_ERRORS: [&str; 2] = ["No space left on device", "Input/output error"];
/// ffmpeg 7 logs these when a thread ends after an error. Other threads may log frames in between.
const THREAD_ERRORS: [&str; 2] = ["Task finished with error code", "Terminating thread"];
/// The names of ffmpeg's filters, and of the encoders and the muxer that vp uses, begin like this.
/// Unlike demuxers and decoders, they do not go on after an error.
const OUTPUT_COMPONENTS: [&str; 9] = [
    "Parsed_",
    "graph",
    "auto_",
    "AVFilterGraph",
    "swscaler",
    "SWR",
    "libx264",
    "libsvtav1",
    "mp4 ",
];

/// How much ffmpeg has written so far.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Position {
    pub frames: u64,
    pub seconds: f64,
}

impl Position {
    /// Applies a line that ffmpeg prints for `-progress`.
    fn advance(self, line: &str) -> Self {
        let Some((name, value)) = line.split_once('=') else { return self };
        match (name, value.parse::<u64>()) {
            ("frame", Ok(frames)) => Self { frames, ..self },
            ("out_time_us", Ok(time_us)) => Self { seconds: time_us as f64 / 1e6, ..self },
            _ => self,
        }
    }
}

/// What is known of a process that has exited by itself, with or without success.
#[derive(Default)]
pub struct Exit {
    has_succeeded: bool,
    last_errors: Vec<String>,
    /// The first error of one of the [`OUTPUT_COMPONENTS`].
    first_output_error: Option<String>,
    /// The first of the latest errors that no frame separates. ffmpeg has survived earlier ones.
    first_recent_error: Option<String>,
    has_frame_since_error: bool,
    exceeds_pixel_limit: bool,
    pub decoding: DecoderLog,
    pub largest_frame: Option<Size>,
    /// The frames of the chunk, or of the entire file, that ffmpeg has decoded.
    pub frames: u64,
    pub has_closed_captions: bool,
}

impl Exit {
    fn add_log_line(&mut self, line: &str) {
        if let Some(size) = parse_frame_size(line) {
            self.has_frame_since_error = true;
            self.frames += 1;
            if self.largest_frame.is_none_or(|largest| size.pixels() > largest.pixels()) {
                self.largest_frame = Some(size);
            }
        }
        self.has_closed_captions |= mentions_closed_captions(line);
        self.decoding.add_line(line);

        let Some(message) = parse_error(line) else { return };
        self.exceeds_pixel_limit |= message.contains("exceeds specified max pixel count");

        let message: String = message.chars().take(MAX_ERROR_CHARS).collect();
        self.note_possible_cause(line, &message);
        if self.last_errors.len() == MAX_ERRORS {
            self.last_errors.remove(0);
        }
        self.last_errors.push(message);
    }

    fn note_possible_cause(&mut self, line: &str, message: &str) {
        let component = line.strip_prefix('[').unwrap_or_default();
        if OUTPUT_COMPONENTS.iter().any(|name| component.starts_with(name)) {
            self.first_output_error.get_or_insert_with(|| message.to_owned());
        }

        let is_consequence = THREAD_ERRORS.iter().any(|error| message.starts_with(error));
        if self.first_recent_error.is_none() || (self.has_frame_since_error && !is_consequence) {
            self.first_recent_error = Some(message.to_owned());
        }
        self.has_frame_since_error = false;
    }

    /// The last errors that it has logged, one on each line.
    pub fn errors(&self) -> String {
        self.last_errors.join("\n")
    }

    /// Returns the error that has caused the failure. Later ones only report its consequences.
    fn reason(&self) -> &str {
        let first_error = self.first_output_error.as_ref().or(self.first_recent_error.as_ref());
        first_error.map_or("it gives no reason", String::as_str)
    }

    /// Blames the video if ffmpeg has failed.
    pub fn check(&self) -> Result<(), BadVideo> {
        if self.has_succeeded {
            return Ok(());
        }
        Err(BadVideo(format!("ffmpeg cannot transcode this file: {}", self.reason())))
    }
}

fn parse_error(line: &str) -> Option<&str> {
    let (prefix, message) = line.split_once("[error] ").or(line.split_once("[fatal] "))?;
    // ffmpeg logs the titles of a file, and they can look like errors.
    (!prefix.contains("[info] ")).then_some(message)
}

/// Starts the processes of one task, which all work in its scratch directory.
pub struct Tools {
    pub scratch: Scratch,
    pub limits: Limits,
    /// The niceness of the processes.
    pub nice: i32,
    pids: Mutex<Vec<u32>>,
}

impl Tools {
    pub fn new(limits: Limits) -> std::io::Result<Self> {
        Ok(Self { scratch: Scratch::new()?, limits, nice: 0, pids: Mutex::default() })
    }

    /// Lists all processes that were started, including those that have ended.
    pub fn list_pids(&self) -> Vec<u32> {
        self.pids.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Counts a process of an earlier task among those of this one.
    pub fn adopt(&self, pid: u32) {
        self.pids.lock().unwrap_or_else(PoisonError::into_inner).push(pid);
    }

    /// Runs ffprobe within its time limit, and passes each line of its output to `on_line`.
    pub async fn run_ffprobe(
        &self,
        arguments: Vec<String>,
        on_line: impl FnMut(&str),
    ) -> Result<Exit, Failure> {
        let limit = Duration::from_secs(self.limits.probe_s);
        let ffprobe = self.run("ffprobe", FFPROBE_OPTIONS, arguments, Stdio::null(), on_line);
        let result = tokio::select! {
            result = tokio::time::timeout(limit, ffprobe) => result,
            failure = wait_for_hang("ffprobe", || self.list_pids()) => return Err(failure),
        };
        result.map_err(|_| {
            Failure::bad_video(format!(
                "The file cannot be probed within the limit of {}: it is damaged or too large.",
                format_duration(limit.as_secs_f64())
            ))
        })?
    }

    /// Runs ffmpeg, and fails unless it succeeds.
    pub async fn run_ffmpeg(&self, arguments: Vec<String>) -> Result<Exit, Failure> {
        let exit = self.run_ffmpeg_unchecked(arguments, &Cell::default()).await?;
        exit.check()?;
        Ok(exit)
    }

    /// Runs ffmpeg, and keeps `position` up to date. [`Exit::check`] tells whether it succeeded.
    pub async fn run_ffmpeg_unchecked(
        &self,
        arguments: Vec<String>,
        position: &Cell<Position>,
    ) -> Result<Exit, Failure> {
        let input_bytes = self.scratch.count_bytes();
        let progress = || position.get();
        let watchdog = self.run_watchdog("ffmpeg", input_bytes, progress, || false);
        tokio::select! {
            exit = self.run_ffmpeg_with(arguments, Stdio::null(), position) => exit,
            Err(failure) = watchdog => Err(failure),
        }
    }

    /// Runs ffmpeg with `stdin` as its descriptor 0. The caller must run the watchdog.
    pub async fn run_ffmpeg_with(
        &self,
        arguments: Vec<String>,
        stdin: Stdio,
        position: &Cell<Position>,
    ) -> Result<Exit, Failure> {
        let mut arguments = ffmpeg::adapt(arguments);
        ffmpeg::require_components([&arguments])?;
        let is_new_option = |word: &String| compatibility::find_required_version(word).is_some();
        if !ffmpeg::is_inspected() && arguments.iter().any(is_new_option) {
            let version = Box::pin(self.find_ffmpeg_version()).await?;
            arguments = compatibility::remove_newer_options(arguments, version);
        }
        let on_line = |line: &str| position.set(position.get().advance(line));
        self.run("ffmpeg", FFMPEG_OPTIONS, arguments, stdin, on_line).await
    }

    async fn find_ffmpeg_version(&self) -> Result<Version, Failure> {
        static VERSION: OnceLock<Version> = OnceLock::new();
        if let Some(version) = VERSION.get() {
            return Ok(*version);
        }

        let mut version = None;
        let on_line = |line: &str| version = version.or(compatibility::parse_version(line));
        self.run("ffmpeg", &["-version"], Vec::new(), Stdio::null(), on_line).await?;
        let version = version.ok_or_else(|| Failure::missing("the version of ffmpeg"))?;
        Ok(*VERSION.get_or_init(|| version))
    }

    /// Runs the command that `build` returns. Returns the lines of its output that are not empty.
    pub async fn run_speech_to_text(
        &self,
        build: impl FnOnce() -> anyhow::Result<Command>,
    ) -> Result<Vec<String>, Failure> {
        let input_bytes = self.scratch.count_bytes();
        let mut lines = Vec::new();
        let line_count = Cell::new(0_u64);
        let on_line = |line: &str| {
            line_count.set(line_count.get() + 1);
            if !line.is_empty() && lines.len() < MAX_TRANSCRIPT_LINES {
                lines.push(line.to_owned());
            }
        };

        let child = self.spawn(SPEECH_TO_TEXT, Stdio::null(), Stdio::piped(), build)?;
        let watchdog =
            self.run_watchdog(SPEECH_TO_TEXT, input_bytes, || line_count.get(), || false);
        let exit = tokio::select! {
            exit = wait_for_exit(SPEECH_TO_TEXT, child, on_line) => exit?,
            Err(failure) = watchdog => return Err(failure),
        };

        if !exit.has_succeeded {
            let reason = exit.reason();
            return Err(Failure::bad_video(format!("{SPEECH_TO_TEXT} has failed: {reason}.")));
        }
        Ok(lines)
    }

    /// Returns only an error: the processes hang, write too much or stop changing `progress`.
    ///
    /// While `runs_function` is true, only [`STALL_TIMEOUT`] applies, because a function may sleep.
    pub async fn run_watchdog<T: PartialEq>(
        &self,
        name: &str,
        input_bytes: u64,
        progress: impl Fn() -> T,
        runs_function: impl Fn() -> bool,
    ) -> Result<(), Failure> {
        let mut meter = Meter::default();
        let mut last_progress = progress();
        let mut stalled = Duration::ZERO;
        while stalled < STALL_TIMEOUT {
            let activity = meter.sample(self.list_pids()).await;
            self.limits.check_output(self.scratch.count_bytes().saturating_sub(input_bytes))?;

            let current_progress = progress();
            if current_progress != last_progress {
                last_progress = current_progress;
                stalled = Duration::ZERO;
                meter.note_progress();
            } else if runs_function() {
                stalled += SAMPLE_INTERVAL;
                meter.note_progress();
            } else {
                stalled += activity.own_time();
                meter.check(name)?;
            }
        }
        Err(Failure::no_progress(name, STALL_TIMEOUT))
    }

    async fn run(
        &self,
        binary: &str,
        options: &[&str],
        arguments: Vec<String>,
        stdin: Stdio,
        on_line: impl FnMut(&str),
    ) -> Result<Exit, Failure> {
        let child = self.spawn(binary, stdin, Stdio::piped(), || {
            let mut command = self.scratch.build_command(binary)?;
            command.args(options).args(arguments);
            Ok(command)
        })?;
        let exit = wait_for_exit(binary, child, on_line).await?;

        // Decoders skip such frames, so the process may still have succeeded.
        if exit.exceeds_pixel_limit {
            return Err(Failure::bad_video(format!(
                "The picture is too large: the limit is {} pixels. Choose a lower resolution.",
                self.limits.pixels
            )));
        }
        Ok(exit)
    }

    /// Starts the command that `build` returns, with a pipe as its standard error.
    pub fn spawn(
        &self,
        name: &str,
        stdin: Stdio,
        stdout: Stdio,
        build: impl FnOnce() -> anyhow::Result<Command>,
    ) -> Result<Child, Failure> {
        let spawned = build().and_then(|mut command| {
            command.stdin(stdin).stdout(stdout).stderr(Stdio::piped());
            Ok(tokio::process::Command::from(command).kill_on_drop(true).spawn()?)
        });
        let child = spawned
            .map_err(|error| Failure::Exhausted(format!("{name} cannot be started: {error:#}")))?;

        if let Some(pid) = child.id() {
            self.adopt(pid);
            // This fails if the priority is lower already. Threads that start later inherit it.
            let _ = setpriority_process(Pid::from_raw(pid.cast_signed()), self.nice);
        }
        Ok(child)
    }
}

/// Reads a process's output and log until it ends. Fails if it crashed or the machine stopped it.
async fn wait_for_exit(
    name: &str,
    mut child: Child,
    on_line: impl FnMut(&str),
) -> Result<Exit, Failure> {
    let mut exit = Exit::default();
    let output = read_lines(child.stdout.take(), on_line);
    let log = read_lines(child.stderr.take(), |line| exit.add_log_line(line));
    let ((), (), status) = tokio::try_join!(output, log, child.wait())?;

    if let Some(signal) = status.signal()
        && CRASH_SIGNALS.map(Signal::as_raw).contains(&signal)
    {
        return Err(Failure::Crashed(format!("{name} has crashed (signal {signal}).")));
    }
    if is_machine_failure(name, status, &exit.errors()) {
        let last_error = exit.last_errors.last().map_or("", String::as_str);
        return Err(Failure::Exhausted(format!("{name} ended with {status}: {last_error}")));
    }
    Ok(Exit { has_succeeded: status.success(), ..exit })
}

fn is_machine_failure(name: &str, status: ExitStatus, errors: &str) -> bool {
    // ffprobe also reports a truncated file as an I/O error, so only ffmpeg is believed.
    let lacks_disk = name == "ffmpeg" && DISK_ERRORS.iter().any(|error| errors.contains(error));
    match status.code() {
        Some(0) => false,
        None | Some(EXIT_DYNAMIC_LINKER_FAILED | EXIT_ASKED_TO_STOP) => true,
        Some(_) => lacks_disk || errors.contains(MEMORY_ERROR),
    }
}

async fn read_lines(
    pipe: Option<impl AsyncRead + Unpin>,
    mut on_line: impl FnMut(&str),
) -> std::io::Result<()> {
    let Some(pipe) = pipe else { return Ok(()) };
    let mut lines = BufReader::with_capacity(1 << 16, pipe).split(b'\n');
    while let Some(line) = lines.next_segment().await? {
        on_line(&String::from_utf8_lossy(&line));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt;

    use vp_testkit::processes::{self, Signal, command_line};
    use vp_testkit::wait_until;

    use super::*;

    /// Runs a shell in the place of ffmpeg.
    async fn run_shell(tools: &Tools, script: &str) -> Result<Exit, Failure> {
        tools.run("sh", &["-c", script], Vec::new(), Stdio::null(), |_| ()).await
    }

    #[tokio::test]
    async fn with_landlock_a_tool_writes_only_into_its_directory() {
        let tools = Tools::new(Limits::default()).unwrap();
        let other = Scratch::new().unwrap();
        fs::set_permissions(other.root(), PermissionsExt::from_mode(0o777)).unwrap();

        let script = format!("echo >output; echo >{}", other.path("output").display());
        assert!(run_shell(&tools, &script).await.unwrap().check().is_err());
        assert!(tools.scratch.path("output").exists());
        assert!(!other.path("output").exists());
    }

    #[test]
    fn a_title_is_no_error() {
        let mut exit = Exit::default();
        exit.add_log_line("[info]     title : [error] No space left on device");
        exit.add_log_line("[h264 @ 0x1] [error] no frame");
        assert_eq!(exit.errors(), "no frame");
    }

    #[test]
    fn a_failure_quotes_its_cause() {
        let damage = "[h264 @ 0x1] [error] no frame!";
        let frame = "[Parsed_showinfo_1 @ 0x1] [info] n: 0 pts: 0 s:64x64 i:P";
        let refusal = "[graph 0 input from stream 0:0 @ 0x1] [error] Invalid color space";
        let header = "[mov,mp4,m4a @ 0x1] [error] moov atom not found";
        let consequence = "[fc#0 @ 0x1] [error] Terminating thread with return code -22";

        for (log, expected) in [
            (&[damage, refusal, frame, consequence][..], "Invalid color space"),
            (&[damage, frame, header, consequence], "moov atom not found"),
            (&[damage, consequence], "no frame!"),
            (&[damage, frame, consequence], "no frame!"),
        ] {
            let mut exit = Exit::default();
            for line in log {
                exit.add_log_line(line);
            }
            assert_eq!(exit.reason(), expected);
        }
    }

    #[tokio::test]
    async fn a_crash_or_a_kill_is_no_verdict_on_the_video() {
        for signal in [Signal::SIGSEGV, Signal::SIGKILL] {
            let tools = Tools::new(Limits::default()).unwrap();
            // The command line identifies the shell, because reading it needs no CAP_SYS_PTRACE.
            let script = format!("while :; do :; done # {}", tools.scratch.root().display());
            let find = async || processes::all().find(|pid| command_line(*pid).contains(&script));
            let kill = async {
                let pid = wait_until("the shell runs", Duration::from_secs(30), find).await;
                processes::signal(pid, signal);
            };

            let (result, ()) = tokio::join!(run_shell(&tools, &script), kill);
            match result.err().unwrap() {
                Failure::Crashed(_) => assert_eq!(signal, Signal::SIGSEGV),
                Failure::Exhausted(_) => assert_eq!(signal, Signal::SIGKILL),
                other => panic!("{other:?}"),
            }
        }
    }

    #[tokio::test]
    async fn a_lack_of_memory_a_request_to_stop_or_a_missing_binary_is_the_machines_fault() {
        let tools = Tools::new(Limits::default()).unwrap();
        // The sandbox allows no redirection, so the shell's own complaint carries the message.
        for script in ["cd '[error] Cannot allocate memory'", "exit 255"] {
            let result = run_shell(&tools, script).await;
            assert!(matches!(result, Err(Failure::Exhausted(_))), "{script}");
        }

        let result = tools.run("no-such-binary", &[], Vec::new(), Stdio::null(), |_| ()).await;
        assert!(matches!(result, Err(Failure::Exhausted(_))));
    }
}
