//! The region's certificates: a root created once and stored encrypted in the cluster's bucket, the
//! key-encryption key for the coordinators' user data, and operators' certificates.
//!
//! ```text
//! trust/seal.key               decrypts the root key; replaces a cloud's key service
//! trust/operators/RANK/        certificate.pem, key.pem: used by vpctl (admin by default)
//! trust/spark/                 spark-defaults.conf with Spark's secret: used by spark-submit
//! ```

use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use anyhow::Context;
use vp_cloud::s3::ObjectStore;
use vp_config::keys::ROOT;
use vp_config::user_data;
use vp_trust::{Authority, AuthorityError, Credentials, Rank, RootHash, SealingKey};

use super::{Record, RegionError};

/// An operator's certificate is valid for a year. It is renewed when it expires within this time.
const RENEW_S: u64 = 30 * 24 * 3600;

pub(super) const SPARK_FOLDER: &str = "trust/spark";

/// Values for the user data.
pub(super) struct Trust {
    pub root: RootHash,
    pub sealing_key: SealingKey,
}

impl Trust {
    /// For the user data. Nodes get only the root's hash, not the key-encryption key.
    pub(super) fn user_data(&self, coordinator: bool) -> user_data::Trust {
        let sealing_key = coordinator.then(|| self.sealing_key.to_base64());
        user_data::Trust {
            root_sha256: self.root.to_string(),
            sealing_key,
            certificate_lifetime_s: 3600,
        }
    }
}

/// Folder of an operator's certificate in a region's state folder.
pub(super) fn operator(state: &Path, rank: Rank) -> PathBuf {
    state.join("trust/operators").join(rank.as_str())
}

/// Creates what is missing. The key is stored first: a root without its key would be useless.
pub(super) async fn ensure(
    objects: &ObjectStore,
    record: &Record,
    state: &Path,
) -> Result<(Trust, bool), RegionError> {
    let (sealing_key, mut changed) = sealing_key(state)?;
    write_spark_secret(&state.join(SPARK_FOLDER), &sealing_key)
        .context("storing Spark's secret")?;
    let bucket = &record.buckets.cluster;
    let unsealed = |error: AuthorityError| RegionError::Malformed {
        path: PathBuf::from(ROOT),
        reason: vp_config::with_causes(&error),
    };
    let fresh = Authority::create(&record.name)
        .and_then(|authority| authority.seal(&sealing_key))
        .map_err(unsealed)?;
    let doing = "storing the cluster's root";
    changed |= objects.put_if(bucket, ROOT, None, fresh.into()).await.context(doing)?;
    let (sealed, _) = objects.get(bucket, ROOT).await.context(doing)?;
    let authority = Authority::open(&record.name, &sealed, &sealing_key, None).map_err(unsealed)?;
    for rank in Rank::ALL {
        changed |= ensure_operator(&authority, rank, &operator(state, rank))?;
    }
    Ok((Trust { root: authority.hash(), sealing_key }, changed))
}

fn ensure_operator(authority: &Authority, rank: Rank, folder: &Path) -> anyhow::Result<bool> {
    let now_s = vp_config::clock::unix_ms() / 1000;
    let good = |kept: &Credentials| {
        kept.root() == authority.hash()
            && kept.certificate().is_ok_and(|read| read.not_after > now_s + RENEW_S)
    };
    if Credentials::load(folder).is_ok_and(|kept| good(&kept)) {
        return Ok(false);
    }
    let made =
        authority.operator(rank, "dev", now_s).context("making an operator's certificate")?;
    made.save(folder).context("storing an operator's certificate")?;
    Ok(true)
}

fn write_spark_secret(folder: &Path, key: &SealingKey) -> std::io::Result<()> {
    let secret = key.derive_password("spark");
    let settings = format!("spark.authenticate true\nspark.authenticate.secret {secret}\n");
    std::fs::create_dir_all(folder)?;
    vp_config::files::replace(&folder.join("spark-defaults.conf"), settings.as_bytes())
}

/// The region's key, and whether this call has created it.
pub(super) fn sealing_key(state: &Path) -> Result<(SealingKey, bool), RegionError> {
    let folder = state.join("trust");
    let path = folder.join("seal.key");
    let doing = || format!("the key-encryption key {}", path.display());
    match std::fs::read_to_string(&path) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            std::fs::DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(folder)
                .with_context(doing)?;
            let key = SealingKey::generate().with_context(doing)?;
            vp_config::files::replace(&path, key.to_base64().as_bytes()).with_context(doing)?;
            Ok((key, true))
        }
        read => SealingKey::from_base64(&read.with_context(doing)?)
            .map(|key| (key, false))
            .map_err(|error| RegionError::Malformed { path, reason: error.to_string() }),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn only_coordinators_get_the_key_that_decrypts_the_root() {
        let trust =
            Trust { root: RootHash::of(b"root"), sealing_key: SealingKey::generate().unwrap() };
        assert_eq!(trust.user_data(true).sealing_key, Some(trust.sealing_key.to_base64()));
        assert_eq!(trust.user_data(false).sealing_key, None);
    }

    #[test]
    fn the_sealing_key_is_created_once_and_only_its_owner_can_read_it() {
        let folder = tempfile::tempdir().unwrap();
        let (first, made) = sealing_key(folder.path()).unwrap();
        let (again, made_again) = sealing_key(folder.path()).unwrap();
        assert_eq!((first.to_base64(), made, made_again), (again.to_base64(), true, false));
        let path = folder.path().join("trust/seal.key");
        let mode = std::fs::metadata(&path).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        std::fs::write(path, "half").unwrap();
        assert!(
            sealing_key(folder.path()).is_err(),
            "a damaged key is not replaced: the root would be lost with it"
        );
    }
}
