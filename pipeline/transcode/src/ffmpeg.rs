//! Runs ffmpeg, ffprobe and the recognizer in the sandbox, and tells a bad video from a failure of
//! the machine. A program is killed when its future is dropped.

use std::cell::Cell;
use std::collections::VecDeque;
use std::os::unix::process::ExitStatusExt;
use std::process::Stdio;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, setpriority_process};
use tokio::io::{AsyncBufReadExt, AsyncRead, BufReader};
use tokio::process::Command;
use vp_config::process::find_program;
use vp_media::encode::command;
use vp_media::model::source::Size;
use vp_media::plan::limits::Limits;
use vp_media::{BadVideo, in_words};

use crate::files::Scratch;
use crate::{Failure, bad};

/// Decoding one picture can take long, but not this long.
const STALLED: Duration = Duration::from_secs(300);
const CHECK_EVERY: Duration = Duration::from_secs(1);
const KEPT_ERRORS: usize = 20;
/// Far more than the words in an artifact of speech.
const MAX_LINES: usize = 10_000;
const CRASHES: [Signal; 5] = [Signal::SEGV, Signal::ABORT, Signal::BUS, Signal::FPE, Signal::ILL];
/// Exit codes of the dynamic linker, and of an ffmpeg that got SIGTERM or SIGINT.
const NOT_THE_VIDEO: [i32; 2] = [127, 255];
/// Messages about the machine. ffprobe also reports a truncated file as an I/O error.
const NO_MEMORY: &str = "Cannot allocate memory";
const NO_DISK: [&str; 2] = ["No space left on device", "Input/output error"];
/// The first is the message of ffmpeg 5, the others are those of ffmpeg 7.
const NOT_DECODED: [&str; 3] =
    ["Error while decoding stream", "Error submitting packet to decoder", "Decoding error"];

pub struct Tools<'a> {
    pub directory: &'a Scratch,
    pub limits: &'a Limits,
    pub nice: i32,
}

/// How far ffmpeg is.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Position {
    pub frames: u64,
    pub seconds: f64,
}

/// A program that has ended by its own decision.
#[derive(Default)]
pub struct Run {
    has_succeeded: bool,
    /// The last ones.
    errors: VecDeque<String>,
    exceeds_pixels: bool,
    /// ffmpeg skips a packet that it cannot decode, and still succeeds.
    pub has_skipped_packets: bool,
    pub largest_frame: Option<Size>,
}

impl Run {
    fn add_log_line(&mut self, line: &str) {
        let sizes = command::logged_size(line).into_iter().chain(self.largest_frame);
        self.largest_frame = sizes.max_by_key(|size| size.pixels());
        let error = line.split_once("[error] ").or(line.split_once("[fatal] "));
        // ffmpeg logs the titles of a file, and they can look like errors.
        if let Some((_, message)) = error.filter(|(before, _)| !before.contains("[info] ")) {
            self.exceeds_pixels |= message.contains("exceeds specified max pixel count");
            self.has_skipped_packets |= NOT_DECODED.iter().any(|words| message.contains(words));
            self.errors.push_back(message.chars().take(300).collect());
            self.errors.drain(..self.errors.len().saturating_sub(KEPT_ERRORS));
        }
    }

    pub fn errors(&self) -> String {
        Vec::from(self.errors.clone()).join("\n")
    }

    fn reason(&self) -> &str {
        self.errors.back().map_or("it gives no reason", String::as_str)
    }

    /// # Errors
    /// ffmpeg has given up.
    pub fn check(&self) -> Result<(), BadVideo> {
        let refusal = BadVideo(format!("ffmpeg cannot transcode this file: {}", self.reason()));
        if self.has_succeeded { Ok(()) } else { Err(refusal) }
    }
}

async fn read_lines(
    pipe: Option<impl AsyncRead + Unpin>,
    mut take: impl FnMut(&str),
) -> std::io::Result<()> {
    let Some(pipe) = pipe else { return Ok(()) };
    let mut lines = BufReader::with_capacity(1 << 16, pipe).split(b'\n');
    while let Some(line) = lines.next_segment().await? {
        take(&String::from_utf8_lossy(&line));
    }
    Ok(())
}

impl Tools<'_> {
    /// `take` gets each line that it prints.
    pub async fn ffprobe(
        &self,
        arguments: Vec<String>,
        take: impl FnMut(&str),
    ) -> Result<Run, Failure> {
        let run = self.run("ffprobe", &["-v", "level+error"], arguments, take);
        let limit = Duration::from_secs(self.limits.probe_s);
        tokio::time::timeout(limit, run).await.unwrap_or_else(|_| {
            let limit = in_words(limit.as_secs_f64());
            bad(format!(
                "The file cannot be probed within the limit of {limit}: \
                 it is damaged or too large."
            ))
        })
    }

    /// Keeps `position` up to date. The caller must also [`Run::check`] the result.
    pub async fn ffmpeg(
        &self,
        arguments: Vec<String>,
        position: &Cell<Position>,
    ) -> Result<Run, Failure> {
        let take =
            |line: &str| match line.split_once('=').map(|(name, value)| (name, value.parse())) {
                Some(("frame", Ok(frames))) => position.set(Position { frames, ..position.get() }),
                Some(("out_time_us", Ok(us))) => {
                    position.set(Position { seconds: us as f64 / 1e6, ..position.get() })
                }
                _ => {}
            };
        let options = [
            "-nostdin",
            "-hide_banner",
            "-nostats",
            "-v",
            "level+info",
            "-y",
            "-progress",
            "pipe:1",
        ];
        let input_bytes = self.directory.bytes()?;
        tokio::select! {
            run = self.run("ffmpeg", &options, arguments, take) => run,
            Err(failure) = self.watch("ffmpeg", input_bytes, position) => Err(failure),
        }
    }

    /// Runs a command of [`vp_sandbox`]. Returns the lines that it prints, without empty ones.
    pub async fn recognizer(
        &self,
        command: anyhow::Result<Command>,
    ) -> Result<Vec<String>, Failure> {
        let name = "The recognizer";
        let input_bytes = self.directory.bytes()?;
        let mut lines = Vec::new();
        let position = Cell::<Position>::default();
        let take = |line: &str| {
            position.update(|old| Position { frames: old.frames + 1, ..old });
            lines.extend((!line.is_empty() && lines.len() < MAX_LINES).then(|| line.to_owned()));
        };
        let run = tokio::select! {
            run = self.supervise(name, command, take) => run?,
            Err(failure) = self.watch(name, input_bytes, &position) => return Err(failure),
        };
        if !run.has_succeeded {
            return bad(format!("{name} has failed: {}.", run.reason()));
        }
        Ok(lines)
    }

    /// Returns when the program writes too much or makes no progress.
    async fn watch(
        &self,
        program: &str,
        input_bytes: u64,
        position: &Cell<Position>,
    ) -> Result<(), Failure> {
        let mut before = position.get();
        let mut changed = Instant::now();
        while changed.elapsed() < STALLED {
            tokio::time::sleep(CHECK_EVERY).await;
            self.limits.check_output(self.directory.bytes()?.saturating_sub(input_bytes))?;
            if position.get() != before {
                before = position.get();
                changed = Instant::now();
            }
        }
        bad(format!("{program} made no progress for {}.", in_words(STALLED.as_secs_f64())))
    }

    /// Lambda on AWS allows no sandbox. There the template sets `VP_SANDBOX=off`.
    fn command(&self, program: &str) -> anyhow::Result<Command> {
        let directory = self.directory.path("");
        if std::env::var_os("VP_SANDBOX").is_none_or(|value| value != "off") {
            return Ok(vp_sandbox::command(program, &directory)?.into());
        }
        let path = find_program(program).ok_or_else(|| anyhow::anyhow!("it is not installed"))?;
        let mut command = Command::new(path);
        command.current_dir(directory).env_clear();
        Ok(command)
    }

    async fn run(
        &self,
        program: &str,
        options: &[&str],
        arguments: Vec<String>,
        take: impl FnMut(&str),
    ) -> Result<Run, Failure> {
        let mut command = self.command(program);
        if let Ok(command) = &mut command {
            command.args(options).args(arguments);
        }
        let run = self.supervise(program, command, take).await?;

        // Decoders skip such frames, so the program may still succeed.
        if run.exceeds_pixels {
            return bad(format!(
                "The picture is too large: the limit is {} pixels. Choose a lower resolution.",
                self.limits.pixels
            ));
        }
        Ok(run)
    }

    async fn supervise(
        &self,
        program: &str,
        command: anyhow::Result<Command>,
        take: impl FnMut(&str),
    ) -> Result<Run, Failure> {
        let started = command.and_then(|mut command| {
            command.kill_on_drop(true).stdin(Stdio::null());
            Ok(command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?)
        });
        let mut child = started.map_err(|error| {
            Failure::Exhausted(format!("{program} cannot be started: {error:#}"))
        })?;
        if let Some(pid) = child.id().and_then(|pid| Pid::from_raw(pid.cast_signed())) {
            // It fails if the program has a lower priority already. Its later threads inherit it.
            let _ = setpriority_process(Some(pid), self.nice);
        }
        let mut run = Run::default();
        let logged = read_lines(child.stderr.take(), |line| run.add_log_line(line));
        let ((), (), status) =
            tokio::try_join!(read_lines(child.stdout.take(), take), logged, child.wait())?;
        if let Some(signal) =
            CRASHES.map(Signal::as_raw).into_iter().find(|one| status.signal() == Some(*one))
        {
            return Err(Failure::Crashed(format!(
                "{program} crashes on this file (signal {signal})."
            )));
        }
        let errors = run.errors();
        let lacks_resources = errors.contains(NO_MEMORY)
            || program == "ffmpeg" && NO_DISK.iter().any(|words| errors.contains(words));
        if status
            .code()
            .is_none_or(|code| NOT_THE_VIDEO.contains(&code) || code != 0 && lacks_resources)
        {
            let last = run.errors.back().map_or("", String::as_str);
            return Err(Failure::Exhausted(format!("{program} ended with {status}: {last}")));
        }
        Ok(Run { has_succeeded: status.success(), ..run })
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt;

    use vp_testkit::processes::{Signal, all, command_line, signal};

    use super::*;

    /// A shell in the place of ffmpeg.
    async fn shell(directory: &Scratch, script: &str) -> Result<Run, Failure> {
        let tools = Tools { directory, limits: &Limits::default(), nice: 0 };
        tools.run("sh", &["-c", script], Vec::new(), |_| ()).await
    }

    #[tokio::test]
    async fn a_tool_writes_only_into_its_directory() {
        let [own, other] = [(); 2].map(|()| Scratch::new().unwrap());
        fs::set_permissions(other.path(""), PermissionsExt::from_mode(0o777)).unwrap();
        let script = format!("echo >made; echo >{}", other.path("made").display());
        assert!(shell(&own, &script).await.unwrap().check().is_err());
        assert_eq!([own, other].map(|directory| directory.path("made").exists()), [true, false]);
    }

    #[test]
    fn a_title_is_no_error() {
        let mut run = Run::default();
        run.add_log_line("[info]     title : [error] No space left on device");
        run.add_log_line("[h264 @ 0x1] [error] no frame");
        assert_eq!(run.errors(), "no frame");
    }

    #[tokio::test]
    async fn a_crash_or_a_kill_is_no_verdict_on_the_video() {
        for end in [Signal::SIGSEGV, Signal::SIGKILL] {
            let directory = Scratch::new().unwrap();
            // The command line identifies it, because reading that needs no CAP_SYS_PTRACE.
            let script = format!("while :; do :; done # {}", directory.path("").display());
            let pid = async || all().find(|pid| command_line(*pid).contains(&script));
            let kill = async {
                signal(vp_testkit::wait_until("it runs", Duration::from_secs(30), pid).await, end);
            };
            let ended = tokio::join!(shell(&directory, &script), kill).0;
            match ended.err().unwrap() {
                Failure::Crashed(_) => assert_eq!(end, Signal::SIGSEGV),
                Failure::Exhausted(_) => assert_eq!(end, Signal::SIGKILL),
                other => panic!("{other:?}"),
            }
        }
    }

    #[tokio::test]
    async fn a_lack_of_memory_a_request_to_stop_or_a_missing_program_is_none_either() {
        let directory = Scratch::new().unwrap();
        // The sandbox allows no redirection, so the shell's own complaint carries the message.
        for script in ["cd '[error] Cannot allocate memory'", "exit 255"] {
            assert!(
                matches!(shell(&directory, script).await, Err(Failure::Exhausted(_))),
                "{script}"
            );
        }
        let tools = Tools { directory: &directory, limits: &Limits::default(), nice: 0 };
        let missing = tools.run("no-such-program", &[], Vec::new(), |_| ()).await;
        assert!(matches!(missing, Err(Failure::Exhausted(_))));
    }
}
