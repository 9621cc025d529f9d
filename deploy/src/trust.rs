//! The cluster's root certificate. Its key is in S3, encrypted with the sealing key, which is in
//! Secrets Manager. An IAM user who may read both can issue operators' certificates.

use std::path::Path;

use vp_common::keys::{ROOT, sealing_key};
use vp_pki::authority::{OPERATOR_LIFETIME, SealedAuthority};
use vp_pki::{Authority, Certificate, Credentials, Name, Rank, Rotation, SealingKey};

use crate::{DeployError, Deployment};

/// Whether an operator's certificate has less than half of its lifetime left at the Unix time
/// `now_s`. The other half bridges an outage of AWS.
pub fn is_renewal_due(certificate: &Certificate, now_s: u64) -> bool {
    certificate.not_after < now_s + OPERATOR_LIFETIME.as_secs() / 2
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

    /// Makes sure that `directory` has a fresh certificate with the current roots, and returns
    /// whether it had to issue one. The audit log shows the operator as `name`.
    pub fn renew_operator(
        &self,
        rank: Rank,
        name: &str,
        directory: &Path,
    ) -> Result<bool, DeployError> {
        let now_s = vp_common::clock::unix_ms() / 1000;
        let owner = Name::operator(self.authority.cluster(), rank, name);
        let is_valid = |existing: Credentials| {
            let Ok(certificate) = existing.certificate() else { return false };
            existing.roots() == self.authority.hashes()
                && certificate.name == owner
                && !is_renewal_due(&certificate, now_s)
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
        let authority = Authority::open(&self.names.cluster, &sealed, &sealing_key);
        let authority = authority.map_err(|error| DeployError::unusable(ROOT, &error))?;
        Ok(Trust { authority, sealing_key })
    }

    /// Reads how far the root has been rotated. A cluster without a root has taken no step.
    pub async fn read_rotation(&self) -> Result<Rotation, DeployError> {
        let sealed =
            self.store.read::<SealedAuthority>(&self.names.buckets().cluster, ROOT).await?;
        Ok(sealed.map(|sealed| sealed.rotation).unwrap_or_default())
    }

    /// Stores the step after `from`, unless another operator has just done so. The caller must have
    /// checked that all instances have reached `from`.
    pub async fn advance_rotation(&self, from: Rotation) -> Result<(), DeployError> {
        let unusable = |error| DeployError::unusable(ROOT, &error);
        let bucket = self.names.buckets().cluster;
        let key = self.load_sealing_key().await?;
        loop {
            let (sealed, etag) = self.store.get(&bucket, ROOT).await?;
            let authority =
                Authority::open(&self.names.cluster, &sealed, &key).map_err(unusable)?;
            if authority.rotation() != from {
                return Ok(());
            }

            let sealed = authority.advance_rotation().and_then(|advanced| advanced.seal(&key));
            self.store.put_if(&bucket, ROOT, Some(&etag), sealed.map_err(unusable)?.into()).await?;
        }
    }

    /// Deletes the keys of a cluster that is down, so that [`Self::prepare`] creates new ones. The
    /// sealing key goes first, because otherwise it would be reused after an interruption.
    pub async fn discard_trust(&self) -> Result<(), DeployError> {
        self.secrets.delete(&sealing_key(&self.names.cluster)).await?;
        Ok(self.store.delete(&self.names.buckets().cluster, ROOT).await?)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_is_replaced_after_six_hours_for_another_person_and_in_a_rotation() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path();
        let authority = Authority::create("dev").unwrap();
        let mut trust = Trust { authority, sealing_key: SealingKey::generate().unwrap() };
        let renew = |trust: &Trust| trust.renew_operator(Rank::Admin, "ada", path).unwrap();

        for (name, age_h, is_replaced) in [("ada", 5, false), ("ada", 7, true), ("bob", 0, true)] {
            let issued_s = vp_common::clock::unix_ms() / 1000 - age_h * 3600;
            trust.authority.operator(Rank::Admin, name, issued_s).unwrap().save(path).unwrap();
            assert_eq!(renew(&trust), is_replaced, "{name}, {age_h} h");
        }
        for _ in 0..3 {
            assert!(!renew(&trust));
            trust.authority = trust.authority.advance_rotation().unwrap();
            assert!(renew(&trust));
        }
    }
}
