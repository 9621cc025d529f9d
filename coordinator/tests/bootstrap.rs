//! Starts of coordinators on real disks, with a record that is deleted or rolled back. The
//! simulator adds crashes, races and lost answers.

use std::{
    collections::BTreeMap,
    fs,
    sync::{
        Mutex,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use futures::FutureExt;
use tempfile::TempDir;
use vp_cluster::{ClusterState, apply::version::LATEST};
use vp_coordinator::{
    bootstrap::{
        Bootstrap, BootstrapError, InstanceInfo, MemberIdentity,
        disk::DataDirectory,
        join_client::{Join, Joined},
        record::{self, ClusterRecord, FounderDisk, RecordError, RecordStore, Restored, Validity},
    },
    raft::{Config, Machine, Node, storage::Store as _},
    state_machine::ClusterMachine,
};

use crate::{
    ledger::assert_refused,
    nodes::{Cluster, slots},
};

/// The coordinators' disks, the record, and a leader that admits everybody.
struct Site {
    root: TempDir,
    /// Every version of the record. `None` is a deletion.
    versions: Mutex<Vec<Option<ClusterRecord>>>,
    next_member: AtomicU64,
    /// Whether a leader has written the cluster's status.
    has_status: bool,
}

/// Only one coordinator runs at a time, so each condition holds.
impl RecordStore for Site {
    async fn get(&self, key: &str) -> Result<Option<(Vec<u8>, String)>, RecordError> {
        if key == vp_common::keys::STATUS {
            return Ok(self.has_status.then(Default::default));
        }
        Ok(self.record().map(|record| (serde_json::to_vec(&record).unwrap(), "tag".to_owned())))
    }

    async fn put(&self, _: &str, body: Vec<u8>, etag: Option<&str>) -> Result<(), RecordError> {
        assert_eq!(etag, self.record().map(|_| "tag"));
        self.publish(serde_json::from_slice(&body)?);
        Ok(())
    }
}

impl Join for Site {
    async fn join(&self, _: &str) -> Result<Joined, String> {
        Ok(Joined { member: self.next_member.fetch_add(1, Relaxed), members: BTreeMap::new() })
    }
}

impl Site {
    fn new() -> Self {
        Self {
            root: tempfile::tempdir().unwrap(),
            versions: Mutex::new(vec![None]),
            next_member: AtomicU64::new(4),
            has_status: false,
        }
    }

    fn record(&self) -> Option<ClusterRecord> {
        self.versions.lock().unwrap().last().unwrap().clone()
    }

    fn publish(&self, record: Option<ClusterRecord>) {
        self.versions.lock().unwrap().push(record);
    }

    fn disk(&self, number: u32) -> DataDirectory {
        DataDirectory(self.root.path().join(format!("{number}/coordinator")))
    }

    fn wipe(&self, number: u32) {
        fs::remove_dir_all(self.disk(number).0.parent().unwrap()).unwrap();
    }

    /// Returns `None` if the coordinator has to wait.
    fn start_as(&self, me: &InstanceInfo) -> Result<Option<MemberIdentity>, BootstrapError> {
        let disk = self.disk(me.coordinator);
        let bootstrap = Bootstrap::new(self, self, &disk, me);
        bootstrap.acquire_identity(|_| std::future::pending()).now_or_never().transpose()
    }

    fn start(&self, number: u32) -> Option<MemberIdentity> {
        self.start_as(&instance(number)).unwrap()
    }

    /// Returns the identities of coordinators 1 to 3.
    fn found_cluster(&self) -> [MemberIdentity; 3] {
        assert_eq!(self.start(2), None);
        assert_eq!(self.start(3), None);
        [1, 2, 3].map(|number| self.start(number).unwrap())
    }
}

fn instance(coordinator: u32) -> InstanceInfo {
    InstanceInfo {
        cluster: "test".to_owned(),
        coordinator,
        instance_id: format!("i-{coordinator}"),
        slots: slots(&[1, 2, 3]),
        restore_wait: Duration::ZERO,
        again: Duration::ZERO,
    }
}

fn record_of(incarnation: Option<&str>, restored_ms: Option<u64>) -> ClusterRecord {
    ClusterRecord {
        incarnation: incarnation.map(str::to_owned),
        founders: slots(&[1, 2, 3]),
        restored: restored_ms.map(|unix_ms| Restored { unix_ms, ..Restored::default() }),
        ..ClusterRecord::default()
    }
}

#[test]
fn three_founders_form_one_cluster_although_one_was_replaced_while_it_waited() {
    let site = Site::new();
    assert_eq!(site.start(2), None);
    site.wipe(2);

    let mut nodes = BTreeMap::new();
    for (number, identity) in (1..).zip(site.found_cluster()) {
        assert_eq!(Some(&identity.record), site.record().as_ref());
        let (machine, state, _) = ClusterMachine::new();
        let config = Config { id: identity.member, ..Config::default() };
        let log = site.disk(number).open_log(&identity).unwrap();
        nodes.insert(identity.member, (Node::new(config, log, machine).unwrap(), state));
    }
    Cluster::new(vec![1, 2, 3], nodes).becomes(&[1, 2, 3], "they form a cluster");
}

#[test]
fn whichever_version_of_the_record_is_left_members_keep_their_ids_and_an_empty_disk_gets_none() {
    let site = Site::new();
    let [lost, survivor, _] = site.found_cluster();

    let versions = site.versions.lock().unwrap().clone();
    for version in versions {
        site.publish(version);
        site.wipe(1);
        assert_ne!(site.start(1).map(|member| member.identity()), Some(lost.identity()));
        assert_eq!(site.start(2).as_ref(), Some(&survivor));
    }

    let successor = site.start(1).unwrap();
    assert_eq!((successor.member, &successor.cluster_id), (4, &lost.cluster_id));
    assert!(site.disk(1).open_log(&successor).unwrap().is_empty());
}

#[test]
fn one_surviving_disk_prevents_a_second_cluster_and_without_it_the_incarnation_is_new() {
    let site = Site::new();
    let [survivor, ..] = site.found_cluster();
    site.publish(None);
    site.wipe(2);
    site.wipe(3);
    assert_eq!(
        [2, 3, 1, 2].map(|number| site.start(number)),
        [None, None, Some(survivor.clone()), None]
    );

    site.wipe(1);
    assert_ne!(site.start(1).unwrap().cluster_id, survivor.cluster_id);
}

#[test]
fn empty_disks_do_not_replace_a_cluster_of_which_only_the_status_is_left() {
    let site = Site { has_status: true, ..Site::new() };
    assert_eq!([1, 2, 3].map(|number| site.start(number)), [None, None, None]);
    assert_eq!(site.record(), None);
}

#[test]
fn a_log_that_is_lost_or_has_diverged_is_refused_at_every_start() {
    let site = Site::new();
    site.found_cluster();
    fs::remove_dir_all(site.disk(1).0).unwrap();
    site.disk(2).mark_diverged(7).unwrap();

    for (number, error) in [(1, "Emptied"), (2, "Diverged")].repeat(2) {
        assert_refused(site.disk(number).open_log(&site.start(number).unwrap()), error);
    }
}

#[test]
fn a_disk_of_another_cluster_is_refused_and_one_of_another_instance_or_incarnation_is_archived() {
    let site = Site::new();
    let [old, ..] = site.found_cluster();
    let foreign = InstanceInfo { cluster: "other".to_owned(), ..instance(1) };
    assert_refused(site.start_as(&foreign), "OtherCluster");

    let copy = InstanceInfo { instance_id: "i-copy".to_owned(), ..instance(1) };
    assert_eq!(site.start_as(&copy).unwrap().unwrap().member, 4);
    site.publish(Some(record_of(Some("next"), Some(1))));
    assert_eq!(site.start(2).unwrap().cluster_id, "test#next");

    for number in [1, 2] {
        let owner = format!("{}-{number}.0", old.cluster_id.replace('#', "-"));
        assert!(site.disk(number).0.with_added_extension(owner).join("log").exists());
    }
}

#[test]
fn a_cluster_and_a_state_with_newer_rules_are_refused() {
    let newer = format!("Newer {{ found: {}, known: {LATEST} }}", LATEST + 1);
    let site = Site::new();
    site.publish(Some(ClusterRecord { apply_version: LATEST + 1, ..record_of(None, None) }));
    assert_refused(site.start_as(&instance(1)), &newer);

    let state = ClusterState { apply_version: LATEST + 1, ..ClusterState::default() };
    let mut machine = ClusterMachine::new().0;
    assert_refused(machine.restore(&serde_json::to_vec(&state).unwrap()), &newer);
    assert_eq!(*machine.state(), ClusterState::default(), "it has not changed");
}

#[test]
fn a_new_cluster_needs_all_founders_and_a_restore_a_majority_and_the_end_of_the_leases() {
    for (restored_ms, disks, have_leases_expired, is_complete) in [
        (None, 2, true, false),
        (None, 3, false, true),
        (Some(1), 1, true, false),
        (Some(1), 2, true, true),
        (Some(1), 3, false, false),
    ] {
        let mut draft = record_of(None, restored_ms);
        let disk = FounderDisk { instance_id: String::new(), nonce: 0 };
        draft.disks.extend((1..=disks).map(|number| (number, disk.clone())));
        assert_eq!(draft.is_complete(have_leases_expired), is_complete, "{draft:?}");
    }
}

#[tokio::test]
async fn a_member_writes_a_lost_record_again_and_stops_only_for_a_later_restore() {
    let own = record_of(Some("own"), Some(5));
    for (published, leads, validity, is_rewritten) in [
        (None, false, Validity::Current, true),
        (Some(record_of(None, None)), false, Validity::Current, true),
        (Some(record_of(None, Some(5))), false, Validity::Current, true),
        (Some(record_of(Some("earlier"), Some(4))), false, Validity::Current, true),
        (Some(record_of(Some("rival"), Some(5))), false, Validity::Current, false),
        (Some(record_of(Some("rival"), Some(5))), true, Validity::Current, true),
        (Some(record_of(None, Some(6))), true, Validity::Superseded, false),
    ] {
        let site = Site::new();
        site.publish(published.clone());
        assert_eq!(record::maintain(&site, &own, leads).await.unwrap(), validity);
        assert_eq!(site.record().as_ref() == Some(&own), is_rewritten, "{published:?}");
    }
}
