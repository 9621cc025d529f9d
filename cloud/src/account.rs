//! Clients of STS and Service Quotas: whose credentials these are, and how much they may run.

use aws_config::SdkConfig;

use crate::error::{CloudError, required_id, translate};

/// "Running On-Demand Standard (A, C, D, H, I, M, R, T, Z) instances", in vCPUs.
pub const VCPU_QUOTA: &str = "L-1216C47A";

/// The number of the account to which the credentials belong.
pub async fn account(config: &SdkConfig) -> Result<String, CloudError> {
    let answer = aws_sdk_sts::Client::new(config).get_caller_identity().send().await;
    let answer = answer.map_err(|e| translate("GetCallerIdentity", e))?;
    required_id("GetCallerIdentity", answer.account())
}

/// How many vCPUs the account's on-demand instances may have in the region.
pub async fn vcpu_quota(config: &SdkConfig) -> Result<Option<u32>, CloudError> {
    let call = aws_sdk_servicequotas::Client::new(config).get_service_quota();
    let answer = call.service_code("ec2").quota_code(VCPU_QUOTA).send().await;
    let answer = answer.map_err(|e| translate("GetServiceQuota", e))?;
    Ok(answer.quota().and_then(|quota| quota.value()).map(|vcpus| vcpus as u32))
}
