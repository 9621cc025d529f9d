//! `logs`: prints the log of a slot's process, from any node.

use std::time::Duration;

use vp_proto::v1::{LogPart, LogsRequest};

use super::explain::slot_ref;
use crate::cluster::{Api, Cluster};
use crate::failure::{Exit, Failure};
use crate::terminal::{Screen, until_ctrl_c};

/// Pause between two calls.
const PAUSE: Duration = Duration::from_millis(500);

/// Prints the last lines and, with `follow`, new ones until Ctrl-C.
pub async fn logs(
    cluster: &Cluster,
    screen: &Screen,
    slot: &str,
    follow: bool,
    lines: usize,
) -> Exit {
    let slot = slot_ref(slot)?;
    let read = async |after| {
        let request = LogsRequest { slot: Some(slot.clone()), after };
        cluster.at_leader("logs", Api::logs, request).await
    };
    let part = read(None).await?;
    screen.text(&last_lines(&String::from_utf8_lossy(&part.data), lines));
    if !follow {
        return Ok(0);
    }
    until_ctrl_c(new_lines(read, screen, part)).await.unwrap_or(Ok(0))
}

/// Prints new lines for ever, also after the slot has moved. `read` takes a cursor.
async fn new_lines(
    read: impl AsyncFn(Option<String>) -> Result<LogPart, Failure>,
    screen: &Screen,
    last: LogPart,
) -> Exit {
    let mut generation = last.generation;
    let mut cursor = last.cursor;
    loop {
        tokio::time::sleep(PAUSE).await;
        let part = match read(Some(cursor.clone())).await {
            Ok(part) => part,
            // The slot moves or starts.
            Err(Failure::Refused(_)) => continue,
            Err(failure) => return Err(failure),
        };
        if part.generation != generation {
            generation = part.generation;
            cursor = String::new();
            continue;
        }
        cursor = part.cursor;
        screen.text(&String::from_utf8_lossy(&part.data));
    }
}

/// The last lines of a text, each with a line feed.
fn last_lines(text: &str, lines: usize) -> String {
    let all: Vec<&str> = text.lines().collect();
    all[all.len().saturating_sub(lines)..].iter().map(|l| format!("{l}\n")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_lines_returns_at_most_the_given_number() {
        assert_eq!(last_lines("a\nb\nc\n", 2), "b\nc\n");
        assert_eq!(last_lines("a", 5), "a\n");
        assert_eq!(last_lines("", 5), "");
    }
}
