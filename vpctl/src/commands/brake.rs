//! `brake` shows or releases the brake, which stops replacing nodes if too many fall silent.

use vp_deploy::cluster::{Client, Cluster, new_request_id};
use vp_proto::status::BrakeStatus;
use vp_proto::v1::{ReleaseBrakeRequest, ShowBrakeRequest};

use super::mutations::{find_operator_name, print_accepted};
use crate::arguments::BrakeCommand;
use crate::failure::Exit;
use crate::terminal::{Screen, Style};
use crate::view;

/// Shows the brake, or releases it for the nodes that are silent now.
pub async fn run(cluster: &Cluster, screen: &Screen, command: BrakeCommand) -> Exit {
    match command {
        BrakeCommand::Show => {
            let brake =
                cluster.query("brake show", Client::show_brake, ShowBrakeRequest {}).await?;
            view::show(screen, &brake, &render(&brake, screen))
        }
        BrakeCommand::Release { by } => {
            let request =
                ReleaseBrakeRequest { by: find_operator_name(by)?, request_id: new_request_id() };
            let accepted =
                cluster.call_leader("brake release", Client::release_brake, request).await?;
            print_accepted(screen, "brake release", "brake", accepted)
        }
    }
}

fn render(brake: &BrakeStatus, screen: &Screen) -> String {
    let state = if brake.closed { "ON" } else { "OFF" };
    let reason = brake.reason.as_deref().unwrap_or("silent nodes are replaced");
    let mut text = format!("{}  {reason}\n", screen.paint(Style::Bold, state));
    if !brake.silent.is_empty() {
        text += &format!("silent now: {}\n", brake.silent.join(", "));
    }
    if let Some(by) = &brake.released_by {
        text += &format!("  released by {by} for {}\n", brake.released.join(", "));
    }
    for gate in &brake.gates {
        text +=
            &format!("  {}: {}, until {}\n", gate.subject, gate.blocked_by, gate.unblocked_when);
    }
    if brake.closed {
        text.push_str("`vpctl brake release` confirms that the silent instances are gone\n");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn brake(is_on: bool) -> BrakeStatus {
        let silent = if is_on { vec!["i-1".to_owned(), "i-2".to_owned()] } else { Vec::new() };
        let reason = is_on.then(|| "3 of 5 nodes of the cluster fell silent together".to_owned());
        BrakeStatus { closed: is_on, reason, silent, ..BrakeStatus::default() }
    }

    #[test]
    fn a_brake_that_is_off_is_one_line() {
        assert_eq!(render(&brake(false), &Screen::plain()), "OFF  silent nodes are replaced\n");
    }

    #[test]
    fn a_brake_that_is_on_lists_the_silent_instances_and_how_to_release_it() {
        let text = render(&brake(true), &Screen::plain());
        assert!(
            text.starts_with("ON  3 of 5 nodes of the cluster fell silent together\n"),
            "{text}"
        );
        assert!(
            text.contains("silent now: i-1, i-2") && text.contains("vpctl brake release"),
            "{text}"
        );
    }
}
