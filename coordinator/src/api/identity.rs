//! Verifies with EC2 that a caller is an instance of this cluster.
//!
//! Instance identity documents are not used. They never change, so a copy is as good as the
//! original, and AWS signs them with another key in each region.

use vp_aws::ec2::{Compute, Instance, InstanceState};
use vp_cluster::{ExternalText, JoinRefusal};

#[derive(Clone)]
pub struct Verifier {
    pub cluster: String,
    /// The Auto Scaling groups whose instances are admitted.
    pub groups: Vec<String>,
    pub compute: Compute,
}

impl Verifier {
    pub fn verify_cluster(&self, name: &str) -> Result<(), JoinRefusal> {
        if name == self.cluster {
            return Ok(());
        }
        let given = ExternalText::new(name);
        let ours = self.cluster.clone();
        Err(JoinRefusal::OtherCluster { given, ours })
    }

    /// Checks with EC2 that the instance runs, belongs to one of the groups and has this address.
    pub async fn look_up(&self, instance_id: &str, address: &str) -> Result<Instance, JoinRefusal> {
        let described = self.compute.describe_instance(instance_id).await;
        let instance = described.map_err(|error| match error {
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
