//! The files of one version of vp, and their upload. Each is stored under the hash of its content,
//! so it is uploaded once.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use digest_io::IoWrapper;
use futures::{StreamExt, TryStreamExt, stream};
use sha2::{Digest, Sha256};
use vp_aws::snapshots::BLOCK_BYTES;
use vp_cluster::apply::version;
use vp_jobs::recipe::{self, RecipeSource};

use crate::deployment::Deployment;
use crate::error::DeployError;
use crate::progress::Progress;

/// A release has its apply version in this file. The cluster bucket has the version in force under
/// the same name, so that it is known without a leader and after `down`.
const APPLY_VERSION: &str = "apply-version";
const DISK: &str = "disk.img";
const ZIPS: [&str; 2] = ["ingest.zip", "publish.zip"];
const SAMPLE: &str = "sample.mp4";
const RECIPES: &str = "recipes";
/// The number is low, because uploads from outside AWS stall with many connections.
const CONCURRENT_BLOCKS: usize = 8;
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(1200);

/// A directory that `make release` has filled.
#[derive(Debug, Clone)]
pub struct Release {
    /// The newest apply version that its binaries support.
    pub apply_version: u32,
    pub recipes: Vec<RecipeSource>,
    directory: PathBuf,
    disk_hash: String,
    zips_hash: String,
}

impl Release {
    /// Hashes the release's files, which takes seconds.
    ///
    /// # Errors
    /// Fails if a file is missing or unreadable.
    pub fn open(directory: &Path) -> Result<Self, DeployError> {
        // A missing sample would otherwise be noticed only at the end of a deployment.
        hash_files(directory, &[SAMPLE])?;
        let recipes = recipe::read_directory(&directory.join(RECIPES))
            .map_err(|error| DeployError::unusable(directory.display().to_string(), &error))?;
        Ok(Self {
            apply_version: read_number(&directory.join(APPLY_VERSION))?,
            directory: directory.to_owned(),
            disk_hash: hash_files(directory, &[DISK])?,
            zips_hash: hash_files(directory, &ZIPS)?,
            recipes,
        })
    }

    /// Returns the prefix of the Lambdas' zips in the cluster bucket.
    pub fn lambdas(&self) -> String {
        format!("lambdas/{}", self.zips_hash)
    }

    /// Returns the path of a short video with which a new cluster is tested.
    pub fn sample(&self) -> PathBuf {
        self.directory.join(SAMPLE)
    }
}

fn read_number(path: &Path) -> Result<u32, DeployError> {
    let what = path.display().to_string();
    let text =
        std::fs::read_to_string(path).map_err(|error| DeployError::unusable(&what, &error))?;
    text.trim().parse().map_err(|error| DeployError::unusable(what, &error))
}

/// Returns the first 20 hex digits of the SHA-256 of the concatenated files.
fn hash_files(directory: &Path, names: &[&str]) -> Result<String, DeployError> {
    let mut hasher = IoWrapper(Sha256::new());
    for name in names {
        let path = directory.join(name);
        File::open(&path)
            .and_then(|mut file| io::copy(&mut file, &mut hasher))
            .map_err(|error| DeployError::unusable(path.display().to_string(), &error))?;
    }
    Ok(hex::encode(&hasher.0.finalize()[..10]))
}

impl Deployment {
    /// Returns the name of the cluster's image with this hash.
    pub(crate) fn image_name(&self, hash: &str) -> String {
        format!("vp/{}/{hash}", self.names.cluster)
    }

    /// Each step of a root rotation has its own image of the same disk. So the ordinary rollout
    /// replaces all instances, and an instance's image tells which roots it trusts.
    async fn name_image_of(&self, release: &Release) -> Result<String, DeployError> {
        let steps = self.read_rotation().await?.steps;
        let name = self.image_name(&format!("{}-{steps}", release.disk_hash));
        Ok(version::label_image(&name, release.apply_version))
    }

    /// Returns the apply version in force, or `None` if no cluster has used the buckets yet.
    ///
    /// # Errors
    /// The cluster's bucket cannot be read, or the record is damaged.
    pub async fn read_apply_version(&self) -> Result<Option<u32>, DeployError> {
        Ok(self.store.read(&self.names.buckets().cluster, APPLY_VERSION).await?)
    }

    /// Records that this apply version is in force, so that older releases are refused.
    ///
    /// # Errors
    /// The cluster's bucket cannot be written.
    pub async fn record_apply_version(&self, apply_version: u32) -> Result<(), DeployError> {
        Ok(self.cluster_store().write(APPLY_VERSION, &apply_version).await?)
    }

    /// Returns the id of the release's machine image, or `None` if it is not uploaded yet.
    pub async fn find_image(&self, release: &Release) -> Result<Option<String>, DeployError> {
        Ok(self.compute.find_images(&self.name_image_of(release).await?).await?.pop())
    }

    /// Uploads what is missing, and returns the id of the image.
    pub async fn upload(
        &self,
        release: &Release,
        progress: Progress<'_>,
    ) -> Result<String, DeployError> {
        let bucket = self.names.buckets().cluster;
        let lambdas = release.lambdas();
        let stored = self.store.list(&bucket, &lambdas).await?;
        for name in ZIPS {
            if stored.iter().any(|object| object.key.ends_with(name)) {
                continue;
            }
            progress(name);
            let key = format!("{lambdas}/{name}");
            let path = release.directory.join(name);
            self.store
                .upload_file(&bucket, &key, &path, "application/zip", &[].into(), &mut |_| ())
                .await?;
        }

        let name = self.name_image_of(release).await?;
        let same_disk = self.image_name(&format!("{}-*", release.disk_hash));
        if let Some(snapshot) = self.compute.find_image_snapshot(&same_disk).await? {
            return Ok(self.compute.ensure_image(&name, Some(&snapshot)).await?);
        }
        let snapshot = self.upload_disk(&release.directory.join(DISK), progress).await?;
        progress("waiting for the snapshot");
        self.wait_for_snapshot(&snapshot).await?;
        Ok(self.compute.ensure_image(&name, Some(&snapshot)).await?)
    }

    /// Returns the snapshot's id. Blocks of zeros are sent too, because on an encrypted volume a
    /// missing block reads as random bytes.
    async fn upload_disk(
        &self,
        path: &Path,
        progress: Progress<'_>,
    ) -> Result<String, DeployError> {
        let unreadable = |error| DeployError::unusable(path.display().to_string(), &error);
        let mut file = File::open(path).map_err(unreadable)?;
        let bytes = file.metadata().map_err(unreadable)?.len();
        let size_gib = bytes.div_ceil(1 << 30).try_into().unwrap_or(u32::MAX);
        let snapshot = &self.snapshots.start(&self.names.cluster, size_gib).await?;

        let block_count = i32::try_from(bytes.div_ceil(BLOCK_BYTES as u64)).unwrap_or(i32::MAX);
        let uploads = stream::iter(0..block_count).map(|index| {
            let tenths_done = 10 * i64::from(index) / i64::from(block_count);
            progress(&format!("disk, {} %", 10 * tenths_done));
            let mut block = Vec::with_capacity(BLOCK_BYTES);
            let read = file.by_ref().take(BLOCK_BYTES as u64).read_to_end(&mut block);
            async move {
                read.map_err(unreadable)?;
                block.resize(BLOCK_BYTES, 0);
                let hash = Sha256::digest(&block);
                self.snapshots.put(snapshot, index, block, &hash).await?;
                Ok::<_, DeployError>(())
            }
        });
        uploads.buffer_unordered(CONCURRENT_BLOCKS).try_collect::<()>().await?;

        self.snapshots.complete(snapshot, block_count).await?;
        Ok(snapshot.clone())
    }

    /// Waits until a snapshot is usable. EC2 may not even list a new one for minutes.
    async fn wait_for_snapshot(&self, snapshot: &str) -> Result<(), DeployError> {
        let started = Instant::now();
        let reason = loop {
            let snapshots = self.compute.snapshots(&self.names.cluster).await?;
            match snapshots
                .into_iter()
                .find(|(id, _)| id == snapshot)
                .and_then(|(_, is_usable)| is_usable)
            {
                Some(true) => return Ok(()),
                Some(false) => break "EBS has refused it",
                None if started.elapsed() > SNAPSHOT_TIMEOUT => break "EBS has not finished it",
                None => tokio::time::sleep(Duration::from_secs(5)).await,
            }
        };
        Err(DeployError::Unusable { what: snapshot.to_owned(), reason: reason.to_owned() })
    }
}
