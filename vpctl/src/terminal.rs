//! Output: with colours and progress bars on a terminal, otherwise as plain lines.

use std::io::{IsTerminal, Write};
use std::time::Duration;

use indicatif::{MultiProgress, ProgressBar, ProgressStyle};
use vp_config::with_causes;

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
    colour: bool,
    colour_err: bool,
    live: bool,
    redraws: bool,
    /// Answers go to standard error.
    is_aside: bool,
    /// The options that name the cluster, for suggested commands; empty if none was given.
    context: String,
}

impl Screen {
    /// Detects capabilities from the streams, `NO_COLOR` and `TERM`.
    pub fn detect(arguments: &Arguments) -> Self {
        let wanted = std::env::var_os("NO_COLOR").is_none_or(|v| v.is_empty())
            && std::env::var_os("TERM").is_none_or(|term| term != "dumb");
        let out = std::io::stdout().is_terminal();
        let err = std::io::stderr().is_terminal();
        Self {
            format: arguments.format,
            colour: wanted && out,
            colour_err: wanted && err,
            live: err,
            redraws: out,
            is_aside: false,
            context: arguments.context.words(),
        }
    }

    /// Neither colours nor bars, for tests.
    #[cfg(test)]
    pub fn plain() -> Self {
        Self {
            format: Format::Table,
            colour: false,
            colour_err: false,
            live: false,
            redraws: false,
            is_aside: false,
            context: String::new(),
        }
    }

    /// For a command that is a step of another: its answer is only progress.
    pub fn aside(&self) -> Self {
        Self { format: Format::Table, colour: self.colour_err, is_aside: true, ..self.clone() }
    }

    /// Whether progress bars can be drawn (standard error is a terminal).
    pub fn is_live(&self) -> bool {
        self.live
    }

    /// Colours a text for standard output.
    pub fn paint(&self, style: Style, text: &str) -> String {
        painted(self.colour, style, text)
    }

    /// An empty line, a title and `body`; nothing if `body` is empty.
    pub fn section(&self, title: &str, body: &str) -> String {
        if body.is_empty() {
            return String::new();
        }
        format!("\n{}\n{body}", self.paint(Style::Bold, title))
    }

    /// Replaces the last text on a terminal. Otherwise appends the text and an empty line.
    pub fn redraw(&self, text: &str) {
        let text = sanitize(text, self.colour);
        if !self.redraws {
            return Self::write(&format!("{text}\n"));
        }
        // Overwrites the old text instead of clearing the screen, which would flicker: cursor home,
        // clear the rest of each line, clear everything below.
        Self::write(&format!("\u{1b}[H{}\u{1b}[J", text.replace('\n', "\u{1b}[K\n")));
    }

    /// Adds this command's cluster flags to every suggested command (a `vpctl` in backquotes).
    pub fn with_context_flags(&self, text: &str) -> String {
        if self.context.is_empty() {
            text.to_owned()
        } else {
            text.replace("`vpctl ", &format!("`vpctl {} ", self.context))
        }
    }

    /// Writes a line of text to standard output.
    pub fn line(&self, text: &str) {
        self.text(&format!("{}\n", self.with_context_flags(text)));
    }

    /// Writes a line of data to standard output.
    pub fn data(&self, line: &str) {
        self.text(&format!("{line}\n"));
    }

    /// Writes text to standard output without control characters, because other users may have
    /// chosen names and messages in it.
    pub fn text(&self, text: &str) {
        if self.is_aside {
            return self.note(text.trim_end());
        }
        Self::write(&sanitize(text, self.colour));
    }

    /// A closed pipe (`vpctl events | head`) ends the program quietly; other write errors are
    /// failures.
    fn write(text: &str) {
        let mut out = std::io::stdout().lock();
        if let Err(error) = out.write_all(text.as_bytes()).and_then(|()| out.flush()) {
            if error.kind() == std::io::ErrorKind::BrokenPipe {
                std::process::exit(0);
            }
            // If standard error is closed too, nothing can be reported.
            let _ =
                writeln!(std::io::stderr().lock(), "vpctl: the answer cannot be written: {error}");
            std::process::exit(EXIT_FAILED.into());
        }
    }

    /// Writes a line about the progress to standard error, so that standard output contains only
    /// the answer.
    pub fn note(&self, text: &str) {
        // If standard error is closed, nothing can be reported.
        let _ = writeln!(
            std::io::stderr().lock(),
            "{}",
            sanitize(&self.with_context_flags(text), self.colour_err)
        );
    }

    /// Sets the message of a spinner. Without a terminal, prints a changed message after `prefix`.
    pub fn progress(&self, spinner: &ProgressBar, prefix: &str, message: &str) {
        if !self.live && spinner.message() != message {
            self.note(&format!("{prefix}{message}"));
        }
        spinner.set_message(message.to_owned());
    }

    /// Colours a text for standard error.
    pub fn toned(&self, style: Style, text: &str) -> String {
        painted(self.colour_err, style, text)
    }

    pub fn print_error(&self, failure: &Failure) {
        self.note(&format!("{} {}", self.toned(Style::Bad, "vpctl:"), with_causes(failure)));
        if let Some(next) = failure.next_step() {
            self.note(&format!("  {next}"));
        }
    }

    /// Runs `work`. Ctrl-C interrupts it and prints `left`: what remains, and how to continue.
    pub async fn interruptible(&self, work: impl Future<Output = Exit>, left: &str) -> Exit {
        until_ctrl_c(work).await.unwrap_or_else(|| {
            self.note(left);
            Ok(EXIT_INTERRUPTED)
        })
    }
}

/// The result of `work`, or `None` if Ctrl-C comes first.
pub async fn until_ctrl_c<T>(work: impl Future<Output = T>) -> Option<T> {
    tokio::select! {
        result = work => Some(result),
        _ = tokio::signal::ctrl_c() => None,
    }
}

/// The colour codes that [`painted`] uses.
const COLOURS: [&str; 6] = ["0", "32", "33", "31;1", "2", "1"];

/// Replaces control characters except line feeds and tabs. With `colours`, it keeps the codes of
/// [`painted`].
fn sanitize(text: &str, colours: bool) -> String {
    let mut out = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(at) = rest.find(|c: char| c.is_control() && !matches!(c, '\n' | '\t')) {
        let (before, found) = rest.split_at(at);
        out.push_str(before);
        let colour = found
            .strip_prefix("\u{1b}[")
            .and_then(|code| code.split_once('m'))
            .map(|(code, _)| code);
        if let Some(code) = colour.filter(|code| colours && COLOURS.contains(code)) {
            out.push_str(&found[..code.len() + 3]);
            rest = &found[code.len() + 3..];
        } else {
            out.push(char::REPLACEMENT_CHARACTER);
            rest = &found[found.chars().next().map_or(0, char::len_utf8)..];
        }
    }
    out + rest
}

fn painted(on: bool, style: Style, text: &str) -> String {
    let code = match style {
        Style::Plain => return text.to_owned(),
        Style::Good => "32",
        Style::Warn => "33",
        Style::Bad => "31;1",
        Style::Dim => "2",
        Style::Bold => "1",
    };
    if on && !text.is_empty() { format!("\u{1b}[{code}m{text}\u{1b}[0m") } else { text.to_owned() }
}

pub fn bytes_bar(bars: &MultiProgress, name: &str, total: u64) -> ProgressBar {
    let bar = bars.add(ProgressBar::new(total));
    styled(&bar, "{prefix:<28!} {msg:<11} {wide_bar} {bytes:>10}/{total_bytes:<10} {eta:>4}");
    bar.set_prefix(name.to_owned());
    bar
}

/// A progress bar for segments. It only shows activity until [`counts_segments`] sets their number.
pub fn segments_bar(bars: &MultiProgress, name: &str) -> ProgressBar {
    let bar = bars.add(ProgressBar::new_spinner());
    styled(&bar, "{prefix:<28!} {msg:<11} {spinner} {elapsed:>4}");
    bar.set_prefix(name.to_owned());
    bar.enable_steady_tick(Duration::from_millis(120));
    bar
}

/// Sets the number of segments: `done` of `total`.
pub fn counts_segments(bar: &ProgressBar, done: u64, total: u64) {
    if bar.length() != Some(total) {
        styled(bar, "{prefix:<28!} {msg:<11} {wide_bar} {pos:>5}/{len:<5} segments {elapsed:>4}");
        bar.set_length(total);
    }
    bar.set_position(done);
}

/// A line with a spinner for the current step. Like all bars, it is hidden without a terminal, and
/// disappears when it is dropped.
pub fn spinner(name: &str) -> ProgressBar {
    let bar = ProgressBar::new_spinner();
    styled(&bar, "{spinner} {prefix} {msg} {elapsed}");
    bar.set_prefix(name.to_owned());
    bar.enable_steady_tick(Duration::from_millis(120));
    bar
}

fn styled(bar: &ProgressBar, template: &str) {
    // The templates are constants. With an invalid one, the bar would have the default style.
    if let Ok(style) = ProgressStyle::with_template(template) {
        bar.set_style(style.progress_chars("━╸─"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::arguments::ContextArguments;

    #[test]
    fn untrusted_text_cannot_control_the_terminal() {
        let text = "\u{1b}[32mfilm\u{1b}[0m\u{1b}[2J\u{7}\r\tä\n\u{9b}H\u{1b}]0;x\u{7}";
        assert_eq!(
            sanitize(text, true),
            "\u{1b}[32mfilm\u{1b}[0m\u{fffd}[2J\u{fffd}\u{fffd}\tä\n\u{fffd}H\u{fffd}]0;x\u{fffd}"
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
            state: Some("/a b/it's".into()),
        };
        let screen = Screen { context: context.words(), ..Screen::plain() };
        let said = screen.with_context_flags("the job goes on: `vpctl jobs show 1`, vpctl: no");
        assert_eq!(
            said,
            "the job goes on: `vpctl --coordinators db1:7400 --certificate ada --region-name demo \
             --state '/a b/it'\\''s' jobs show 1`, vpctl: no"
        );
        assert_eq!(Screen::plain().with_context_flags("`vpctl plan`"), "`vpctl plan`");
    }
}
