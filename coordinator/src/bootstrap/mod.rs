//! Determines which member this instance is, and whether it may vote. The first instances found the
//! cluster together: one conditional write decides the incarnation, and one more for each
//! coordinator decides which instance serves as that coordinator. Every later instance has an empty
//! disk and asks the leader for a new member id, because a voter without its log could vote twice
//! in a term and undo an acknowledged command. Each step depends only on the disk and the store, so
//! after a crash the instance repeats it.
//!
//! ```text
//! founder:     record ─> disk ─> claim (if absent) ─> serve
//! replacement: record ─> ask the leader ─> disk ─> claim (over the predecessor's) ─> serve
//! ```
//!
//! Why founders need no election: docs/internals/coordinators.md.

pub mod claims;
pub mod join_client;
pub mod joined_file;
pub mod saved_snapshot;

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    path::{Path, PathBuf},
    time::Duration,
};

use raft::eraftpb::Snapshot;
use ring::rand::{SecureRandom, SystemRandom};
use tracing::{error, info, warn};
use vp_cluster::{CoordinatorSlot, Zone, apply::version};
use vp_config::ports::COORDINATOR_PORT;
use vp_config::{user_data::Coordinator, with_causes};

use self::{
    claims::{ClaimError, Claims, ClusterRecord, MemberClaim, RECORD, claim_key},
    join_client::Join,
    saved_snapshot::SavedSnapshotError,
};
use crate::{
    raft::{
        Config, Machine, Node, NodeError, RaftHandle,
        peers::Network,
        storage::{self, DiskStore, StorageError, Store as _, StoreOptions, identity},
    },
    settings::Settings,
};

/// Interval of reading the cluster record while serving. It is long, because an idle cluster should
/// make few requests to S3. A restore waits for two of them.
pub const RECORD_INTERVAL: Duration = Duration::from_secs(20);

#[derive(Debug, thiserror::Error)]
pub enum BootstrapError {
    #[error("the data directory of this coordinator cannot be created or read")]
    Disk(#[from] StorageError),
    #[error("{path} cannot be written")]
    File { path: PathBuf, source: std::io::Error },
    /// It may have voted. Without its log it could vote again, for another candidate.
    #[error(
        "this instance is coordinator {coordinator}, but its log in {directory} is missing, \
         so it must not vote; terminate the instance, its successor joins under a new id"
    )]
    Emptied { coordinator: u32, directory: PathBuf },
    #[error(
        "the state of coordinator {coordinator} in {directory} differed from the majority's, \
         so it must not serve; terminate the instance, its successor copies the majority's state"
    )]
    Diverged { coordinator: u32, directory: PathBuf },
    #[error(
        "the data in {directory} belongs to member {found}, \
         but this instance has claimed to be member {claimed}"
    )]
    OtherMember { directory: PathBuf, found: u64, claimed: u64 },
    #[error("the data in {directory} belongs to cluster {found:?}, not to {wanted:?}")]
    OtherCluster { directory: PathBuf, found: String, wanted: String },
    #[error(
        "the cluster uses `apply` rules of version {found}, \
         but this binary knows only versions up to {known}: start a newer binary"
    )]
    Newer { found: u32, known: u32 },
    /// The only error that a retry can fix.
    #[error(transparent)]
    Claims(#[from] ClaimError),
}

/// This instance, and its data directory.
pub struct InstanceInfo {
    pub cluster: String,
    pub coordinator: u32,
    pub instance_id: String,
    pub directory: PathBuf,
    /// All coordinators of the user data: the founders, if the cluster does not exist yet.
    pub slots: BTreeMap<u32, CoordinatorSlot>,
    /// How long a restored cluster waits before it starts: all earlier leases must have expired.
    pub restore_wait: Duration,
    /// Delay between two attempts.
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
            directory: settings.data.clone(),
            slots: data.coordinators.iter().map(|peer| (peer.id, slot(peer))).collect(),
            // Two intervals, in which the last running member of the earlier incarnation reads the
            // new record, then the lease with its drift and margin
            // (docs/internals/fencing.md).
            restore_wait: 2 * RECORD_INTERVAL
                + Duration::from_millis(data.lease_ms + data.lease_ms / 100 + 250),
            again: Duration::from_secs(1),
        }
    }
}

/// This instance's membership, with the data directory that belongs to it.
#[derive(Debug)]
pub struct MemberIdentity {
    /// Name and incarnation.
    pub cluster_id: String,
    /// The record written when the cluster was founded.
    pub record: ClusterRecord,
    pub member: u64,
    /// Initial state of a founder whose log is empty.
    pub first: Option<Snapshot>,
    /// The other members' addresses when this one joined or was founded; the replicated state
    /// replaces them.
    pub members: BTreeMap<u64, SocketAddr>,
}

impl MemberIdentity {
    /// The identity stored in the data directory.
    pub fn identity(&self) -> storage::Identity {
        storage::Identity { cluster: self.cluster_id.clone(), member: self.member }
    }

    /// Opens the log; a founder's empty one starts with the founders' initial state.
    ///
    /// # Errors
    /// The log cannot be opened. A missing log is an error too, because it existed when the claim
    /// was written.
    pub fn open<M: Machine>(
        &self,
        directory: &Path,
        lease_ms: u64,
        machine: M,
    ) -> Result<Node<DiskStore, M>, NodeError> {
        let options = StoreOptions { must_exist: true, ..StoreOptions::default() };
        let mut store = DiskStore::open(directory, &self.identity(), options)?;
        if let Some(first) = self.first.as_ref().filter(|_| store.is_empty()) {
            store.install(first)?;
            info!(index = first.get_metadata().index, "log founded");
        }
        Node::new(Config { id: self.member, ..Config::for_lease(lease_ms) }, store, machine)
    }
}

/// Name and incarnation, as stored on disk and sent between members.
pub fn cluster_id(cluster: &str, incarnation: &str) -> String {
    format!("{cluster}#{incarnation}")
}

/// Repeats `step` until this instance has an identity. Waits while the store does not answer or
/// the leader refuses for now.
///
/// # Errors
/// The disk is not usable, or belongs to another instance. A retry would not help.
pub async fn acquire_identity(
    claims: &impl Claims,
    leader: &impl Join,
    me: &InstanceInfo,
) -> Result<MemberIdentity, BootstrapError> {
    let mut logged = None;
    loop {
        let waits = match step(claims, leader, me).await {
            Ok(StepResult::Ready(identity)) => return Ok(*identity),
            Ok(StepResult::Again) => continue,
            Ok(StepResult::Wait(reason)) => reason,
            Err(error @ BootstrapError::Claims(_)) => with_causes(&error),
            Err(error) => return Err(error),
        };
        if logged.as_ref() != Some(&waits) {
            warn!(
                coordinator = me.coordinator, reason = %waits,
                "waiting for a coordinator identity"
            );
            logged = Some(waits);
        }
        tokio::time::sleep(me.again).await;
    }
}

/// Returns when the cluster was restored as another incarnation: then this member must stop. If the
/// record was deleted or recreated without a restore, the leader writes it again: only a restore
/// may end a cluster that has a majority.
pub async fn watch_for_restore(
    claims: impl Claims,
    mine: ClusterRecord,
    every: Duration,
    leads: impl Fn() -> bool,
) {
    loop {
        tokio::time::sleep(every).await;
        let Ok(found) = claims::read::<ClusterRecord>(&claims, RECORD).await else { continue };
        let etag = match &found {
            Some((record, _)) if record.incarnation == mine.incarnation => continue,
            Some((record, _)) if record.restored.is_some() || !leads() => return,
            Some((_, etag)) => Some(etag.as_str()),
            None if leads() => None,
            None => continue,
        };
        warn!(key = RECORD, "the cluster record is gone: writing it again");
        if let Err(error) = claims::write(&claims, RECORD, &mine, etag).await {
            warn!(error = %with_causes(&error), "cluster record not written yet");
        }
    }
}

/// File next to the log of a member whose state differs from the majority's. It must not serve
/// again after a restart.
const DIVERGED: &str = "differs";

pub fn mark_diverged(directory: &Path, index: u64) -> Result<(), BootstrapError> {
    let path = directory.join(DIVERGED);
    vp_config::files::replace(&path, index.to_string().as_bytes())
        .map_err(|source| BootstrapError::File { path, source })
}

/// Takes this member out of service after a majority has contradicted its state at `index`: it
/// reports this to callers, and refuses to serve at its next start. The caller then calls
/// [`shut_down`].
pub fn quarantine(network: &Network, directory: &Path, index: u64) -> Result<(), BootstrapError> {
    network.set_diverged(index);
    mark_diverged(directory, index)?;
    error!(
        "this member's state differs from the majority's at the same index: \
         it stops serving, terminate its instance"
    );
    Ok(())
}

/// Stops the Raft task, whose end is `ended`. First hands leadership over, which avoids an
/// election. The task saves its state, which shortens the next start.
pub async fn shut_down(
    raft: &RaftHandle,
    ended: impl Future<Output = Result<(), NodeError>>,
) -> Result<(), NodeError> {
    raft.step_down().await;
    raft.stop();
    ended.await
}

enum StepResult {
    Ready(Box<MemberIdentity>),
    Again,
    Wait(String),
}

async fn step(
    claims: &impl Claims,
    leader: &impl Join,
    me: &InstanceInfo,
) -> Result<StepResult, BootstrapError> {
    let Some((record, _)) = claims::read::<ClusterRecord>(claims, RECORD).await? else {
        if let Some(reason) = founded_before(claims, me).await? {
            return Ok(StepResult::Wait(reason));
        }
        claims::write(claims, RECORD, &first_record(me), None).await?;
        return Ok(StepResult::Again);
    };
    if record.apply_version > version::LATEST {
        return Err(BootstrapError::Newer { found: record.apply_version, known: version::LATEST });
    }
    let id = cluster_id(&me.cluster, &record.incarnation);
    let disk = match identity::read(&me.directory)? {
        Some(found) if found.cluster == id => Some(found.member),
        Some(found) if found.cluster.starts_with(&format!("{}#", me.cluster)) => {
            archive_data_dir(&me.directory, &found)?;
            return Ok(StepResult::Again);
        }
        Some(found) => {
            return Err(BootstrapError::OtherCluster {
                directory: me.directory.clone(),
                found: found.cluster,
                wanted: id,
            });
        }
        None => None,
    };
    let kept = claims::read::<MemberClaim>(claims, &claim_key(me.coordinator)).await?;
    let claim = kept
        .as_ref()
        .map(|(claim, _)| claim)
        .filter(|claim| claim.incarnation == record.incarnation);
    let founder = record.founders.contains_key(&me.coordinator);
    match decide(disk, claim, &me.instance_id, founder) {
        NextStep::Found => {
            if record.restored.is_some() {
                tokio::time::sleep(me.restore_wait).await;
            }
            make_disk(me, &id, u64::from(me.coordinator))?;
        }
        // The log directory has no segments. The store would refuse it after the join, and each
        // join uses up an id.
        NextStep::Join if me.directory.join("log").exists() => {
            archive_data_dir(&me.directory, &storage::Identity { cluster: id, member: 0 })?;
        }
        NextStep::Join => match leader.join(&id).await {
            Ok(joined) => {
                joined_file::write(&me.directory, &joined)?;
                make_disk(me, &id, joined.member)?;
            }
            Err(reason) => return Ok(StepResult::Wait(format!("asked to join; {reason}"))),
        },
        NextStep::MemberClaim(member) => {
            let claim = MemberClaim {
                incarnation: record.incarnation,
                instance_id: me.instance_id.clone(),
                member,
            };
            claims::write(
                claims,
                &claim_key(me.coordinator),
                &claim,
                kept.as_ref().map(|(_, etag)| etag.as_str()),
            )
            .await?;
        }
        NextStep::Archive => {
            let was = storage::Identity { cluster: id, member: disk.unwrap_or_default() };
            archive_data_dir(&me.directory, &was)?;
        }
        NextStep::Serve(_) if me.directory.join(DIVERGED).exists() => {
            let coordinator = me.coordinator;
            let directory = me.directory.clone();
            return Err(BootstrapError::Diverged { coordinator, directory });
        }
        NextStep::Serve(member) => return serve(claims, me, &record, id, member).await,
        NextStep::Emptied => {
            let coordinator = me.coordinator;
            let directory = me.directory.clone();
            return Err(BootstrapError::Emptied { coordinator, directory });
        }
        NextStep::OtherMember { found, claimed } => {
            let directory = me.directory.clone();
            return Err(BootstrapError::OtherMember { directory, found, claimed });
        }
    }
    Ok(StepResult::Again)
}

/// Looks for traces of an existing cluster when its record is missing: a new cluster would lose
/// everything that the existing one has acknowledged.
async fn founded_before(
    claims: &impl Claims,
    me: &InstanceInfo,
) -> Result<Option<String>, BootstrapError> {
    let remedy =
        "a running leader writes it again, or an operator has to (docs/operating/lost-quorum.md)";
    if let Some(found) = identity::read(&me.directory)? {
        if !found.cluster.starts_with(&format!("{}#", me.cluster)) {
            return Err(BootstrapError::OtherCluster {
                directory: me.directory.clone(),
                found: found.cluster,
                wanted: me.cluster.clone(),
            });
        }
        return Ok(Some(format!(
            "{RECORD} is missing, but this disk belongs to a member of {}: {remedy}",
            found.cluster
        )));
    }
    for number in me.slots.keys() {
        if claims::read::<MemberClaim>(claims, &claim_key(*number)).await?.is_some() {
            return Ok(Some(format!(
                "{RECORD} is missing, but {} exists, so the cluster was founded before: {remedy}",
                claim_key(*number)
            )));
        }
    }
    Ok(None)
}

async fn serve(
    claims: &impl Claims,
    me: &InstanceInfo,
    record: &ClusterRecord,
    cluster_id: String,
    member: u64,
) -> Result<StepResult, BootstrapError> {
    let founder =
        member == u64::from(me.coordinator) && record.founders.contains_key(&me.coordinator);
    // A member with a log needs no initial state, and the snapshot it was founded on may have been
    // deleted.
    let begins = founder
        && DiskStore::open(
            &me.directory,
            &storage::Identity { cluster: cluster_id.clone(), member },
            StoreOptions::default(),
        )?
        .is_empty();
    let first = match begins {
        true => match saved_snapshot::first(claims, &me.cluster, record).await {
            Ok(first) => Some(first),
            Err(SavedSnapshotError::Claims(error)) => return Err(error.into()),
            // An operator has to correct it; nothing is lost meanwhile.
            Err(error) => return Ok(StepResult::Wait(error.to_string())),
        },
        false => None,
    };
    let at = |(number, slot): (&u32, &CoordinatorSlot)| {
        let address = SocketAddr::new(slot.address.parse().ok()?, COORDINATOR_PORT);
        Some((u64::from(*number), address))
    };
    let members = if founder {
        record.founders.iter().filter_map(at).collect()
    } else {
        joined_file::read(&me.directory, member)
    };
    info!(
        coordinator = me.coordinator, member, cluster = %cluster_id,
        "coordinator identity acquired"
    );
    Ok(StepResult::Ready(Box::new(MemberIdentity {
        cluster_id,
        record: record.clone(),
        member,
        first,
        members,
    })))
}

#[derive(Debug, PartialEq)]
enum NextStep {
    /// Create the data directory of a founder.
    Found,
    /// Ask the leader for a member id.
    Join,
    MemberClaim(u64),
    Serve(u64),
    /// Another member replaced this one before it served: move its data away.
    Archive,
    Emptied,
    OtherMember {
        found: u64,
        claimed: u64,
    },
}

/// The next step towards serving, from the member id on disk, the claim, and whether this
/// coordinator is a founder. The data directory is created before the claim is written. So a claim
/// of this instance without data means that the data was lost, and data without a claim has never
/// voted. Ids only grow: of two data directories for one coordinator the one with the higher id is
/// newer.
fn decide(disk: Option<u64>, claim: Option<&MemberClaim>, me: &str, founder: bool) -> NextStep {
    match (disk, claim) {
        (None, None) if founder => NextStep::Found,
        (None, None) => NextStep::Join,
        (Some(member), None) => NextStep::MemberClaim(member),
        (None, Some(claim)) if claim.instance_id == me => NextStep::Emptied,
        (None, Some(_)) => NextStep::Join,
        (Some(found), Some(claim)) if claim.instance_id == me && claim.member == found => {
            NextStep::Serve(found)
        }
        (Some(found), Some(claim)) if claim.instance_id == me => {
            NextStep::OtherMember { found, claimed: claim.member }
        }
        (Some(found), Some(claim)) if found > claim.member => NextStep::MemberClaim(found),
        (Some(_), Some(_)) => NextStep::Archive,
    }
}

fn first_record(me: &InstanceInfo) -> ClusterRecord {
    let mut random = [0; 8];
    // If this fails, the incarnation is all zeros, and only the name distinguishes clusters.
    let _ = SystemRandom::new().fill(&mut random);
    let incarnation = random.iter().map(|byte| format!("{byte:02x}")).collect();
    ClusterRecord {
        incarnation,
        founders: me.slots.clone(),
        apply_version: version::LATEST,
        restored: None,
    }
}

fn make_disk(me: &InstanceInfo, cluster_id: &str, member: u64) -> Result<(), StorageError> {
    let identity = storage::Identity { cluster: cluster_id.to_owned(), member };
    DiskStore::open(&me.directory, &identity, StoreOptions::default()).map(drop)
}

/// Renames the directory and deletes nothing, because an operator may want to inspect it.
fn archive_data_dir(directory: &Path, was: &storage::Identity) -> Result<(), BootstrapError> {
    let cause = |source| BootstrapError::File { path: directory.to_owned(), source };
    let name =
        directory.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
    let aside = |count: u32| {
        directory.with_file_name(format!(
            "{name}.{}-{}.{count}",
            was.cluster.replace('#', "-"),
            was.member
        ))
    };
    let free = (0..).map(aside).find(|path| !path.exists()).unwrap_or_else(|| aside(0));
    warn!(disk = %was, to = %free.display(), "data directory of another member archived");
    std::fs::rename(directory, &free).map_err(cause)?;
    let parent = directory.parent().unwrap_or(Path::new("."));
    std::fs::File::open(parent).and_then(|parent| parent.sync_all()).map_err(cause)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_serves_only_with_its_own_claim_and_the_disk_it_was_made_on() {
        let claim = |instance: &str, member| {
            Some(MemberClaim {
                incarnation: "x".to_owned(),
                instance_id: instance.to_owned(),
                member,
            })
        };
        for (disk, claimed, founder, wanted) in [
            (None, None, true, NextStep::Found),
            (Some(2), None, true, NextStep::MemberClaim(2)),
            (Some(2), claim("i-me", 2), true, NextStep::Serve(2)),
            (None, claim("i-me", 2), true, NextStep::Emptied),
            (None, claim("i-other", 2), true, NextStep::Join),
            (Some(2), claim("i-other", 2), true, NextStep::Archive),
            (Some(4), claim("i-other", 2), true, NextStep::MemberClaim(4)),
            (Some(4), claim("i-me", 4), true, NextStep::Serve(4)),
            (Some(4), claim("i-other", 5), true, NextStep::Archive),
            (Some(4), claim("i-me", 5), true, NextStep::OtherMember { found: 4, claimed: 5 }),
            (None, None, false, NextStep::Join),
            (Some(4), None, false, NextStep::MemberClaim(4)),
        ] {
            assert_eq!(
                decide(disk, claimed.as_ref(), "i-me", founder),
                wanted,
                "disk {disk:?}, claimed {claimed:?}"
            );
        }
    }
}
