//! Groups the commands in `vpctl --help` by purpose, because clap can only make one list of them.

use clap::Command;

#[rustfmt::skip]
const GROUPS: &[(&str, &[&str])] = &[
    ("Set up", &["dev", "cloud", "kubeconfig", "completion"]),
    ("Process videos", &["submit", "jobs", "batch", "recipes", "functions", "streams", "captions"]),
    ("Manage the web app", &["user", "web-settings"]),
    ("Observe the cluster", &[
        "status", "nodes", "roles", "events", "plan", "explain", "logs", "audit", "alarms",
        "usage", "bundle",
    ]),
    ("Change the cluster", &[
        "scale", "resize", "apply", "drain", "cordon", "move", "coordinators", "volumes",
    ]),
    ("Recover from failures", &["repair", "drill", "backup", "snapshot", "brake", "gone", "reset"]),
];

/// Replaces the list of commands in the help of `root` with one list for each group.
pub fn group_commands(root: Command) -> Command {
    let header = root.get_styles().get_header();
    let literal = root.get_styles().get_literal();
    let width = root.get_subcommands().map(|command| command.get_name().len()).max().unwrap_or(0);

    let mut template = "{about}\n\n{usage-heading} {usage}\n".to_owned();
    for (title, names) in GROUPS {
        template += &format!("\n{header}{title}:{header:#}\n");
        for command in names.iter().filter_map(|name| root.find_subcommand(name)) {
            let name = command.get_name();
            let about = command.get_about().unwrap_or_default();
            template += &format!("  {literal}{name:width$}{literal:#}  {about}\n");
        }
    }
    template += &format!("\n{header}Global options:{header:#}\n{{options}}{{after-help}}");
    root.help_template(template)
}
