//! Determines which member this instance is. A voter without its log could vote twice in a term and
//! undo an acknowledged command, so a member id belongs to one disk. An empty disk has two ways to
//! get one, and neither trusts S3 to remember anything:
//!
//! ```text
//! founder:   nonce on disk ─> nonce in the draft ─> sealed ─> log ─> id in place of the nonce
//! successor: the sealed record names another disk ─> new id from the leader ─> log ─> id on disk
//! ```
//!
//! Each step starts from the disk and the record, so after a crash the instance repeats it. See
//! docs/internals/coordinators.md.

pub mod disk;
mod error;
pub mod join_client;
pub mod record;
pub mod saved_snapshot;

use std::{collections::BTreeMap, net::SocketAddr, time::Duration};

use raft::eraftpb::Snapshot;
use tracing::{info, warn};
use vp_cluster::{CoordinatorSlot, Zone, apply::version, failure_detector::expired_after_ms};
use vp_common::{ports::COORDINATOR_PORT, user_data::Coordinator, with_causes};

pub use self::{disk::MemberIdentity, error::BootstrapError};
use self::{
    disk::{Disk, IdentityFile, Stage},
    join_client::{Join, Joined},
    record::{ClusterRecord, FounderDisk, RecordStore, Validity},
};
use crate::{raft::RaftHandle, settings::Settings};

/// A member reads the cluster record only this often, because an idle cluster should make few
/// requests to S3. A restore waits for two of them.
pub const RECORD_INTERVAL: Duration = Duration::from_secs(20);

/// This instance, as its user data describe it.
pub struct InstanceInfo {
    pub cluster: String,
    pub coordinator: u32,
    pub instance_id: String,
    /// All coordinators of the user data: the founders, if the cluster does not exist yet.
    pub slots: BTreeMap<u32, CoordinatorSlot>,
    /// A restored cluster waits this long before it starts, so that all earlier leases expire.
    pub restore_wait: Duration,
    /// The delay between two attempts.
    pub again: Duration,
}

impl InstanceInfo {
    pub fn new(settings: &Settings) -> Self {
        let data = &settings.user_data;
        let slot = |peer: &Coordinator| CoordinatorSlot {
            address: peer.address.to_string(),
            zone: Zone(peer.zone.clone()),
            group: peer.group.clone(),
        };
        Self {
            cluster: data.cluster.clone(),
            coordinator: settings.me.id,
            instance_id: settings.instance_id.clone(),
            slots: data.coordinators.iter().map(|peer| (peer.id, slot(peer))).collect(),
            // The last running member of the earlier incarnation reads the new record within two
            // intervals. Then its leases must expire (docs/internals/fencing.md).
            restore_wait: 2 * RECORD_INTERVAL
                + Duration::from_millis(expired_after_ms(data.lease_ms)),
            again: Duration::from_secs(1),
        }
    }
}

/// Joins name and incarnation, as stored on disk and sent between members.
pub fn cluster_id(cluster: &str, incarnation: &str) -> String {
    format!("{cluster}#{incarnation}")
}

enum Progress {
    /// The identity and its log are on the disk.
    Ready(Box<MemberIdentity>),
    /// The next step can follow at once.
    Again,
    /// The next step follows after [`InstanceInfo::again`], for this reason.
    Wait(String),
}

/// One start of a coordinator, until it has an identity.
pub struct Bootstrap<'a, S, J, D> {
    store: &'a S,
    leader: &'a J,
    disk: &'a D,
    me: &'a InstanceInfo,
    /// For at least this long, the draft has named this disk.
    waited: Duration,
}

impl<'a, S: RecordStore, J: Join, D: Disk> Bootstrap<'a, S, J, D> {
    pub fn new(store: &'a S, leader: &'a J, disk: &'a D, me: &'a InstanceInfo) -> Self {
        Self { store, leader, disk, me, waited: Duration::ZERO }
    }

    /// Takes steps until this instance has an identity. `sleep` is the caller's timer.
    ///
    /// # Errors
    /// The disk is not usable, or this binary is too old. A retry would not help.
    pub async fn acquire_identity<F: Future<Output = ()>>(
        mut self,
        sleep: impl Fn(Duration) -> F,
    ) -> Result<MemberIdentity, BootstrapError> {
        let mut logged = None;
        loop {
            let reason = match self.step().await {
                Ok(Progress::Ready(identity)) => return Ok(*identity),
                Ok(Progress::Again) => continue,
                Ok(Progress::Wait(reason)) => reason,
                Err(error @ BootstrapError::Record(_)) => with_causes(&error),
                Err(error) => return Err(error),
            };
            if logged.as_ref() != Some(&reason) {
                info!(%reason, "waiting for a coordinator identity");
                logged = Some(reason);
            }
            sleep(self.me.again).await;
        }
    }

    async fn step(&mut self) -> Result<Progress, BootstrapError> {
        let (published, etag) = record::read(self.store).await?.unzip();
        let mut record = published.unwrap_or_else(|| ClusterRecord {
            founders: self.me.slots.clone(),
            apply_version: version::LATEST,
            ..ClusterRecord::default()
        });

        let nonce = match self.load_stage()? {
            Some(Stage::Member(identity)) if !record.supersedes(&identity.record) => {
                return Ok(Progress::Ready(Box::new(identity)));
            }
            Some(Stage::Founding { nonce, draft }) if !record.supersedes(&draft) => {
                if draft.supersedes(&record) {
                    record = draft;
                }
                Some(nonce)
            }
            _ => None,
        };
        if record.apply_version > version::LATEST {
            return Err(BootstrapError::Newer {
                found: record.apply_version,
                known: version::LATEST,
            });
        }

        let instance_id = self.me.instance_id.clone();
        let own_disk = nonce.map(|nonce| FounderDisk { instance_id, nonce });
        let Some(incarnation) = &record.incarnation else {
            return self.advance_draft(record, etag.as_deref(), own_disk).await;
        };

        let cluster_id = cluster_id(&self.me.cluster, incarnation);
        let named_disk = record.disks.get(&self.me.coordinator);
        if named_disk.is_some_and(|named| Some(named) == own_disk.as_ref()) {
            return self.become_founder(cluster_id, record).await;
        }
        match self.leader.join(&cluster_id).await {
            Ok(Joined { member, members }) => {
                self.become_member(MemberIdentity { cluster_id, record, member, members }, None)
            }
            Err(reason) => Ok(Progress::Wait(format!("asked to join; {reason}"))),
        }
    }

    /// Enters this disk into the draft, in place of any predecessor's, and seals a complete draft.
    async fn advance_draft(
        &mut self,
        mut draft: ClusterRecord,
        etag: Option<&str>,
        own_disk: Option<FounderDisk>,
    ) -> Result<Progress, BootstrapError> {
        let number = self.me.coordinator;
        if !draft.founders.contains_key(&number) {
            return Ok(Progress::Wait("the founders have not started yet".to_owned()));
        }
        // Only a leader writes the status, and an empty cluster must not take its cluster's place.
        if draft.restored.is_none() && self.store.get(vp_common::keys::STATUS).await?.is_some() {
            let reason = "the cluster record is gone; unless a member writes it again, restore a \
                          snapshot";
            return Ok(Progress::Wait(reason.to_owned()));
        }
        let Some(own_disk) = own_disk else {
            draft.disks.clear();
            self.save_stage(Stage::Founding { nonce: self.disk.draw_nonce()?, draft })?;
            return Ok(Progress::Again);
        };

        if draft.disks.get(&number) != Some(&own_disk) {
            draft.disks.insert(number, own_disk);
            self.waited = Duration::ZERO;
        } else if draft.is_complete(self.waited >= self.me.restore_wait) {
            record::seal(&mut draft);
        } else {
            self.waited += self.me.again;
            return Ok(Progress::Wait(format!(
                "of the founders {:?}, {:?} have started",
                draft.founders.keys(),
                draft.disks.keys()
            )));
        }
        record::write(self.store, &draft, etag).await?;
        Ok(Progress::Again)
    }

    /// Becomes one of the first voters of a sealed record that names this disk.
    async fn become_founder(
        &self,
        cluster_id: String,
        record: ClusterRecord,
    ) -> Result<Progress, BootstrapError> {
        let first = match saved_snapshot::build_first(self.store, &self.me.cluster, &record).await {
            Ok(first) => first,
            // An operator can repeat the restore, and nothing is lost meanwhile.
            Err(error) => return Ok(Progress::Wait(with_causes(&error))),
        };

        let to_address = |(number, slot): (&u32, &CoordinatorSlot)| {
            let address = SocketAddr::new(slot.address.parse().ok()?, COORDINATOR_PORT);
            Some((u64::from(*number), address))
        };
        let members = record.founders.iter().filter_map(to_address).collect();
        let member = u64::from(self.me.coordinator);
        self.become_member(MemberIdentity { cluster_id, record, member, members }, Some(&first))
    }

    /// The log comes first, so an id without a log always means that the log was lost.
    fn become_member(
        &self,
        identity: MemberIdentity,
        first: Option<&Snapshot>,
    ) -> Result<Progress, BootstrapError> {
        self.disk.create_log(&identity.identity(), first)?;
        self.save_stage(Stage::Member(identity.clone()))?;
        info!(member = identity.member, cluster = identity.cluster_id, "log created");
        Ok(Progress::Ready(Box::new(identity)))
    }

    /// A disk that another instance has written counts as empty, because it may be an old copy.
    fn load_stage(&self) -> Result<Option<Stage>, BootstrapError> {
        let Some(file) = self.disk.load()? else { return Ok(None) };
        if file.cluster != self.me.cluster {
            let wanted = self.me.cluster.clone();
            return Err(BootstrapError::OtherCluster { found: file.cluster, wanted });
        }
        Ok((file.instance_id == self.me.instance_id).then_some(file.stage))
    }

    fn save_stage(&self, stage: Stage) -> Result<(), BootstrapError> {
        let cluster = self.me.cluster.clone();
        let instance_id = self.me.instance_id.clone();
        self.disk.save(&IdentityFile { cluster, instance_id, stage })
    }
}

/// Keeps a member's record in S3, and returns when a restore supersedes it. Then the member must
/// stop. `sleep` is the caller's timer.
pub async fn watch_for_restore<F: Future<Output = ()>>(
    store: impl RecordStore,
    own: ClusterRecord,
    raft: RaftHandle,
    sleep: impl Fn(Duration) -> F,
) {
    loop {
        sleep(RECORD_INTERVAL).await;
        match record::maintain(&store, &own, raft.status().leads()).await {
            Ok(Validity::Current) => {}
            Ok(Validity::Superseded) => return,
            Err(error) => warn!(error = %with_causes(&error), "cluster record not checked"),
        }
    }
}
