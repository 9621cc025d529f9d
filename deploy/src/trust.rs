//! The cluster's root certificate. Its key is in S3, encrypted with the sealing key, which is in
//! Secrets Manager. An IAM user who may read both can issue operators' certificates.

use std::path::Path;

use vp_config::keys::{ROOT, sealing_key};
use vp_trust::{Authority, Credentials, Rank, SealingKey};

use crate::{DeployError, Deployment};

/// An operator's certificate is valid for a year. It is renewed when it expires within this time.
const RENEWAL_PERIOD_S: u64 = 30 * 24 * 3600;

/// Returns the end of a certificate's validity in Unix seconds, if it is less than a month after
/// `now_s`.
pub fn expires_soon(credentials: &Credentials, now_s: u64) -> Option<u64> {
    let not_after = credentials.certificate().map_or(0, |certificate| certificate.not_after);
    (not_after <= now_s + RENEWAL_PERIOD_S).then_some(not_after)
}

/// The secrets from which all certificates and passwords of a cluster are derived.
pub struct Trust {
    pub authority: Authority,
    pub sealing_key: SealingKey,
}

impl Trust {
    /// Derives the same password that the leader gives to the role `redis`.
    pub fn redis_password(&self) -> String {
        self.sealing_key.derive_password("redis")
    }

    /// Makes sure that `directory` has a certificate that is valid for another month, and returns
    /// whether it had to issue one. The cluster's events show the operator as `name`.
    pub fn renew_operator(
        &self,
        rank: Rank,
        name: &str,
        directory: &Path,
    ) -> Result<bool, DeployError> {
        let now_s = vp_config::clock::unix_ms() / 1000;
        let is_valid = |existing: Credentials| {
            existing.root() == self.authority.hash() && expires_soon(&existing, now_s).is_none()
        };
        if Credentials::load(directory).is_ok_and(is_valid) {
            return Ok(false);
        }

        let path = directory.display().to_string();
        let credentials = self
            .authority
            .operator(rank, name, now_s)
            .map_err(|error| DeployError::unusable(&path, &error))?;
        credentials.save(directory).map_err(|error| DeployError::unusable(path, &error))?;
        Ok(true)
    }
}

impl Deployment {
    /// Reads what [`Self::prepare`] has stored.
    pub async fn load_trust(&self) -> Result<Trust, DeployError> {
        let sealing_key = self.load_sealing_key().await?;
        let (sealed, _) = self.store.get(&self.names.buckets().cluster, ROOT).await?;
        let authority = Authority::open(&self.names.cluster, &sealed, &sealing_key, None);
        let authority = authority.map_err(|error| DeployError::unusable(ROOT, &error))?;
        Ok(Trust { authority, sealing_key })
    }

    /// The key is stored first, because a root without its key would be useless.
    pub(crate) async fn create_trust(&self) -> Result<(), DeployError> {
        let cluster = &self.names.cluster;
        let bucket = self.names.buckets().cluster;
        if self.store.find(&bucket, ROOT).await?.is_some() {
            return Ok(());
        }

        let key = SealingKey::generate().map_err(|error| DeployError::unusable(ROOT, &error))?;
        let stored = self.secrets.get_or_create(&sealing_key(cluster), &key.to_base64()).await?;
        let key = SealingKey::from_base64(&stored)
            .map_err(|error| DeployError::unusable(ROOT, &error))?;

        let sealed = Authority::create(cluster).and_then(|authority| authority.seal(&key));
        let sealed = sealed.map_err(|error| DeployError::unusable(ROOT, &error))?;
        self.store.put_if(&bucket, ROOT, None, sealed.into()).await?;
        Ok(())
    }

    async fn load_sealing_key(&self) -> Result<SealingKey, DeployError> {
        let name = sealing_key(&self.names.cluster);
        let key = SealingKey::from_base64(&self.secrets.get(&name).await?);
        key.map_err(|error| DeployError::unusable(name, &error))
    }
}
