//! Renders a clap command as Markdown. Unlike `--help`, it lists the global options only once.
//! `dev/lint/interface/` reads the result, so it depends on this layout.

use clap::{Arg, Command};

/// The commands of `vpctl` that share a page with `vp-transcode`.
const VIDEO_COMMANDS: &[&str] =
    &["submit", "jobs", "batch", "recipes", "functions", "streams", "captions"];

/// Returns the sections for `vp-transcode`, and for the commands of `vpctl` that process videos.
pub fn render_video_commands() -> String {
    let transcode = vp_transcode::cli::command();
    let vpctl = vpctl::command();

    format!(
        "\n## vp-transcode\n{}{}\n## vpctl\n{}",
        render_help(&transcode),
        render_commands(transcode.get_subcommands(), "vp-transcode"),
        render_commands(vpctl.get_subcommands().filter(is_about_videos), "vpctl"),
    )
}

/// Returns the section for the global options of `vpctl`, and for all its other commands.
pub fn render_cluster_commands() -> String {
    let vpctl = vpctl::command();
    let commands = vpctl.get_subcommands().filter(|command| !is_about_videos(command));

    format!("\n## vpctl\n{}{}", render_help(&vpctl), render_commands(commands, "vpctl"))
}

fn is_about_videos(command: &&Command) -> bool {
    VIDEO_COMMANDS.contains(&command.get_name())
}

fn render_commands<'a>(commands: impl Iterator<Item = &'a Command>, parent_path: &str) -> String {
    let mut page = String::new();
    for command in commands.filter(|command| !command.is_hide_set()) {
        let path = format!("{parent_path} {}", command.get_name());
        let is_only_a_group = command.has_subcommands()
            && command.get_arguments().next().is_none()
            && command.get_after_help().is_none();
        if !is_only_a_group {
            page += &format!("\n### {path}\n{}", render_help(command));
        }
        page += &render_commands(command.get_subcommands(), &path);
    }
    page
}

fn render_help(command: &Command) -> String {
    let about = command.get_long_about().or(command.get_about());
    let about = about.map(ToString::to_string).unwrap_or_default();
    let paragraphs: Vec<&str> =
        about.split("\n\n").map(|text| text.trim_end_matches('.')).collect();
    let mut page = format!("\n{}.\n", paragraphs.join(". "));

    let arguments = command.get_arguments().filter(|argument| !argument.is_hide_set());
    let list: String = arguments.map(render_argument).collect();
    if !list.is_empty() {
        page += &format!("\n{list}");
    }
    // Notes that a subcommand repeats are shown only there.
    if let Some(notes) = command.get_after_help()
        && !command.get_subcommands().any(|child| child.get_after_help() == Some(notes))
    {
        page += &format!("\n```text\n{notes}\n```\n");
    }
    page
}

fn render_argument(argument: &Arg) -> String {
    let mut item = format!("- `{}`", format_syntax(argument));
    if let Some(help) = argument.get_long_help().or(argument.get_help()) {
        item += &format!(": {}", help.to_string().replace("\n\n", ". "));
    }

    let choices = argument.get_possible_values();
    if argument.get_action().takes_values() && !choices.is_empty() {
        let names: Vec<&str> = choices.iter().map(|choice| choice.get_name()).collect();
        item += &format!(" (`{}`)", names.join("`, `"));
    }
    if let Some(default) = argument.get_default_values().first() {
        item += &format!(" [default: {}]", default.display());
    }
    if let Some(variable) = argument.get_env() {
        item += &format!(" [env: {}]", variable.display());
    }
    // A positional argument shows this by its lack of brackets.
    if argument.is_required_set() && !argument.is_positional() {
        item += " [required]";
    }
    item + "\n"
}

/// Returns an argument as it is typed, such as `-r, --recipe NAME` or `[NODE]`.
fn format_syntax(argument: &Arg) -> String {
    let mut value = argument.get_value_names().unwrap_or_default().join(" ");
    if argument.is_positional() && matches!(argument.get_action(), clap::ArgAction::Append) {
        value += "...";
    }
    let Some(long) = argument.get_long() else {
        return if argument.is_required_set() { value } else { format!("[{value}]") };
    };

    let flags = match argument.get_short() {
        Some(short) => format!("-{short}, --{long}"),
        None => format!("--{long}"),
    };
    if argument.get_action().takes_values() { format!("{flags} {value}") } else { flags }
}
