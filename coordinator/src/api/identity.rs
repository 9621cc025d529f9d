//! Verifies that a caller is an instance of this cluster: by the instance identity document, its
//! signature, and EC2.

use base64::{Engine, engine::general_purpose::STANDARD};
use ring::signature::{RSA_PKCS1_2048_8192_SHA256, UnparsedPublicKey};
use serde::Deserialize;
use vp_cloud::ec2::{Compute, Instance, InstanceState};
use vp_cluster::{ExternalText, JoinRefusal};

/// The fields of a region's signed document that are checked here.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Document {
    instance_id: String,
    region: String,
    private_ip: String,
}

impl Document {
    /// Parses a document; the signature is checked separately.
    pub fn read(text: &str) -> Result<Self, JoinRefusal> {
        serde_json::from_str(text)
            .map_err(|error| JoinRefusal::UnreadableDocument { error: ExternalText::new(error) })
    }
}

fn other_instance(document: String, claim: &str) -> JoinRefusal {
    JoinRefusal::OtherInstance {
        document: ExternalText::new(document),
        claim: ExternalText::new(claim),
    }
}

#[derive(Clone)]
pub struct Verifier {
    /// RSAPublicKey DER (PKCS#1).
    pub public_key: Vec<u8>,
    pub cluster: String,
    pub region: String,
    /// The Auto Scaling groups whose instances are admitted.
    pub groups: Vec<String>,
    pub compute: Compute,
}

pub struct EnrollmentClaim<'a> {
    pub cluster: &'a str,
    pub instance_id: &'a str,
    pub address: &'a str,
    pub document: &'a str,
    pub signature: &'a str,
}

impl Verifier {
    pub fn verify_cluster(&self, name: &str) -> Result<(), JoinRefusal> {
        if name == self.cluster {
            return Ok(());
        }
        let (given, ours) = (ExternalText::new(name), self.cluster.clone());
        Err(JoinRefusal::OtherCluster { given, ours })
    }

    /// Checks the document's signature and content, without network calls.
    pub fn verify_document(&self, claim: &EnrollmentClaim<'_>) -> Result<(), JoinRefusal> {
        self.verify_cluster(claim.cluster)?;
        let compact: String = claim.signature.split_whitespace().collect();
        let signature = STANDARD.decode(compact).map_err(|_| JoinRefusal::ForgedDocument)?;
        let key = UnparsedPublicKey::new(&RSA_PKCS1_2048_8192_SHA256, &self.public_key);
        key.verify(claim.document.as_bytes(), &signature)
            .map_err(|_| JoinRefusal::ForgedDocument)?;
        let document = Document::read(claim.document)?;
        if document.instance_id != claim.instance_id {
            return Err(other_instance(document.instance_id, claim.instance_id));
        }
        if document.region != self.region {
            return Err(JoinRefusal::OtherRegion {
                document: ExternalText::new(document.region),
                ours: self.region.clone(),
            });
        }
        if document.private_ip != claim.address {
            return Err(other_instance(
                format!("an instance at {}", document.private_ip),
                claim.address,
            ));
        }
        Ok(())
    }

    /// Checks with EC2 that the instance runs, belongs to one of the groups and has this address.
    pub async fn look_up(&self, instance_id: &str, address: &str) -> Result<Instance, JoinRefusal> {
        let asked = self.compute.describe_instance(instance_id).await;
        let instance = asked.map_err(|error| match error {
            error if error.is_not_found() => {
                JoinRefusal::UnknownInstance { instance: ExternalText::new(instance_id) }
            }
            error => JoinRefusal::TryLater {
                error: ExternalText::new(format_args!("the call to EC2 failed: {error}")),
            },
        })?;
        if !matches!(instance.state, InstanceState::Running | InstanceState::Pending) {
            return Err(JoinRefusal::NotRunning { state: instance.state.as_str().to_owned() });
        }
        if !instance.group.as_ref().is_some_and(|group| self.groups.contains(group)) {
            let found = ExternalText::new(instance.group.as_deref().unwrap_or("no group"));
            return Err(JoinRefusal::OtherGroup { found, ours: self.groups.join(", ") });
        }
        if instance.address.as_deref() != Some(address) {
            return Err(JoinRefusal::OtherAddress {
                ec2: ExternalText::new(instance.address.unwrap_or_default()),
                claim: ExternalText::new(address),
            });
        }
        Ok(instance)
    }
}
