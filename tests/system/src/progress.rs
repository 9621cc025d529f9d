//! Waits for work whose duration depends on the speed of the host.

use std::{collections::BTreeSet, time::Duration};

use crate::wait_until;

/// Like [`wait_until`], but the deadline begins again whenever the condition adds a new milestone
/// to the set that it gets. Work that goes in circles adds none, so it still fails.
pub fn wait_while_progressing<T>(
    what: &str,
    deadline: Duration,
    mut condition: impl FnMut(&mut BTreeSet<usize>) -> anyhow::Result<Option<T>>,
) -> anyhow::Result<T> {
    let mut milestones = BTreeSet::new();
    loop {
        let reached = milestones.len();
        let step = wait_until(what, deadline, || match condition(&mut milestones) {
            Ok(Some(value)) => Ok(Some(Step::Finished(value))),
            _ if milestones.len() > reached => Ok(Some(Step::Advanced)),
            unmet => unmet.map(|_| None),
        })?;

        if let Step::Finished(value) = step {
            return Ok(value);
        }
    }
}

enum Step<T> {
    Advanced,
    Finished(T),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_new_milestone_extends_the_deadline() {
        for (path, is_awaited) in [([1, 2, 3], true), ([1, 2, 1], false)] {
            let mut path = path.into_iter();
            let result = wait_while_progressing("the path ends", Duration::ZERO, |milestones| {
                let Some(milestone) = path.next() else { return Ok(Some(())) };
                milestones.insert(milestone);
                anyhow::bail!("it is at {milestone}")
            });
            assert_eq!(result.is_ok(), is_awaited, "{result:?}");
        }
    }
}
