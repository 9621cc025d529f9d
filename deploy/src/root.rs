//! The cluster's root certificate. Its key is in S3, encrypted with the sealing key, which is in
//! Secrets Manager. An IAM user who may read both can issue operators' certificates.

use vp_common::keys::{ROOT, sealing_key};
use vp_pki::authority::SealedAuthority;
use vp_pki::{Authority, Rotation, SealingKey, Stage};

use crate::deployment::Deployment;
use crate::error::DeployError;
use crate::trust::Trust;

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

/// Returns a warning while two roots are trusted, so that a rotation is not forgotten halfway.
pub fn remind_of_rotation(rotation: Rotation) -> Option<String> {
    if rotation.stage() == Stage::Settled {
        return None;
    }
    let next = name_step(rotation.next().stage());
    Some(format!("The old root is still trusted. `vpctl cloud rotate-root {next}` comes next."))
}

/// Returns the name of the step that leads to a stage.
pub(crate) fn name_step(stage: Stage) -> &'static str {
    match stage {
        Stage::Added => "add",
        Stage::Switched => "switch",
        Stage::Settled => "retire",
    }
}
