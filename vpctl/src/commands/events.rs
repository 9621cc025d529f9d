//! `events`: prints past events and, with `--follow`, new ones, across changes of the leader.

use std::time::Duration;

use vp_config::clock::moment;

use crate::arguments::Format;
use crate::cluster::Cluster;
use crate::failure::{Exit, Failure};
use crate::terminal::{Screen, Style, until_ctrl_c};
use crate::view::json_line;
use crate::view::model::Event;

/// Delay before a broken stream is opened again.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Prints events after a revision. With `follow`, it continues with new ones until Ctrl-C.
pub async fn events(cluster: &Cluster, screen: &Screen, follow: bool, after: u64) -> Exit {
    let printed = async {
        let mut position = Position { revision: after, count_at_revision: 0 };
        let mut first = true;
        loop {
            match stream_once(cluster, screen, follow, &mut position).await {
                Ok(()) if !follow => return Ok(0),
                Err(failure) if !follow || first && position.revision == after => {
                    return Err(failure);
                }
                Ok(()) => {}
                Err(failure) => screen.print_error(&failure),
            }
            first = false;
            tokio::time::sleep(RETRY_DELAY).await;
        }
    };
    until_ctrl_c(printed).await.unwrap_or(Ok(0))
}

/// Where to continue after the stream broke. Several events may have the same revision. So the last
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
    let Position { revision: again, count_at_revision: mut skip } = *position;
    let after = if skip > 0 { again.saturating_sub(1) } else { again };
    let mut stream = cluster.events(after, follow).await?;
    let broke = |status: tonic::Status| {
        Failure::Refused(format!("the event stream broke: {}", status.message()))
    };
    while let Some(event) = stream.message().await.map_err(broke)?.map(Event::from) {
        if event.revision == again && skip > 0 {
            skip -= 1;
            continue;
        }
        position.count_at_revision =
            if event.revision == position.revision { position.count_at_revision + 1 } else { 1 };
        position.revision = event.revision;
        if screen.format == Format::Json {
            screen.data(&json_line(&event)?);
        } else {
            screen.line(&line(&event, screen));
        }
    }
    Ok(())
}

/// One event as text.
pub fn line(event: &Event, screen: &Screen) -> String {
    let Event { unix_ms, revision, kind, subject, detail, .. } = event;
    let time = screen.paint(Style::Dim, &format!("{} {revision:>6}", moment(*unix_ms)));
    let kind = screen.paint(style(kind), &format!("{kind:<20}"));
    format!("{time}  {kind} {subject:<20} {detail}").trim_end().to_owned()
}

fn style(kind: &str) -> Style {
    match kind {
        "node_lost" | "node_fenced" | "join_refused" | "volume_lost" | "volume_abandoned"
        | "alarm_raised" | "brake_on" | "slot_exited" | "slot_hung" => Style::Bad,
        "coordinator_fenced" | "coordinator_terminated" | "state_diverged" | "state_mismatch" => {
            Style::Bad
        }
        "join_failed" | "resize_halted" => Style::Bad,
        "node_joined" | "node_rejoined" | "node_recovered" | "slot_healthy" | "alarm_cleared"
        | "brake_off" | "resize_finished" => Style::Good,
        _ => Style::Plain,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn assigned(unix_ms: u64, node: &str) -> Event {
        let event = vp_proto::v1::Event {
            revision: 41,
            unix_ms,
            subject: "kafka-2".to_owned(),
            ..Default::default()
        };
        Event::from(
            event.with_json(json!({"kind": "slot_assigned", "node": node, "generation": 41})),
        )
    }

    #[test]
    fn an_event_is_one_line() {
        let golden = "2026-11-23 20:15:04.123     41  slot_assigned        kafka-2              \
                      to i-1, generation 41";
        assert_eq!(line(&assigned(1_795_464_904_123, "i-1"), &Screen::plain()), golden);
    }
}
