//! The membership controller's calls behind a trait, so that the simulator can delay them or let
//! them fail.

use std::sync::Arc;

use vp_aws::{
    autoscaling::Groups,
    ec2::{Compute, Instance},
    error::CloudError,
};
use vp_proto::v1::IdentifyResponse;

use crate::{raft::peers, trust::Trust};

/// The instances on which coordinators run. A failed call proves nothing about them.
#[tonic::async_trait]
pub trait CoordinatorInstances {
    /// Asks who serves at `address`. Returns `None` unless a member of this cluster answers.
    async fn identify(&self, address: &str, cluster_id: &str) -> Option<IdentifyResponse>;
    /// Describes the instances among `ids` that EC2 knows.
    async fn describe(&self, ids: &[String]) -> Result<Vec<Instance>, CloudError>;
    /// Terminates an instance, which its Auto Scaling group then replaces.
    async fn terminate(&self, id: &str) -> Result<(), CloudError>;
}

/// Reaches the instances through the network and AWS.
pub struct AwsInstances {
    pub trust: Arc<Trust>,
    pub compute: Compute,
    pub groups: Groups,
}

#[tonic::async_trait]
impl CoordinatorInstances for AwsInstances {
    async fn identify(&self, address: &str, cluster_id: &str) -> Option<IdentifyResponse> {
        peers::identify(&self.trust, address, cluster_id).await
    }

    async fn describe(&self, ids: &[String]) -> Result<Vec<Instance>, CloudError> {
        self.compute.describe_instances(ids).await
    }

    async fn terminate(&self, id: &str) -> Result<(), CloudError> {
        self.groups.terminate_in_group(id).await
    }
}
