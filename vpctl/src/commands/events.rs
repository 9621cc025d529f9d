//! `events` prints past events and, with `--follow`, new ones, across changes of the leader.

use std::time::Duration;

use vp_common::clock::moment;
use vp_deploy::cluster::Cluster;
use vp_proto::status::Event;

use crate::arguments::Format;
use crate::failure::{Exit, Failure};
use crate::terminal::{Screen, Style, until_ctrl_c};
use crate::view::to_json_line;

/// The delay before a broken stream is opened again.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Prints events after a revision. With `follow`, it continues with new ones until Ctrl-C.
pub async fn run(cluster: &Cluster, screen: &Screen, follow: bool, after: u64) -> Exit {
    until_ctrl_c(print_events(cluster, screen, follow, after)).await.unwrap_or(Ok(0))
}

async fn print_events(cluster: &Cluster, screen: &Screen, follow: bool, after: u64) -> Exit {
    let mut position = Position { revision: after, count_at_revision: 0 };
    let mut result = stream_once(cluster, screen, follow, &mut position).await;
    let has_never_worked = result.is_err() && position.revision == after;
    if !follow || has_never_worked {
        return result.map(|()| 0);
    }

    loop {
        if let Err(failure) = result {
            screen.print_error(&failure);
        }
        tokio::time::sleep(RETRY_DELAY).await;
        result = stream_once(cluster, screen, follow, &mut position).await;
    }
}

/// Where to continue after the stream broke. Several events may have the same revision, so the last
/// revision is requested again, and its events that were already printed are skipped.
struct Position {
    revision: u64,
    count_at_revision: usize,
}

async fn stream_once(
    cluster: &Cluster,
    screen: &Screen,
    follow: bool,
    position: &mut Position,
) -> Result<(), Failure> {
    let last_revision = position.revision;
    let mut already_printed = position.count_at_revision;
    let after = if already_printed > 0 { last_revision.saturating_sub(1) } else { last_revision };
    let mut stream = cluster.events(after, follow).await?;
    let to_failure = |status: tonic::Status| {
        Failure::Refused(format!("the event stream broke: {}", status.message()))
    };

    while let Some(event) = stream.message().await.map_err(to_failure)? {
        if event.revision == last_revision && already_printed > 0 {
            already_printed -= 1;
            continue;
        }
        position.count_at_revision =
            if event.revision == position.revision { position.count_at_revision + 1 } else { 1 };
        position.revision = event.revision;

        if screen.format == Format::Json {
            screen.print_data(&to_json_line(&event)?);
        } else {
            screen.print_line(&render(&event, screen));
        }
    }
    Ok(())
}

/// Renders an event as one line.
pub fn render(event: &Event, screen: &Screen) -> String {
    let Event { unix_ms, revision, kind, subject, detail, .. } = event;
    let time = screen.paint(Style::Dim, &format!("{} {revision:>6}", moment(*unix_ms)));
    let kind = screen.paint(choose_style(kind), &format!("{kind:<20}"));
    format!("{time}  {kind} {subject:<20} {detail}").trim_end().to_owned()
}

fn choose_style(kind: &str) -> Style {
    match kind {
        "node_lost" | "node_fenced" | "join_refused" | "volume_lost" | "volume_abandoned"
        | "alarm_raised" | "brake_on" | "slot_exited" | "slot_failed" => Style::Bad,
        "coordinator_fenced" | "coordinator_terminated" | "state_diverged" | "state_mismatch" => {
            Style::Bad
        }
        "join_failed" | "resize_halted" | "node_faulty" | "replacement_timed_out" => Style::Bad,
        "node_joined" | "node_rejoined" | "node_recovered" | "slot_healthy" | "alarm_cleared"
        | "brake_off" | "node_sound" | "resize_finished" => Style::Good,
        _ => Style::Plain,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_event_is_one_line() {
        let event = Event {
            revision: 41,
            unix_ms: 1_795_464_904_123,
            kind: "slot_assigned".to_owned(),
            subject: "kafka-2".to_owned(),
            detail: "to i-1, generation 41".to_owned(),
            ..Event::default()
        };
        let expected = "2026-11-23 20:15:04.123     41  slot_assigned        kafka-2              \
                      to i-1, generation 41";
        assert_eq!(render(&event, &Screen::plain()), expected);
    }
}
