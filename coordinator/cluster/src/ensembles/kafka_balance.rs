//! Spreads Kafka's replicas and preferred leaders evenly over the brokers.
//!
//! Each change must have a positive [`Gain`]. A positive gain lowers a sum of squared counts and
//! raises none with a higher priority, so the changes come to an end.

use std::{cmp::Reverse, collections::BTreeMap};

use crate::model::{ObservedKafka, Partition, Zone};

/// How much more even a change makes the cluster. The order of the fields is the priority.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Gain {
    /// The gain for the replicas of the partition in each zone.
    zones: i64,
    /// The gain for the topic's share of each broker. Topics differ in size and load, so each is
    /// spread.
    topic: i64,
    /// The gain for all topics together.
    total: i64,
}

/// The number of replicas, or of preferred leaders, of each broker.
#[derive(Default)]
struct Counts<'a> {
    topic: BTreeMap<(&'a str, u32), i64>,
    total: BTreeMap<u32, i64>,
}

impl<'a> Counts<'a> {
    fn add(&mut self, topic: &'a str, broker: u32, count: i64) {
        *self.topic.entry((topic, broker)).or_default() += count;
        *self.total.entry(broker).or_default() += count;
    }

    fn gain(&self, topic: &'a str, from: u32, to: u32) -> Gain {
        let of_topic = |broker| self.topic.get(&(topic, broker)).copied().unwrap_or(0);
        let total = |broker| self.total.get(&broker).copied().unwrap_or(0);
        Gain {
            zones: 0,
            topic: of_topic(from) - of_topic(to) - 1,
            total: total(from) - total(to) - 1,
        }
    }
}

#[derive(Clone, Copy)]
enum Subject {
    Replicas,
    /// A change only reorders the replicas. Kafka then moves the leadership by itself.
    Leaders,
}

impl Subject {
    fn counted(self, replicas: &[u32]) -> &[u32] {
        match self {
            Self::Replicas => replicas,
            Self::Leaders => replicas.get(..1).unwrap_or_default(),
        }
    }

    fn may_get(self, replicas: &[u32], broker: u32) -> bool {
        match self {
            Self::Replicas => !replicas.contains(&broker),
            Self::Leaders => replicas.iter().skip(1).any(|other| *other == broker),
        }
    }
}

/// Chooses new replicas for at most `limit` partitions, or for none if the brokers have even
/// shares. `zones` has the zone of each broker.
pub(super) fn moves(
    kafka: &ObservedKafka,
    zones: &BTreeMap<u32, &Zone>,
    limit: usize,
) -> BTreeMap<Partition, Vec<u32>> {
    let moves = best_moves(Subject::Replicas, kafka, zones, limit);
    if moves.is_empty() { best_moves(Subject::Leaders, kafka, zones, limit) } else { moves }
}

fn best_moves(
    subject: Subject,
    kafka: &ObservedKafka,
    zones: &BTreeMap<u32, &Zone>,
    limit: usize,
) -> BTreeMap<Partition, Vec<u32>> {
    let mut counts = Counts::default();
    for ((topic, _), partition) in &kafka.partitions {
        for broker in subject.counted(&partition.replicas) {
            counts.add(topic, *broker, 1);
        }
    }
    let mut moves = BTreeMap::new();
    while moves.len() < limit {
        let open = kafka.partitions.iter().filter(|(name, _)| !moves.contains_key(*name));
        let changes = open.filter_map(|(name, partition)| {
            let (gain, from, to) =
                best_change(subject, &counts, zones, &name.0, &partition.replicas)?;
            Some((gain, name, &partition.replicas, from, to))
        });
        let Some((_, name, replicas, from, to)) = changes.min_by_key(|(gain, ..)| Reverse(*gain))
        else {
            break;
        };
        counts.add(&name.0, from, -1);
        counts.add(&name.0, to, 1);
        let exchanged = replicas.iter().map(|id| match *id {
            id if id == from => to,
            id if id == to => from,
            id => id,
        });
        moves.insert(name.clone(), exchanged.collect());
    }
    moves
}

/// Finds the highest positive gain for one partition, with its source and target broker.
fn best_change<'a>(
    subject: Subject,
    counts: &Counts<'a>,
    zones: &BTreeMap<u32, &Zone>,
    topic: &'a str,
    replicas: &[u32],
) -> Option<(Gain, u32, u32)> {
    let targets = zones.keys().copied().filter(|to| subject.may_get(replicas, *to));
    let pairs = targets.flat_map(|to| subject.counted(replicas).iter().map(move |id| (*id, to)));
    let gains = pairs.map(|(from, to)| {
        let others_in_zone_of = |broker: u32| -> i64 {
            let others = replicas.iter().filter(|id| **id != from);
            others.map(|id| i64::from(zones.get(id) == zones.get(&broker))).sum()
        };
        let zones = match subject {
            Subject::Replicas => others_in_zone_of(from) - others_in_zone_of(to),
            Subject::Leaders => 0,
        };
        (Gain { zones, ..counts.gain(topic, from, to) }, from, to)
    });
    gains.filter(|(gain, ..)| *gain > Gain::default()).max()
}
