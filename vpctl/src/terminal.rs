//! Writes output with colours and progress bars to a terminal, and as plain lines elsewhere.

use std::io::{IsTerminal, Write};
use std::time::Duration;

use indicatif::{MultiProgress, ProgressBar, ProgressStyle};
use vp_common::with_causes;

use crate::arguments::{Arguments, Format};
use crate::failure::{EXIT_FAILED, EXIT_INTERRUPTED, Exit, Failure};

/// The meaning of a text, which determines its colour.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Style {
    Plain,
    Good,
    Warn,
    Bad,
    Dim,
    Bold,
}

/// The output streams of this process and their capabilities.
#[derive(Debug, Clone)]
pub struct Screen {
    pub format: Format,
    colours_stdout: bool,
    colours_stderr: bool,
    stderr_is_terminal: bool,
    stdout_is_terminal: bool,
    /// Whether the command is a step of another, so that its output goes to standard error.
    is_nested: bool,
    /// The options that name the cluster, which suggested commands must repeat.
    context_flags: String,
}

impl Screen {
    /// Detects capabilities from the streams, `NO_COLOR` and `TERM`.
    pub fn detect(arguments: &Arguments) -> Self {
        let allows_colour = std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty())
            && std::env::var_os("TERM").is_none_or(|term| term != "dumb");
        let stdout_is_terminal = std::io::stdout().is_terminal();
        let stderr_is_terminal = std::io::stderr().is_terminal();
        Self {
            format: arguments.format,
            colours_stdout: allows_colour && stdout_is_terminal,
            colours_stderr: allows_colour && stderr_is_terminal,
            stderr_is_terminal,
            stdout_is_terminal,
            is_nested: false,
            context_flags: arguments.context.format_flags(),
        }
    }

    /// Creates a screen without colours or bars.
    #[cfg(test)]
    pub fn plain() -> Self {
        Self {
            format: Format::Table,
            colours_stdout: false,
            colours_stderr: false,
            stderr_is_terminal: false,
            stdout_is_terminal: false,
            is_nested: false,
            context_flags: String::new(),
        }
    }

    /// Returns the screen for a command that runs as a step of another. Its output counts as
    /// progress, so it goes to standard error.
    pub fn for_step(&self) -> Self {
        Self {
            format: Format::Table,
            colours_stdout: self.colours_stderr,
            is_nested: true,
            ..self.clone()
        }
    }

    /// Whether progress bars can be drawn (standard error is a terminal).
    pub fn can_draw_bars(&self) -> bool {
        self.stderr_is_terminal
    }

    /// Colours a text for standard output.
    pub fn paint(&self, style: Style, text: &str) -> String {
        colourize(self.colours_stdout, style, text)
    }

    /// Renders an empty line, a title and `body`, or nothing if `body` is empty.
    pub fn render_section(&self, title: &str, body: &str) -> String {
        if body.is_empty() {
            return String::new();
        }
        format!("\n{}\n{body}", self.paint(Style::Bold, title))
    }

    /// Replaces the last text on a terminal. Otherwise appends the text and an empty line.
    pub fn redraw(&self, text: &str) {
        let text = sanitize(text, self.colours_stdout);
        if !self.stdout_is_terminal {
            return Self::write(&format!("{text}\n"));
        }
        // Overwrites the old text instead of clearing the screen, which would flicker: cursor home,
        // clear the rest of each line, clear everything below.
        Self::write(&format!("\u{1b}[H{}\u{1b}[J", text.replace('\n', "\u{1b}[K\n")));
    }

    /// Adds this command's cluster flags to every suggested command (a `vpctl` in backquotes).
    pub fn add_context_flags(&self, text: &str) -> String {
        if self.context_flags.is_empty() {
            text.to_owned()
        } else {
            text.replace("`vpctl ", &format!("`vpctl {} ", self.context_flags))
        }
    }

    /// Writes a line of text to standard output.
    pub fn print_line(&self, text: &str) {
        self.print_text(&format!("{}\n", self.add_context_flags(text)));
    }

    /// Writes a line of data to standard output.
    pub fn print_data(&self, line: &str) {
        self.print_text(&format!("{line}\n"));
    }

    /// Writes text to standard output without control characters, because other users may have
    /// chosen names and messages in it.
    pub fn print_text(&self, text: &str) {
        if self.is_nested {
            return self.note(text.trim_end());
        }
        Self::write(&sanitize(text, self.colours_stdout));
    }

    /// A closed pipe (`vpctl events | head`) ends the process quietly; other write errors are
    /// failures.
    fn write(text: &str) {
        let mut stdout = std::io::stdout().lock();
        if let Err(error) = stdout.write_all(text.as_bytes()).and_then(|()| stdout.flush()) {
            if error.kind() == std::io::ErrorKind::BrokenPipe {
                std::process::exit(0);
            }
            // If standard error is closed too, nothing can be reported.
            let _ =
                writeln!(std::io::stderr().lock(), "vpctl: the output cannot be written: {error}");
            std::process::exit(EXIT_FAILED.into());
        }
    }

    /// Writes a line about the progress to standard error, so that standard output contains only
    /// the output.
    pub fn note(&self, text: &str) {
        // If standard error is closed, nothing can be reported.
        let _ = writeln!(
            std::io::stderr().lock(),
            "{}",
            sanitize(&self.add_context_flags(text), self.colours_stderr)
        );
    }

    /// Writes a line to standard output, or to standard error if the output must be pure JSON.
    pub fn report(&self, text: &str) {
        if self.format == Format::Json { self.note(text) } else { self.print_line(text) }
    }

    /// Sets the message of a spinner. Without a terminal, prints a changed message after `prefix`.
    pub fn show_progress(&self, spinner: &ProgressBar, prefix: &str, message: &str) {
        if !self.stderr_is_terminal && spinner.message() != message {
            self.note(&format!("{prefix}{message}"));
        }
        spinner.set_message(message.to_owned());
    }

    /// Colours a text for standard error.
    pub fn paint_stderr(&self, style: Style, text: &str) -> String {
        colourize(self.colours_stderr, style, text)
    }

    /// Names the records that a command has left out.
    pub fn report_damaged(&self, damaged: &[vp_store::Damaged]) {
        for record in damaged {
            self.note(&format!("warning: {record}"));
        }
    }

    pub fn print_error(&self, failure: &Failure) {
        self.note(&format!("{} {}", self.paint_stderr(Style::Bad, "vpctl:"), with_causes(failure)));
        if let Some(advice) = failure.next_step() {
            self.note(&format!("  {advice}"));
        }
    }

    /// Runs `work`. Ctrl-C interrupts it and prints `advice` on what remains and how to continue.
    pub async fn run_interruptibly(&self, work: impl Future<Output = Exit>, advice: &str) -> Exit {
        until_ctrl_c(work).await.unwrap_or_else(|| {
            self.note(advice);
            Ok(EXIT_INTERRUPTED)
        })
    }
}

/// Returns the result of `work`, or `None` if Ctrl-C comes first.
pub async fn until_ctrl_c<T>(work: impl Future<Output = T>) -> Option<T> {
    tokio::select! {
        result = work => Some(result),
        _ = tokio::signal::ctrl_c() => None,
    }
}

/// The colour codes that [`colourize`] uses.
const COLOUR_CODES: [&str; 6] = ["0", "32", "33", "31;1", "2", "1"];

/// Replaces control characters except line feeds and tabs. With `keep_colours`, it keeps the codes
/// of [`colourize`].
fn sanitize(text: &str, keep_colours: bool) -> String {
    let mut clean = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(position) = rest.find(|c: char| c.is_control() && !matches!(c, '\n' | '\t')) {
        let (before, control) = rest.split_at(position);
        clean.push_str(before);

        let sgr_code = control
            .strip_prefix("\u{1b}[")
            .and_then(|code| code.split_once('m'))
            .map(|(code, _)| code);
        if let Some(code) = sgr_code.filter(|code| keep_colours && COLOUR_CODES.contains(code)) {
            let (sequence, after) = control.split_at("\u{1b}[m".len() + code.len());
            clean.push_str(sequence);
            rest = after;
        } else {
            clean.push(char::REPLACEMENT_CHARACTER);
            rest = &control[control.chars().next().map_or(0, char::len_utf8)..];
        }
    }
    clean + rest
}

fn colourize(is_enabled: bool, style: Style, text: &str) -> String {
    let code = match style {
        Style::Plain => return text.to_owned(),
        Style::Good => "32",
        Style::Warn => "33",
        Style::Bad => "31;1",
        Style::Dim => "2",
        Style::Bold => "1",
    };
    if is_enabled && !text.is_empty() {
        format!("\u{1b}[{code}m{text}\u{1b}[0m")
    } else {
        text.to_owned()
    }
}

/// Adds a progress bar for a transfer of `total` bytes.
pub fn add_bytes_bar(bars: &MultiProgress, name: &str, total: u64) -> ProgressBar {
    let bar = bars.add(ProgressBar::new(total));
    let amounts = "{decimal_bytes:>10}/{decimal_total_bytes:<10}";
    set_template(&bar, &["{prefix:<28!} {msg:<11} {wide_bar}", amounts, "{eta:>4}"].join(" "));
    bar.set_prefix(name.to_owned());
    bar
}

/// Adds a progress bar for chunks. It only spins until [`set_chunk_progress`] tells their number.
pub fn add_chunks_bar(bars: &MultiProgress, name: &str) -> ProgressBar {
    let bar = bars.add(ProgressBar::new_spinner());
    set_template(&bar, "{prefix:<28!} {msg:<11} {spinner} {elapsed:>4}");
    bar.set_prefix(name.to_owned());
    bar.enable_steady_tick(Duration::from_millis(120));
    bar
}

/// Shows that `done` of `total` chunks are finished.
pub fn set_chunk_progress(bar: &ProgressBar, done: u64, total: u64) {
    if bar.length() != Some(total) {
        set_template(
            bar,
            "{prefix:<28!} {msg:<11} {wide_bar} {pos:>5}/{len:<5} chunks {elapsed:>4}",
        );
        bar.set_length(total);
    }
    bar.set_position(done);
}

/// Starts a spinner for the current step. Like all bars, it is hidden without a terminal, and
/// disappears when it is dropped.
pub fn start_spinner(name: &str) -> ProgressBar {
    let bar = ProgressBar::new_spinner();
    set_template(&bar, "{spinner} {prefix} {msg} {elapsed}");
    bar.set_prefix(name.to_owned());
    bar.enable_steady_tick(Duration::from_millis(120));
    bar
}

fn set_template(bar: &ProgressBar, template: &str) {
    // The templates are constants. With an invalid one, the bar would have the default style.
    if let Ok(style) = ProgressStyle::with_template(template) {
        bar.set_style(style.progress_chars("━╸─"));
    }
}

/// Fails unless the user types `word`.
pub async fn confirm(screen: &Screen, question: &str, word: &str) -> Result<(), Failure> {
    screen.note(&format!("{question} Type {word} to continue."));
    // Unlike a blocking task of Tokio, a plain thread does not keep the process alive after Ctrl-C.
    let (sender, reply) = tokio::sync::oneshot::channel();
    std::thread::spawn(move || sender.send(std::io::stdin().lines().next().and_then(Result::ok)));
    match reply.await.ok().flatten() {
        Some(reply) if reply.trim() == word => Ok(()),
        _ => Err(Failure::Refused(format!("the answer was not {word}; nothing has changed"))),
    }
}

/// Asks only in a terminal, so that a script needs no `--yes`.
pub async fn confirm_deletion(screen: &Screen, question: &str, yes: bool) -> Result<(), Failure> {
    if yes || !std::io::stdin().is_terminal() {
        return Ok(());
    }
    confirm(screen, question, "yes").await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::arguments::ContextArguments;

    #[test]
    fn untrusted_text_cannot_control_the_terminal() {
        let text = "\u{1b}[32mclip\u{1b}[0m\u{1b}[2J\u{7}\r\tä\n\u{9b}H\u{1b}]0;x\u{7}";
        assert_eq!(
            sanitize(text, true),
            "\u{1b}[32mclip\u{1b}[0m\u{fffd}[2J\u{fffd}\u{fffd}\tä\n\u{fffd}H\u{fffd}]0;x\u{fffd}"
        );
        assert_eq!(sanitize(text, false).matches('\u{1b}').count(), 0);
        assert_eq!(sanitize("\u{1b}[8mhidden", true), "\u{fffd}[8mhidden");
        assert_eq!(sanitize("\u{1b}", true), "\u{fffd}");
        assert_eq!(sanitize("\u{1b}[", true), "\u{fffd}[");
    }

    #[test]
    fn a_suggested_command_names_the_same_cluster() {
        let context = ContextArguments {
            stale: false,
            certificate: Some("ada".into()),
            coordinators: vec!["db1:7400".to_owned()],
            region_name: Some("demo".to_owned()),
            state_dir: Some("/a b/it's".into()),
        };
        let screen = Screen { context_flags: context.format_flags(), ..Screen::plain() };
        let text = screen.add_context_flags("the job goes on: `vpctl jobs show 1`, vpctl: no");
        assert_eq!(
            text,
            "the job goes on: `vpctl --coordinators db1:7400 --certificate ada --region-name demo \
             --state-dir '/a b/it'\\''s' jobs show 1`, vpctl: no"
        );
        assert_eq!(Screen::plain().add_context_flags("`vpctl plan`"), "`vpctl plan`");
    }
}
