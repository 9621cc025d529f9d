//! Formats a notification as an e-mail, and as version 4 of Alertmanager's webhook
//! (<https://prometheus.io/docs/alerting/latest/configuration/#webhook_config>).

use serde_json::{Value, json};
use vp_cluster::{Alarm, NotifiedAlarm, alarms::Notification};
use vp_common::{clock::rfc3339, snapshot::sha256};

/// Alertmanager writes Go's zero time as the end of an alert that lasts.
const NO_END: &str = "0001-01-01T00:00:00Z";

pub struct Message<'a> {
    pub cluster: &'a str,
    pub notification: &'a Notification,
    pub unix_ms: u64,
}

impl Message<'_> {
    pub fn to_subject(&self) -> String {
        let Notification { firing, resolved, .. } = self.notification;
        let (status, alarms) = match firing.len() {
            0 => ("RESOLVED".to_owned(), resolved),
            count => (format!("FIRING:{count}"), firing),
        };
        let name = |alarm: &Alarm| format!("{} ({})", alarm.kind.code(), alarm.subject);
        let names: Vec<_> = alarms.iter().map(|notified| name(&notified.alarm)).collect();
        format!("[{status}] {}: {}", self.cluster, names.join(", "))
    }

    pub fn to_text(&self) -> String {
        let mut paragraphs = Vec::new();
        for NotifiedAlarm { alarm, since_unix_ms } in &self.notification.firing {
            let since = rfc3339(*since_unix_ms);
            paragraphs.push(format!("FIRING since {since}\n{}", describe(alarm)));
        }
        for NotifiedAlarm { alarm, .. } in &self.notification.resolved {
            paragraphs.push(format!("RESOLVED\n{alarm}"));
        }
        paragraphs.join("\n\n")
    }

    pub fn to_webhook(&self) -> Value {
        let Notification { firing, resolved, .. } = self.notification;
        let now = rfc3339(self.unix_ms);
        let mut alerts = Vec::new();
        alerts.extend(firing.iter().map(|alarm| self.format_alert(alarm, "firing", NO_END)));
        alerts.extend(resolved.iter().map(|alarm| self.format_alert(alarm, "resolved", &now)));

        json!({
            "version": "4",
            "receiver": "vp",
            "status": if firing.is_empty() { "resolved" } else { "firing" },
            "groupKey": format!("{{}}:{{cluster={:?}}}", self.cluster),
            "groupLabels": {"cluster": self.cluster},
            "commonLabels": find_common(&alerts, "labels"),
            "commonAnnotations": find_common(&alerts, "annotations"),
            "externalURL": "",
            "truncatedAlerts": 0,
            "alerts": alerts,
        })
    }

    fn format_alert(&self, notified: &NotifiedAlarm, status: &str, ends_at: &str) -> Value {
        let NotifiedAlarm { alarm, since_unix_ms } = notified;
        let code = alarm.kind.code();
        let labels = json!({"alertname": code, "cluster": self.cluster, "subject": alarm.subject});
        json!({
            "status": status,
            "fingerprint": sha256(labels.to_string().as_bytes())[..16],
            "labels": labels,
            "annotations": {
                "summary": alarm.to_string(),
                "description": describe(alarm),
            },
            "startsAt": rfc3339(*since_unix_ms),
            "endsAt": ends_at,
            "generatorURL": "",
        })
    }
}

/// Names a command in place of a `runbook_url`, because a cluster knows no address of the book.
fn describe(alarm: &Alarm) -> String {
    format!("{alarm}\nRunbook: run 'vpctl alarms runbook {}'", alarm.kind.code())
}

/// Returns the entries that all alerts have in the object `field`.
fn find_common(alerts: &[Value], field: &str) -> Value {
    let first = alerts.first().and_then(|alert| alert[field].as_object());
    let mut common = first.cloned().unwrap_or_default();
    common.retain(|name, value| alerts.iter().all(|alert| alert[field][name] == *value));
    common.into()
}

#[cfg(test)]
mod tests {
    use vp_cluster::AlarmKind;

    use super::*;

    fn low_volume(slot: &str, free_mib: u64) -> Vec<NotifiedAlarm> {
        let alarm = Alarm::new(slot, AlarmKind::LowVolume { free_mib });
        vec![NotifiedAlarm { alarm, since_unix_ms: 1000 }]
    }

    fn render(firing: Vec<NotifiedAlarm>, resolved: Vec<NotifiedAlarm>) -> (String, Value) {
        let notification = Notification { firing, resolved, has_news: true };
        let message = Message { cluster: "prod", notification: &notification, unix_ms: 9000 };
        (message.to_subject(), message.to_webhook())
    }

    #[test]
    fn an_alarm_keeps_its_fingerprint_and_the_group_fires_until_its_last_alarm_ends() {
        let (subject, first) = render(low_volume("kafka-1", 9), low_volume("kafka-2", 9));
        assert_eq!(subject, "[FIRING:1] prod: low_volume (kafka-1)");
        assert_eq!(first["status"], "firing");
        assert_eq!(first["commonLabels"], json!({"alertname": "low_volume", "cluster": "prod"}));
        assert_eq!(first["alerts"][0]["endsAt"], NO_END);
        let annotations = first["alerts"][0]["annotations"].to_string();
        assert!(annotations.contains("vpctl alarms runbook low_volume"), "{annotations}");
        assert!(!annotations.contains("docs/"), "a pager cannot follow a path: {annotations}");
        assert_ne!(first["alerts"][0]["fingerprint"], first["alerts"][1]["fingerprint"]);

        let (subject, last) = render(Vec::new(), low_volume("kafka-1", 5));
        assert_eq!(subject, "[RESOLVED] prod: low_volume (kafka-1)");
        assert_eq!(last["status"], "resolved");
        assert_eq!(last["alerts"][0]["endsAt"], "1970-01-01T00:00:09.000Z");
        assert_eq!(last["alerts"][0]["fingerprint"], first["alerts"][0]["fingerprint"]);
    }
}
