//! First starts of coordinators. Each process may die, or lose an answer of S3, at any operation:
//! three founders form one cluster, and a successor gets a new member id.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    path::Path,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use tokio::{sync::Notify, time::timeout};
use vp_cluster::{ClusterState, apply::version::LATEST};
use vp_coordinator::{
    bootstrap::{
        InstanceInfo, MemberIdentity, acquire_identity,
        claims::{
            self, ClaimError, Claims, ClusterRecord, MemberClaim, RECORD, Restored, claim_key,
        },
        join_client::{Join, Joined},
        mark_diverged, watch_for_restore,
    },
    raft::Machine,
    state_machine::ClusterMachine,
};
use vp_testkit::random::Random;

use crate::{
    ledger::assert_refused,
    nodes::{Cluster, slots},
};

/// Content and ETag of each object.
type Objects = Arc<Mutex<BTreeMap<String, (Vec<u8>, u64)>>>;

#[derive(Clone, Copy, PartialEq)]
enum Fault {
    DiesBefore,
    DiesAfter,
    /// The operation is done, but an error is returned.
    LosesAnswer,
}

const FAULTS: [Fault; 3] = [Fault::DiesBefore, Fault::DiesAfter, Fault::LosesAnswer];

/// S3 as one process uses it. The seed interleaves its operations with those of the others.
struct Store {
    objects: Objects,
    random: Mutex<Random>,
    operations: AtomicU64,
    /// The number of an operation, from 1, and its fault.
    fault: Option<(u64, Fault)>,
    died: Notify,
}

impl Store {
    fn new(objects: &Objects, seed: u64, fault: Option<(u64, Fault)>) -> Self {
        Self {
            objects: objects.clone(),
            random: Mutex::new(Random::new(seed)),
            operations: AtomicU64::new(0),
            fault,
            died: Notify::new(),
        }
    }

    fn without_faults(objects: &Objects) -> Self {
        Self::new(objects, 1, None)
    }

    async fn let_others_run(&self) {
        let times = self.random.lock().unwrap().below(4);
        for _ in 0..times {
            tokio::task::yield_now().await;
        }
    }

    async fn perform<T>(
        &self,
        operation: impl FnOnce(&mut BTreeMap<String, (Vec<u8>, u64)>) -> T,
    ) -> Result<T, ClaimError> {
        let number = self.operations.fetch_add(1, Relaxed) + 1;
        let fault = self.fault.filter(|(at, _)| *at == number).map(|(_, fault)| fault);
        self.let_others_run().await;
        if fault == Some(Fault::DiesBefore) {
            self.die().await;
        }
        let outcome = operation(&mut self.objects.lock().unwrap());
        self.let_others_run().await;
        match fault {
            Some(Fault::DiesAfter) => self.die().await,
            Some(Fault::LosesAnswer) => return Err(ClaimError::Store("no answer".into())),
            _ => {}
        }
        Ok(outcome)
    }

    async fn die(&self) {
        self.died.notify_one();
        std::future::pending::<()>().await;
    }
}

impl Claims for Store {
    async fn get(&self, key: &str) -> Result<Option<(Vec<u8>, String)>, ClaimError> {
        self.perform(|objects| {
            objects.get(key).map(|(bytes, tag)| (bytes.clone(), tag.to_string()))
        })
        .await
    }

    async fn put(&self, key: &str, body: Vec<u8>, etag: Option<&str>) -> Result<(), ClaimError> {
        self.perform(|objects| {
            let found = objects.get(key).map(|(_, tag)| tag.to_string());
            if found.as_deref() == etag {
                let tag = objects.values().map(|(_, tag)| *tag).max().unwrap_or(0) + 1;
                objects.insert(key.to_owned(), (body, tag));
            }
        })
        .await
    }
}

/// A leader that hands out member ids from this one on; 0: there is no leader.
#[derive(Default)]
struct Leader(AtomicU64);

impl Join for Leader {
    async fn join(&self, _: &str) -> Result<Joined, String> {
        tokio::task::yield_now().await;
        if self.0.load(Relaxed) == 0 {
            return Err("no leader".to_owned());
        }
        let members = BTreeMap::from([(1, SocketAddr::from(([127, 0, 0, 1], 7400)))]);
        Ok(Joined { member: self.0.fetch_add(1, Relaxed), members })
    }
}

fn instance(root: &Path, coordinator: u32, id: &str) -> InstanceInfo {
    InstanceInfo {
        cluster: "test".to_owned(),
        coordinator,
        instance_id: id.to_owned(),
        directory: root.join(id).join("coordinator"),
        slots: slots(&[1, 2, 3]),
        restore_wait: Duration::from_millis(1),
        again: Duration::from_millis(1),
    }
}

/// Starts a coordinator until it has an identity. Each start has one of the faults; when these are
/// used up, it has none.
async fn start(
    objects: &Objects,
    leader: &Leader,
    me: &InstanceInfo,
    seed: u64,
    faults: Vec<(u64, Fault)>,
) -> MemberIdentity {
    let mut faults = faults.into_iter();
    loop {
        let store = Store::new(objects, seed, faults.next());
        tokio::select! {
            identity = acquire_identity(&store, leader, me) => return identity.unwrap(),
            () = store.died.notified() => {}
        }
    }
}

async fn start_founder(objects: &Objects, me: &InstanceInfo) -> MemberIdentity {
    start(objects, &Leader::default(), me, 1, Vec::new()).await
}

async fn check_founding(faults: [Vec<(u64, Fault)>; 3], seed: u64) {
    let root = tempfile::tempdir().unwrap();
    let objects = Objects::default();
    let instances = [1, 2, 3].map(|number| instance(root.path(), number, &format!("i-{number}")));
    let leader = Leader::default();
    let starts = instances
        .iter()
        .zip(faults)
        .zip(seed..)
        .map(|((me, faults), seed)| start(&objects, &leader, me, seed, faults));
    let identities = futures::future::join_all(starts).await;
    let mut nodes = BTreeMap::new();
    for (me, identity) in instances.iter().zip(&identities) {
        assert_eq!(identity.cluster_id, identities[0].cluster_id);
        assert_eq!(identity.first, identities[0].first);
        let (machine, state, _) = ClusterMachine::new();
        nodes
            .insert(identity.member, (identity.open(&me.directory, 4000, machine).unwrap(), state));
    }
    assert!(nodes.keys().eq(&[1, 2, 3]));
    Cluster::new(vec![1, 2, 3], nodes).becomes(&[1, 2, 3], "they form a cluster");
    for (me, identity) in instances.iter().zip(&identities) {
        let again = start_founder(&objects, me).await;
        assert_eq!((again.member, &again.cluster_id), (identity.member, &identity.cluster_id));
    }
}

#[tokio::test]
async fn three_founders_form_one_cluster_whenever_one_of_them_has_a_fault() {
    for operation in 1..=9 {
        for fault in FAULTS {
            for victim in 0..3 {
                let mut faults = [const { Vec::new() }; 3];
                faults[victim].push((operation, fault));
                check_founding(faults, operation * 31 + victim as u64).await;
            }
        }
    }
}

#[tokio::test]
async fn three_founders_that_all_have_faults_again_and_again_form_one_cluster() {
    for seed in 0..vp_testkit::rounds(10, 40) {
        let mut random = Random::new(seed);
        let mut faults = || {
            let count = random.below(5);
            (0..count).map(|_| (1 + random.below(7), *random.pick(&FAULTS))).collect()
        };
        check_founding([faults(), faults(), faults()], seed).await;
    }
}

#[tokio::test]
async fn of_two_instances_of_one_coordinator_one_is_a_founder_and_the_other_joins() {
    for seed in 0..vp_testkit::rounds(5, 20) {
        let root = tempfile::tempdir().unwrap();
        let objects = Objects::default();
        // This leader asks for no proof that the founder is terminated.
        let leader = Leader(AtomicU64::new(4));
        let [a, b] = ["i-a", "i-b"].map(|id| instance(root.path(), 1, id));
        let (a, b) = tokio::join!(
            start(&objects, &leader, &a, seed, Vec::new()),
            start(&objects, &leader, &b, seed + 7, Vec::new())
        );
        assert_eq!([a.member.min(b.member), a.member.max(b.member)], [1, 4], "seed {seed}");
    }
}

#[tokio::test]
async fn a_successor_gets_a_new_member_id_whenever_it_has_a_fault_and_never_a_second_disk() {
    for operation in 1..=8 {
        for fault in FAULTS {
            let root = tempfile::tempdir().unwrap();
            let objects = Objects::default();
            let old = start_founder(&objects, &instance(root.path(), 2, "i-old")).await;
            assert_eq!((old.member, old.first.is_some()), (2, true));
            let (new, leader) = (instance(root.path(), 2, "i-new"), Leader(AtomicU64::new(4)));
            let joined = start(&objects, &leader, &new, 5, vec![(operation, fault)]).await;
            assert!(joined.member >= 4 && joined.first.is_none(), "{joined:?}");
            assert!(!joined.members.is_empty(), "{joined:?}");
            let store = Store::without_faults(&objects);
            let claim =
                claims::read::<MemberClaim>(&store, &claim_key(2)).await.unwrap().unwrap().0;
            assert_eq!((claim.instance_id.as_str(), claim.member), ("i-new", joined.member));
            std::fs::remove_dir_all(&new.directory).unwrap();
            let emptied = acquire_identity(&store, &leader, &new).await;
            assert_refused(emptied, "Emptied { coordinator: 2");
        }
    }
}

async fn change_record(store: &Store, change: impl FnOnce(&mut ClusterRecord)) {
    let (mut record, etag) = claims::read::<ClusterRecord>(store, RECORD).await.unwrap().unwrap();
    change(&mut record);
    claims::write(store, RECORD, &record, Some(&etag)).await.unwrap();
}

#[tokio::test]
async fn a_disk_of_another_cluster_is_refused_and_one_from_before_a_restore_is_archived() {
    let root = tempfile::tempdir().unwrap();
    let objects = Objects::default();
    let me = instance(root.path(), 1, "i-1");
    let before = start_founder(&objects, &me).await;
    let foreign = InstanceInfo { cluster: "other".to_owned(), ..instance(root.path(), 1, "i-1") };
    let empty = Store::without_faults(&Objects::default());
    let refused = acquire_identity(&empty, &Leader::default(), &foreign).await;
    assert_refused(refused, "OtherCluster");
    let store = Store::without_faults(&objects);
    change_record(&store, |record| record.incarnation = "next".to_owned()).await;
    let after = start_founder(&objects, &me).await;
    assert_eq!((after.cluster_id.as_str(), after.member), ("test#next", 1));
    assert_ne!(before.cluster_id, after.cluster_id);
    let directories = std::fs::read_dir(root.path().join("i-1")).unwrap().count();
    assert_eq!(directories, 2, "the old disk is still there");
}

#[tokio::test]
async fn a_disk_that_is_lost_after_the_start_is_not_created_again() {
    let root = tempfile::tempdir().unwrap();
    let objects = Objects::default();
    let me = instance(root.path(), 1, "i-1");
    let identity = start_founder(&objects, &me).await;
    std::fs::remove_dir_all(&me.directory).unwrap();
    assert_refused(identity.open(&me.directory, 4000, ClusterMachine::new().0), "Emptied");
}

#[tokio::test]
async fn a_member_whose_state_was_not_the_majoritys_never_starts_again() {
    let root = tempfile::tempdir().unwrap();
    let objects = Objects::default();
    let me = instance(root.path(), 1, "i-1");
    start_founder(&objects, &me).await;
    mark_diverged(&me.directory, 7).unwrap();
    for _ in 0..2 {
        let store = Store::without_faults(&objects);
        let refused = acquire_identity(&store, &Leader::default(), &me).await;
        assert_refused(refused, "Diverged { coordinator: 1");
    }
}

#[tokio::test]
async fn a_cluster_and_a_state_with_newer_rules_are_refused() {
    let newer = format!("Newer {{ found: {}, known: {LATEST} }}", LATEST + 1);
    let root = tempfile::tempdir().unwrap();
    let objects = Objects::default();
    let me = instance(root.path(), 1, "i-1");
    start_founder(&objects, &me).await;
    let store = Store::without_faults(&objects);
    change_record(&store, |record| record.apply_version = LATEST + 1).await;
    assert_refused(acquire_identity(&store, &Leader::default(), &me).await, &newer);

    let state = ClusterState { apply_version: LATEST + 1, ..ClusterState::default() };
    let mut machine = ClusterMachine::new().0;
    assert_refused(machine.restore(&serde_json::to_vec(&state).unwrap()), &newer);
    assert_eq!(*machine.state(), ClusterState::default(), "it has not changed");
}

#[tokio::test]
async fn a_leader_writes_a_lost_record_again_and_nobody_founds_a_second_cluster() {
    let root = tempfile::tempdir().unwrap();
    let objects = Objects::default();
    let founder = instance(root.path(), 1, "i-1");
    let record = start_founder(&objects, &founder).await.record;
    let store = Store::without_faults(&objects);
    let nobody = Leader::default();
    let assert_waits = async |me: &InstanceInfo| {
        let started = acquire_identity(&store, &nobody, me);
        assert!(timeout(Duration::from_millis(200), started).await.is_err());
    };
    objects.lock().unwrap().remove(RECORD);
    assert_waits(&founder).await;
    assert_waits(&instance(root.path(), 2, "i-new")).await;
    assert!(!objects.lock().unwrap().contains_key(RECORD));
    // The whole bucket is empty, so only the disk shows that there is a cluster.
    let kept = std::mem::take(&mut *objects.lock().unwrap());
    assert_waits(&founder).await;
    assert!(objects.lock().unwrap().is_empty());
    *objects.lock().unwrap() = kept;

    let other = ClusterRecord { incarnation: "another".to_owned(), ..record.clone() };
    claims::write(&store, RECORD, &other, None).await.unwrap();
    let every = Duration::from_millis(100);
    let leads = watch_for_restore(Store::without_faults(&objects), record.clone(), every, || true);
    let leads = tokio::spawn(leads);
    let limit = Duration::from_secs(20);
    for is_deleted in [false, true] {
        if is_deleted {
            objects.lock().unwrap().remove(RECORD);
        }
        vp_testkit::wait_until("the leader's record is back", limit, async || {
            let found = claims::read::<ClusterRecord>(&store, RECORD).await.unwrap();
            found.filter(|(found, _)| *found == record)
        })
        .await;
    }
    let restored = Restored { key: "k".to_owned(), sha256: "s".to_owned(), unix_ms: 1, times: 1 };
    change_record(&store, |record| {
        *record = ClusterRecord { restored: Some(restored), ..other };
    })
    .await;
    timeout(limit, leads).await.expect("a restore ends it").unwrap();
}
