//! Queue of a function's events, shared fairly between the owners of their objects.
//!
//! On AWS this is an SQS fair queue whose message group is the owner (docs/decisions/pipeline.md).

use std::collections::VecDeque;

use vp_jobs::keys::owner;

use super::event::Object;

/// An event for one function.
#[derive(Clone, Debug)]
pub struct Event {
    /// Request id: the same for all attempts, as in Lambda.
    pub id: String,
    /// The function's input.
    pub payload: serde_json::Value,
    pub object: Object,
    pub failures: usize,
}

/// Round robin over owners.
#[derive(Default)]
pub struct FairQueue {
    /// Each owner with at least one event, oldest event first.
    owners: VecDeque<(String, VecDeque<Event>)>,
}

impl FairQueue {
    /// Adds an event after the others of its owner.
    pub fn push(&mut self, event: Event) {
        let name = owner(&event.object.key);
        match self.owners.iter_mut().find(|(found, _)| found == name) {
            Some((_, events)) => events.push_back(event),
            None => self.owners.push_back((name.to_owned(), VecDeque::from([event]))),
        }
    }

    /// The next event of the first owner for which `may_have_one` is true.
    pub fn pop(&mut self, may_have_one: impl Fn(&str) -> bool) -> Option<Event> {
        let index = self.owners.iter().position(|(name, _)| may_have_one(name))?;
        let (name, mut events) = self.owners.remove(index)?;
        let event = events.pop_front();
        if !events.is_empty() {
            self.owners.push_back((name, events));
        }
        event
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn queue(keys: &[&str]) -> FairQueue {
        let mut queue = FairQueue::default();
        for key in keys {
            let object = Object { bucket: "b".into(), key: (*key).into(), etag: "e".into() };
            let payload = serde_json::Value::Null;
            queue.push(Event { id: (*key).into(), payload, object, failures: 0 });
        }
        queue
    }

    fn order(queue: &mut FairQueue, may_have_one: impl Fn(&str) -> bool) -> Vec<String> {
        std::iter::from_fn(|| queue.pop(&may_have_one).map(|event| event.id)).collect()
    }

    #[test]
    fn owners_take_turns_and_each_ones_events_keep_their_order() {
        let mut waiting = queue(&["ada/1", "ada/2", "ada/3", "bob/1", "4", "bob/2"]);
        assert_eq!(
            order(&mut waiting, |_| true),
            ["ada/1", "bob/1", "4", "ada/2", "bob/2", "ada/3"]
        );
        assert!(waiting.owners.is_empty());
    }

    #[test]
    fn an_owner_that_may_have_none_is_passed_over_and_keeps_its_place() {
        let mut waiting = queue(&["ada/1", "bob/1", "bob/2"]);
        assert_eq!(order(&mut waiting, |owner| owner != "ada"), ["bob/1", "bob/2"]);
        assert_eq!(order(&mut waiting, |_| true), ["ada/1"]);
    }
}
