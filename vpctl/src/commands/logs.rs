//! `logs` prints the log of a slot's process, from any node.

use std::time::Duration;

use vp_deploy::cluster::{Client, Cluster};
use vp_proto::v1::{LogPart, LogsRequest, SlotRef};

use super::explain::parse_slot;
use crate::failure::{Exit, Failure};
use crate::terminal::{Screen, until_ctrl_c};
use crate::view;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Prints the last lines and, with `follow`, new ones until Ctrl-C.
pub async fn run(
    cluster: &Cluster,
    screen: &Screen,
    name: &str,
    follow: bool,
    lines: usize,
) -> Exit {
    let slot = find_slot(cluster, name).await?;
    let read = async |after| {
        let request = LogsRequest { slot: Some(slot.clone()), after };
        cluster.call_leader("logs", Client::logs, request).await.map_err(Failure::from)
    };

    let part = read(None).await?;
    screen.print_text(&take_last_lines(&String::from_utf8_lossy(&part.data), lines));
    if !follow {
        return Ok(0);
    }
    until_ctrl_c(follow_log(read, screen, part)).await.unwrap_or(Ok(0))
}

/// A role stands for its slot, if it has only one.
async fn find_slot(cluster: &Cluster, name: &str) -> Result<SlotRef, Failure> {
    let not_a_slot = match parse_slot(name) {
        Ok(slot) => return Ok(slot),
        Err(failure) => failure,
    };

    let slots = cluster.status().await?.slots.into_iter().filter(|slot| slot.role == name);
    let names: Vec<_> = slots.map(|slot| slot.slot).collect();
    match names.as_slice() {
        [] => Err(not_a_slot),
        [only] => parse_slot(only),
        _ => Err(Failure::Usage(format!("choose a slot of {name}: {}", names.join(", ")))),
    }
}

/// Points to the archive, which knows more names and needs neither a leader nor the slot's node.
pub fn suggest_archive(screen: &Screen, name: &str) {
    screen.note(&format!("no current log; `vpctl logs {name} --since 1h` searches the archive"));
}

/// Prints new lines for ever, also after the slot has moved. `read` takes a cursor.
async fn follow_log(
    read: impl AsyncFn(Option<String>) -> Result<LogPart, Failure>,
    screen: &Screen,
    last: LogPart,
) -> Exit {
    let mut generation = last.generation;
    let mut cursor = last.cursor;
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let part = match read(Some(cursor.clone())).await {
            Ok(part) => part,
            // The leader refuses while the slot is moving or starting.
            Err(Failure::Refused(_)) => continue,
            Err(failure) => return Err(failure),
        };

        // A new generation has a new log, which is read from its beginning.
        if part.generation != generation {
            generation = part.generation;
            cursor = String::new();
            continue;
        }
        cursor = part.cursor;
        screen.print_text(&String::from_utf8_lossy(&part.data));
    }
}

fn take_last_lines(text: &str, count: usize) -> String {
    let surplus = text.lines().count().saturating_sub(count);
    view::render_lines("", text.lines().skip(surplus))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_lines_returns_at_most_the_given_number() {
        assert_eq!(take_last_lines("a\nb\nc\n", 2), "b\nc\n");
        assert_eq!(take_last_lines("a", 5), "a\n");
        assert_eq!(take_last_lines("", 5), "");
    }
}
