//! Follows alarms over time, and decides what a receiver must be told.
//!
//! ```text
//! a condition begins ── delay ──> `vpctl status` shows it
//!         └────────── grace time ──────────> firing ── absent for 30 s ──> resolved
//! ```

use std::collections::BTreeMap;

use crate::model::{Alarm, AlarmKey, AlarmKind, CLUSTER, NotifiedAlarm};

/// An alarm that returns within this time is still the same one, so a flapping service causes one
/// notification.
const QUIET_MS: u64 = 30_000;
/// An alarm that has ended is remembered for longer than any [`estimate_rediscovery_ms`].
const FORGET_AFTER_MS: u64 = 600_000;
/// The leader updates its tracker several times a second, so an older one is from an earlier term.
const STALE_AFTER_MS: u64 = 3000;
/// This bounds the replicated state, and keeps a message below SNS's limit of 256 KB.
const MAX_FIRING: usize = 30;

/// What one leader has seen. Times are on its monotonic clock, unless their name says otherwise.
#[derive(Clone, Debug, Default)]
pub struct AlarmTracker {
    episodes: BTreeMap<AlarmKey, Episode>,
    first_update_ms: Option<u64>,
    last_update_ms: u64,
}

#[derive(Clone, Debug)]
struct Episode {
    alarm: Alarm,
    since_ms: u64,
    since_unix_ms: u64,
    last_seen_ms: u64,
    is_over: bool,
}

impl Episode {
    fn has_lasted(&self, duration_ms: u64) -> bool {
        self.last_seen_ms.saturating_sub(self.since_ms) >= duration_ms
    }
}

/// One message to a receiver.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Notification {
    /// All alarms that last, including those that the receiver knows.
    pub firing: Vec<NotifiedAlarm>,
    pub resolved: Vec<NotifiedAlarm>,
    /// Whether an alarm has begun or ended since the receiver's last message.
    pub has_news: bool,
}

impl AlarmTracker {
    /// Takes the conditions that hold now, and returns those that have lasted for their delay.
    pub fn update(&mut self, conditions: Vec<Alarm>, now_ms: u64, unix_ms: u64) -> Vec<Alarm> {
        self.first_update_ms.get_or_insert(now_ms);
        self.last_update_ms = now_ms;

        let mut visible = Vec::new();
        for alarm in conditions {
            let earlier = self.episodes.get(&alarm.key()).filter(|episode| !episode.is_over);
            let episode = Episode {
                since_ms: earlier.map_or(now_ms, |earlier| earlier.since_ms),
                since_unix_ms: earlier.map_or(unix_ms, |earlier| earlier.since_unix_ms),
                last_seen_ms: now_ms,
                is_over: false,
                alarm,
            };
            if episode.has_lasted(episode.alarm.kind.delay_ms()) {
                visible.push(episode.alarm.clone());
            }
            self.episodes.insert(episode.alarm.key(), episode);
        }

        self.episodes.retain(|_, episode| {
            let absent_ms = now_ms.saturating_sub(episode.last_seen_ms);
            let was_visible = episode.has_lasted(episode.alarm.kind.delay_ms());
            episode.is_over = absent_ms > if was_visible { QUIET_MS } else { 0 };
            absent_ms < FORGET_AFTER_MS
        });
        visible
    }

    /// Compares the alarms with those that a receiver knows, possibly from an earlier leader.
    /// Returns `None` while this leader has no current view.
    pub fn plan_notification(&self, known: &[NotifiedAlarm], now_ms: u64) -> Option<Notification> {
        let watched_ms = self.last_update_ms.saturating_sub(self.first_update_ms?);
        if now_ms.saturating_sub(self.last_update_ms) > STALE_AFTER_MS {
            return None;
        }

        let mut firing = Vec::new();
        let mut resolved = Vec::new();
        for notified in known.iter().cloned() {
            let may_return = watched_ms < estimate_rediscovery_ms(&notified.alarm.kind);
            match self.episodes.get(&notified.alarm.key()) {
                Some(episode) if !episode.is_over => {
                    firing.push(NotifiedAlarm { alarm: episode.alarm.clone(), ..notified });
                }
                None if may_return => firing.push(notified),
                _ if self.has_pending_successor(&notified.alarm) => firing.push(notified),
                _ => resolved.push(notified),
            }
        }

        let mut has_news = !resolved.is_empty();
        for (key, episode) in &self.episodes {
            let is_due = !episode.is_over && episode.has_lasted(episode.alarm.kind.grace_ms());
            let is_known = known.iter().any(|notified| notified.alarm.key() == *key);
            if is_due && !is_known && firing.len() < MAX_FIRING {
                let alarm = episode.alarm.clone();
                firing.push(NotifiedAlarm { alarm, since_unix_ms: episode.since_unix_ms });
                has_news = true;
            }
        }
        Some(Notification { firing, resolved, has_news })
    }

    /// Whether the subject has another alarm that is still in its grace time. A failure that has
    /// only changed its kind must not seem resolved meanwhile.
    fn has_pending_successor(&self, alarm: &Alarm) -> bool {
        let is_successor = |episode: &Episode| {
            let is_pending = !episode.is_over && !episode.has_lasted(episode.alarm.kind.grace_ms());
            is_pending && episode.alarm.subject == alarm.subject
        };
        alarm.subject != CLUSTER && self.episodes.values().any(is_successor)
    }
}

/// Returns how long a new leader may need to see a condition, because its timers start at zero.
fn estimate_rediscovery_ms(kind: &AlarmKind) -> u64 {
    match kind {
        // A group's default `timeout_s` and a slot's time for its first start are 5 minutes.
        AlarmKind::GroupBlocked { .. } | AlarmKind::NotServing { .. } => 360_000,
        // Four attempts of a call to AWS can take 80 s.
        AlarmKind::SnapshotOld { .. } | AlarmKind::Ec2Unavailable { .. } => 120_000,
        _ => 45_000,
    }
}
