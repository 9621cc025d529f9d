//! Converts wire messages into the agent's types and validates them. A slot with an unsafe name is
//! skipped with a warning.

use std::collections::BTreeMap;

use vp_common::role::Fencing;
use vp_proto::v1;

use crate::reconcile::Assignment;
use crate::render::Member;
use crate::slot::Slot;

/// A validated desired set.
#[derive(Debug, Clone, Default)]
pub struct Wanted {
    pub assignments: BTreeMap<Slot, Assignment>,
    /// The member id and the parameters of each slot, which templates use.
    pub details: BTreeMap<Slot, (u32, BTreeMap<String, String>)>,
    /// The placed slots of each role, ordered by number.
    pub members: BTreeMap<String, Vec<Member>>,
}

fn parse_slot(wire: Option<&v1::SlotRef>) -> Option<Slot> {
    let slot = Slot::try_from(wire?);
    slot.inspect_err(|error| tracing::warn!(%error, "slot skipped")).ok()
}

/// A volume's id becomes a directory's name.
fn is_safe_volume(id: &str) -> bool {
    id.chars().all(|c| c.is_ascii_alphanumeric() || c == '-')
}

/// Converts a desired set. Each of the `roles` gets a list of members, which may be empty.
pub fn parse_desired<'a>(desired: &v1::Desired, roles: impl Iterator<Item = &'a String>) -> Wanted {
    let mut wanted = Wanted {
        members: roles.map(|role| (role.clone(), Vec::new())).collect(),
        ..Wanted::default()
    };
    for assignment in &desired.assignments {
        let Some(slot) = parse_slot(assignment.slot.as_ref()) else { continue };
        if !is_safe_volume(&assignment.volume_id) {
            tracing::warn!(
                %slot, volume = assignment.volume_id,
                "slot skipped: unsafe volume name"
            );
            continue;
        }
        let params = assignment.params.clone().into_iter().collect();
        wanted.details.insert(slot.clone(), (assignment.member_id, params));
        let entry = Assignment {
            generation: assignment.generation,
            fencing: match assignment.fencing() {
                v1::Fencing::Quorum => Fencing::Quorum,
                v1::Fencing::Disposable => Fencing::Disposable,
                // An unknown class counts as the strictest.
                v1::Fencing::Exclusive | v1::Fencing::Unspecified => Fencing::Exclusive,
            },
            volume: Some(assignment.volume_id.clone()).filter(|volume| !volume.is_empty()),
            start: assignment.start,
            waiting_on: assignment.waiting_on.clone(),
            stop: assignment.stop,
            is_obstructed: assignment.is_obstructed,
        };
        wanted.assignments.insert(slot, entry);
    }
    for member in &desired.members {
        let Some(slot) = parse_slot(member.slot.as_ref()) else { continue };
        if member.address.parse::<std::net::IpAddr>().is_err() {
            tracing::warn!(%slot, address = member.address, "member skipped: invalid address");
            continue;
        }
        let entry = Member {
            name: slot.to_string(),
            index: slot.index(),
            member_id: member.member_id,
            address: member.address.clone(),
            zone: member.zone.clone(),
            generation: member.generation,
        };
        wanted.members.entry(slot.role().to_owned()).or_default().push(entry);
    }
    for members in wanted.members.values_mut() {
        members.sort_by_key(|member| member.index);
    }
    wanted
}

#[cfg(test)]
mod tests {
    use super::*;

    fn assignment(role: &str, volume: &str) -> v1::Assignment {
        let slot = Some(v1::SlotRef { role: role.into(), index: 1 });
        v1::Assignment {
            slot,
            generation: 3,
            volume_id: volume.into(),
            fencing: v1::Fencing::Quorum.into(),
            ..v1::Assignment::default()
        }
    }

    #[test]
    fn names_that_would_leave_their_directory_are_left_out() {
        let assignments = vec![
            assignment("kafka", "vol-1"),
            assignment("../x", ""),
            assignment("spark", "../../etc"),
        ];
        let wanted = parse_desired(
            &v1::Desired { assignments, ..v1::Desired::default() },
            std::iter::empty(),
        );
        let names: Vec<_> = wanted.assignments.keys().map(ToString::to_string).collect();
        assert_eq!(names, ["kafka-1"]);
    }

    #[test]
    fn an_unknown_fencing_class_is_taken_for_the_strictest() {
        let assignments = vec![v1::Assignment { fencing: 99, ..assignment("kafka", "") }];
        let wanted = parse_desired(
            &v1::Desired { assignments, ..v1::Desired::default() },
            std::iter::empty(),
        );
        assert!(wanted.assignments.values().all(|a| a.fencing == Fencing::Exclusive));
    }
}
