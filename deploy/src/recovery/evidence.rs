//! Decides from what S3 and EC2 hold whether the coordinators must and can be restored.

use std::collections::BTreeMap;

use serde::Serialize;
use vp_aws::ec2::InstanceState;
use vp_cluster::MemberState;
use vp_cluster::coordinators::record::ClusterRecord;
use vp_store::status::{ClusterStatus, StatusEvent};

use crate::error::DeployError;
use crate::snapshot::SnapshotFile;

/// A leader saves each change within seconds. If one stayed unsaved for this long, the saving had
/// failed, and the snapshot may name volumes and members that were replaced since.
const MAX_UNSAVED_MS: u64 = 60_000;

/// A restore of the coordinators, with its reason.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub struct Restore {
    /// The voters' instances that no longer run according to EC2.
    pub lost: Vec<String>,
    /// The revision of the snapshot.
    pub revision: u64,
    pub saved_unix_ms: u64,
}

pub struct Evidence {
    pub record: ClusterRecord,
    /// The latest snapshot of the record's incarnation, or else the one that it was restored from.
    pub snapshot: Option<SnapshotFile>,
    pub status: ClusterStatus,
    /// The cluster's instances that are not terminated. One that is missing here is gone, because
    /// the answer comes from the account and region that have the cluster's stack.
    pub instances: BTreeMap<String, InstanceState>,
    /// The instances that somebody has exempted from replacement. They are left alone.
    pub kept: Vec<String>,
}

impl Evidence {
    pub fn list_stopped_instances(&self) -> Vec<String> {
        self.instances
            .iter()
            .filter(|(_, state)| matches!(state, InstanceState::Stopping | InstanceState::Stopped))
            .map(|(id, _)| id.clone())
            .filter(|id| !self.kept.contains(id))
            .collect()
    }

    /// Whether too few voters are left to elect a leader.
    pub fn is_quorum_lost(&self) -> bool {
        let lost = self.list_lost_voters().len();
        if self.record.incarnation.is_none() {
            // Successors complete a draft themselves. But a restore does not wait for all of them,
            // so it must begin again, or it could be sealed with a disk that no longer exists.
            return self.record.restored.is_some() && lost > 0;
        }
        lost > 0 && 2 * lost >= self.list_voters().len()
    }

    /// Describes the restore for a lost quorum, or says why there must be none.
    pub fn plan_restore(&self) -> Result<Restore, DeployError> {
        let lost = self.list_lost_voters();
        let is_paused = |id: &&String| self.kept.contains(id) && self.instances.contains_key(*id);
        if let Some(instance) = lost.iter().find(is_paused) {
            return Err(DeployError::Paused(instance.clone()));
        }

        let Some(SnapshotFile { header, .. }) = &self.snapshot else {
            return Err(DeployError::SnapshotMissing);
        };

        // Whoever asked for the last restore has already given up the changes before it.
        let restored_ms = self.record.restored.as_ref().map_or(0, |restored| restored.unix_ms);
        let is_overdue = |event: &StatusEvent| {
            let is_unsaved = event.revision > header.index && event.unix_ms > restored_ms;
            is_unsaved && self.status.written_unix_ms.saturating_sub(event.unix_ms) > MAX_UNSAVED_MS
        };
        if self.status.events.iter().any(is_overdue) {
            return Err(DeployError::SnapshotOutdated);
        }

        Ok(Restore { lost, revision: header.index, saved_unix_ms: header.saved_unix_ms })
    }

    fn list_lost_voters(&self) -> Vec<String> {
        use InstanceState::{Pending, Running, Unknown};
        let may_run =
            |id: &str| matches!(self.instances.get(id), Some(Pending | Running | Unknown));
        self.list_voters().into_iter().filter(|id| !may_run(id)).map(str::to_owned).collect()
    }

    /// Lists the voters' instances. Until a leader has saved a snapshot, these are the founders.
    fn list_voters(&self) -> Vec<&str> {
        let own_snapshot = self.snapshot.as_ref().filter(|file| file.is_from(&self.record));
        let Some(snapshot) = own_snapshot else {
            return self.record.disks.values().map(|disk| disk.instance_id.as_str()).collect();
        };

        let members = snapshot.state.coordinators.members.values();
        members
            .filter(|member| member.state == MemberState::Voter)
            .filter_map(|member| Some(member.instance.as_ref()?.0.as_str()))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use InstanceState::{Pending, Running, ShuttingDown, Stopped, Stopping, Unknown};
    use serde_json::json;
    use vp_cluster::coordinators::record::{FounderDisk, Restored};
    use vp_common::snapshot::{FORMAT, Header};

    use super::*;
    use crate::snapshot::SavedState;

    /// The instances a, b and c have founded the cluster. Since then, d has replaced c, and e has
    /// become a learner.
    fn build_evidence(instances: &[(&str, InstanceState)]) -> Evidence {
        let disk = |id: &str| FounderDisk { instance_id: id.to_owned(), nonce: 0 };
        let disks = BTreeMap::from([(1, disk("a")), (2, disk("b")), (3, disk("c"))]);
        let member = |id, state| {
            json!({
                "slot": 1, "address": "", "instance": id, "state": state, "fenced": false,
                "max_apply_version": 1,
            })
        };
        let voter = |id| member(id, "voter");
        let learner = member("e", "learner");
        let members = json!({"1": voter("a"), "2": voter("b"), "4": voter("d"), "5": learner});
        let header = Header {
            format: FORMAT,
            cluster: "vp".to_owned(),
            cluster_id: "vp#first".to_owned(),
            index: 100,
            term: 1,
            saved_unix_ms: 1,
            sha256: String::new(),
        };
        let mut state = SavedState::default();
        state.coordinators.members = serde_json::from_str(&members.to_string()).unwrap();

        Evidence {
            record: ClusterRecord {
                incarnation: Some("first".to_owned()),
                disks,
                ..Default::default()
            },
            snapshot: Some(SnapshotFile { header, state, bytes: Vec::new() }),
            status: ClusterStatus::default(),
            kept: Vec::new(),
            instances: instances.iter().map(|(id, state)| ((*id).to_owned(), *state)).collect(),
        }
    }

    #[test]
    fn the_quorum_is_lost_only_if_most_voters_cannot_run() {
        let cases: [(&str, &[_], bool); 7] = [
            ("started again", &[("a", Pending), ("b", Pending), ("d", Running)], false),
            ("one is gone", &[("a", Running), ("d", Running)], false),
            ("unknown states", &[("a", Unknown), ("b", Unknown)], false),
            ("replaced and forgotten", &[("x", Running), ("y", Running), ("z", Running)], true),
            ("still stopped", &[("a", Stopped), ("b", Stopping), ("d", Running)], true),
            ("being replaced", &[("a", ShuttingDown), ("b", Running)], true),
            ("a voter and a learner", &[("a", Running), ("e", Running)], true),
        ];
        for (case, instances, is_lost) in cases {
            assert_eq!(build_evidence(instances).is_quorum_lost(), is_lost, "{case}");
        }
    }

    #[test]
    fn a_restore_is_repeated_only_if_it_has_lost_its_own_founders() {
        let founders = [("c", Running), ("a", Running), ("b", Running)];
        for (incarnation, running, is_lost) in [
            (None, 3, false),
            (None, 2, true),
            (Some("second"), 2, false),
            (Some("second"), 1, true),
        ] {
            let mut evidence = build_evidence(&founders[..running]);
            evidence.record.incarnation = incarnation.map(str::to_owned);
            evidence.record.restored = Some(Restored { unix_ms: 2, ..Restored::default() });
            assert_eq!(evidence.is_quorum_lost(), is_lost, "{incarnation:?} with {running}");
        }
    }

    #[test]
    fn instances_that_were_paused_on_purpose_are_neither_terminated_nor_restored_over() {
        let mut evidence = build_evidence(&[("a", Stopped), ("b", Stopped), ("d", Running)]);
        assert!(evidence.plan_restore().is_ok());

        evidence.kept.push("a".to_owned());
        assert_eq!(evidence.list_stopped_instances(), ["b"]);
        assert!(matches!(evidence.plan_restore(), Err(DeployError::Paused(_))));
    }

    #[test]
    fn a_cluster_that_is_not_founded_yet_needs_no_restore() {
        let mut evidence = build_evidence(&[]);
        evidence.record.incarnation = None;
        assert!(!evidence.is_quorum_lost());
    }

    #[test]
    fn a_snapshot_is_outdated_by_unsaved_changes_and_not_by_its_age() {
        let written_unix_ms = 1_000_000_000;
        for (revision, age_ms, is_usable) in
            [(100, 500_000, true), (101, 2_000, true), (101, 500_000, false)]
        {
            let mut evidence = build_evidence(&[]);
            let unix_ms = written_unix_ms - age_ms;
            evidence.status.written_unix_ms = written_unix_ms;
            evidence.status.events.push(StatusEvent {
                revision,
                unix_ms,
                ..StatusEvent::default()
            });
            assert_eq!(evidence.plan_restore().is_ok(), is_usable, "{revision}, {age_ms} ms");
        }
    }
}
