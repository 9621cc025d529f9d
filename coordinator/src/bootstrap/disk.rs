//! What a coordinator stores about its identity. The identity file is next to the data directory,
//! so it stays when that is archived.

use std::{
    collections::BTreeMap,
    fs,
    io::{self, ErrorKind},
    net::SocketAddr,
    path::{Path, PathBuf},
};

use raft::eraftpb::Snapshot;
use ring::rand::{SystemRandom, generate};
use serde::{Deserialize, Serialize};
use tracing::warn;

use super::{error::BootstrapError, record::ClusterRecord};
use crate::{
    raft::storage::{
        Identity, StorageError, Store as _,
        disk::{DiskStore, StoreOptions},
        identity,
    },
    state_machine::encode,
};

/// This instance's membership.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberIdentity {
    /// The cluster's name and incarnation.
    pub cluster_id: String,
    /// The sealed record of that incarnation.
    pub record: ClusterRecord,
    pub member: u64,
    /// The other members' addresses at the start, until the replicated state replaces them.
    pub members: BTreeMap<u64, SocketAddr>,
}

impl MemberIdentity {
    /// Returns the identity stored in the data directory.
    pub fn identity(&self) -> Identity {
        Identity { cluster: self.cluster_id.clone(), member: self.member }
    }
}

/// This file marks the log of a member whose state differs from the majority's.
const DIVERGED: &str = "differs";

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct IdentityFile {
    pub cluster: String,
    pub instance_id: String,
    pub stage: Stage,
}

/// A disk has either a nonce or a member id, so it cannot found the same member twice.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Stage {
    /// It keeps the draft, without disks, so that a restore continues if the record is deleted.
    Founding {
        nonce: u64,
        draft: ClusterRecord,
    },
    Member(MemberIdentity),
}

/// The disk behind a trait, so that the simulator can wipe it or let it fail.
pub trait Disk {
    /// Returns `None` if the disk is empty.
    fn load(&self) -> Result<Option<IdentityFile>, BootstrapError>;
    /// Replaces the file atomically and durably.
    fn save(&self, file: &IdentityFile) -> Result<(), BootstrapError>;
    /// Creates the log of a member that has never voted, in place of any other. A founder's log
    /// begins with `first`.
    fn create_log(&self, owner: &Identity, first: Option<&Snapshot>) -> Result<(), BootstrapError>;
    fn draw_nonce(&self) -> Result<u64, BootstrapError>;
}

/// The directory with a coordinator's log.
pub struct DataDirectory(pub PathBuf);

impl DataDirectory {
    /// Opens a member's log.
    ///
    /// # Errors
    /// The log is missing, damaged or another member's, or the member has diverged.
    pub fn open_log(&self, member: &MemberIdentity) -> Result<DiskStore, BootstrapError> {
        if self.0.join(DIVERGED).exists() {
            return Err(BootstrapError::Diverged { directory: self.0.clone() });
        }
        let options = StoreOptions { must_exist: true, ..StoreOptions::default() };
        Ok(DiskStore::open(&self.0, &member.identity(), options)?)
    }

    /// Keeps the log from being opened again, because a majority has another state at `index`.
    pub fn mark_diverged(&self, index: u64) -> Result<(), BootstrapError> {
        let path = self.0.join(DIVERGED);
        vp_common::files::replace(&path, index.to_string().as_bytes())
            .map_err(|source| StorageError::io("write", path, source).into())
    }

    fn identity_path(&self) -> PathBuf {
        self.0.with_added_extension("json")
    }

    /// Renames the directory and deletes nothing, because an operator may want to inspect it.
    fn archive(&self) -> io::Result<()> {
        let owner = match identity::read(&self.0) {
            Ok(Some(owner)) => format!("{}-{}", owner.cluster.replace('#', "-"), owner.member),
            _ => "unknown".to_owned(),
        };
        let mut paths =
            (0..u32::MAX).map(|count| self.0.with_added_extension(format!("{owner}.{count}")));
        let free = paths.find(|path| !path.exists()).ok_or(ErrorKind::AlreadyExists)?;

        warn!(to = %free.display(), "data directory of another member archived");
        fs::rename(&self.0, &free)?;
        fs::File::open(self.0.parent().unwrap_or(Path::new(".")))?.sync_all()
    }
}

impl Disk for DataDirectory {
    fn load(&self) -> Result<Option<IdentityFile>, BootstrapError> {
        let path = self.identity_path();
        match fs::read(&path) {
            Ok(bytes) => serde_json::from_slice(&bytes).map(Some).map_err(|error| {
                StorageError::damaged(path, error.column(), error.to_string()).into()
            }),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(source) => Err(StorageError::io("read", path, source).into()),
        }
    }

    fn save(&self, file: &IdentityFile) -> Result<(), BootstrapError> {
        let path = self.identity_path();
        fs::create_dir_all(&self.0)
            .and_then(|()| vp_common::files::replace(&path, &encode(file)))
            .map_err(|source| StorageError::io("write", path, source).into())
    }

    fn create_log(&self, owner: &Identity, first: Option<&Snapshot>) -> Result<(), BootstrapError> {
        let open = || DiskStore::open(&self.0, owner, StoreOptions::default());
        let mut store = match open() {
            Ok(store) => store,
            // These say nothing about the content, and archiving at each start would fill the disk.
            Err(
                error @ (StorageError::Io { .. }
                | StorageError::InUse { .. }
                | StorageError::Cache(_)),
            ) => {
                return Err(error.into());
            }
            Err(_) => {
                self.archive().map_err(|source| StorageError::io("archive", &self.0, source))?;
                open()?
            }
        };

        if let Some(first) = first.filter(|_| store.is_empty()) {
            store.install(first)?;
        }
        Ok(())
    }

    fn draw_nonce(&self) -> Result<u64, BootstrapError> {
        let random = generate(&SystemRandom::new()).map_err(|_| BootstrapError::NoRandomness)?;
        Ok(u64::from_le_bytes(random.expose()))
    }
}
