//! Keeps each receiver up to date. What it has accepted is recorded in Raft afterwards, so a change
//! of the leader can repeat a message, but cannot lose one.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use tracing::{info, warn};
use vp_aws::topics::{HEARTBEAT_INTERVAL, Topics};
use vp_cluster::{CLUSTER, Command, EventKind, ExternalText, Receiver};

use super::{messages::Message, webhook::Webhook};
use crate::leader::Leader;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// This pause follows each attempt, so that the effects of one failure share a message.
const MESSAGE_INTERVAL: Duration = Duration::from_secs(10);
/// This is the default of Alertmanager's `repeat_interval`.
const REMINDER_INTERVAL: Duration = Duration::from_secs(4 * 3600);
/// Alertmanager resolves an alert that its client does not repeat.
const ALERTMANAGER_INTERVAL: Duration = Duration::from_secs(60);

pub enum Destination<'a> {
    Webhook(&'a Webhook),
    /// An SNS topic with its ARN.
    Topic(&'a Topics, &'a str),
}

impl Destination<'_> {
    fn receiver(&self) -> Receiver {
        match self {
            Self::Webhook(_) => Receiver::Webhook,
            Self::Topic(..) => Receiver::Sns,
        }
    }

    fn repeat_interval(&self) -> Duration {
        match self {
            Self::Webhook(webhook) if webhook.has_moved() => Duration::ZERO,
            Self::Webhook(webhook) if webhook.is_alertmanager() => ALERTMANAGER_INTERVAL,
            _ => REMINDER_INTERVAL,
        }
    }

    /// Returns false if the operator has not configured this destination.
    async fn send(&self, message: &Message<'_>) -> anyhow::Result<bool> {
        match self {
            Self::Webhook(webhook) => webhook.send(message).await,
            Self::Topic(topics, arn) => {
                topics.publish(arn, &message.to_subject(), &message.to_text()).await?;
                Ok(true)
            }
        }
    }
}

pub async fn deliver(leader: &Leader, destination: Destination<'_>) {
    let receiver = destination.receiver();
    let mut sent_at = Instant::now();
    let mut is_failing = false;
    loop {
        sleep(POLL_INTERVAL).await;
        if !leader.leads() {
            sent_at = Instant::now();
            continue;
        }

        let known = leader.state().notified.get(&receiver).cloned().unwrap_or_default();
        let now_ms = leader.sessions.now_ms();
        let planned = leader.external.lock().alarms.tracker.plan_notification(&known, now_ms);
        let is_reminder = !known.is_empty() && sent_at.elapsed() >= destination.repeat_interval();
        let Some(notification) = planned.filter(|planned| planned.has_news || is_reminder) else {
            is_failing = false;
            continue;
        };

        let cluster = &leader.settings.user_data.cluster;
        let message = Message { cluster, notification: &notification, unix_ms: (leader.unix_ms)() };
        let outcome = destination.send(&message).await;
        match &outcome {
            Ok(true) if notification.has_news => {
                info!(?receiver, subject = message.to_subject(), "alarms delivered");
                record(leader, Command::AlarmsNotified { receiver, firing: notification.firing })
                    .await;
            }
            // The webhook was removed, and the next one will know nothing.
            Ok(false) if !known.is_empty() => {
                record(leader, Command::AlarmsNotified { receiver, firing: Vec::new() }).await;
            }
            // Only the first failure is an event, because the others would displace the history.
            Err(error) if !is_failing => {
                let error = ExternalText::new(format!("{error:#}"));
                warn!(?receiver, %error, "alarms not delivered yet");
                leader.record_event(CLUSTER, EventKind::AlarmUndelivered { receiver, error }).await;
            }
            _ => {}
        }

        is_failing = outcome.is_err();
        if !is_failing {
            sent_at = Instant::now();
        }
        sleep(MESSAGE_INTERVAL).await;
    }
}

async fn record(leader: &Leader, command: Command) {
    if let Err(error) = leader.propose(command).await {
        info!(%error, "delivery not recorded, so it may be repeated");
    }
}

/// Shows CloudWatch that a coordinator leads, and that it could send an e-mail.
pub async fn send_heartbeats(leader: &Leader, topics: &Topics, arn: &str) {
    loop {
        sleep(HEARTBEAT_INTERVAL).await;
        if leader.current().await.is_ok()
            && let Err(error) = topics.publish(arn, "heartbeat", "A coordinator leads.").await
        {
            warn!(%error, "heartbeat not sent to SNS");
        }
    }
}
