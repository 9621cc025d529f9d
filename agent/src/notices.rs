//! Reads from the metadata service whether the instance will end. The heartbeat reports it, and the
//! leader lets the node leave.

use std::thread::sleep;
use std::time::Duration;

use serde::Deserialize;
use vp_common::imds::{self, ImdsError};
use vp_common::with_causes;
use vp_proto::v1::Notice;

use crate::shared::Shared;

/// A spot interruption is announced only two minutes ahead.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

const LIFECYCLE: &str = "/latest/meta-data/autoscaling/target-lifecycle-state";
const SPOT: &str = "/latest/meta-data/spot/instance-action";
const MAINTENANCE: &str = "/latest/meta-data/events/maintenance/scheduled";
const REBALANCE: &str = "/latest/meta-data/events/recommendations/rebalance";

/// Blocks for ever. While the service does not answer, the last notice stays.
pub fn run(endpoint: &str, shared: &Shared) {
    let client = imds::Client::new(endpoint);
    loop {
        match client.token().and_then(|token| find_most_urgent(|path| client.find(&token, path))) {
            Ok(notice) => {
                if shared.notice.send_replace(notice) != notice {
                    tracing::info!(?notice, "the instance's notice changed");
                    shared.reported.notify_one();
                }
            }
            Err(error) => tracing::debug!(error = with_causes(&error), "notices not read"),
        }
        sleep(POLL_INTERVAL);
    }
}

fn find_most_urgent(
    find: impl Fn(&'static str) -> Result<Option<String>, ImdsError>,
) -> Result<Notice, ImdsError> {
    Ok(if find(LIFECYCLE)?.is_some_and(|state| state.trim() == "Terminated") {
        Notice::Terminating
    } else if find(SPOT)?.is_some() {
        Notice::Spot
    } else if find(MAINTENANCE)?.is_some_and(|events| has_active_event(&events)) {
        Notice::Maintenance
    } else if find(REBALANCE)?.is_some() {
        Notice::Rebalance
    } else {
        Notice::Unspecified
    })
}

/// The list exists also if it is empty, and may have completed and cancelled events.
fn has_active_event(events: &str) -> bool {
    #[derive(Deserialize)]
    struct Event {
        #[serde(rename = "State")]
        state: String,
    }
    let events: Vec<Event> = serde_json::from_str(events).unwrap_or_default();
    events.iter().any(|event| event.state == "active")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn notice(served: &[(&str, &str)]) -> Notice {
        let find =
            |path| served.iter().find(|entry| entry.0 == path).map(|entry| entry.1.to_owned());
        find_most_urgent(|path| Ok(find(path))).unwrap()
    }

    #[test]
    fn the_most_urgent_notice_is_reported() {
        let served = [
            (REBALANCE, r#"{"noticeTime": "2026-10-27T08:22:00Z"}"#),
            (MAINTENANCE, r#"[{"Code": "system-reboot", "State": "active"}]"#),
            (SPOT, r#"{"action": "terminate", "time": "2026-10-27T08:24:00Z"}"#),
            (LIFECYCLE, "Terminated"),
        ];
        let expected = [Notice::Rebalance, Notice::Maintenance, Notice::Spot, Notice::Terminating];
        assert_eq!([1, 2, 3, 4].map(|count| notice(&served[..count])), expected);
    }

    #[test]
    fn an_instance_in_service_without_an_active_event_has_no_notice() {
        for events in ["[]", r#"[{"Code": "system-reboot", "State": "canceled"}]"#] {
            let served = [(LIFECYCLE, "InService"), (MAINTENANCE, events)];
            assert_eq!(notice(&served), Notice::Unspecified);
        }
    }
}
