//! Client of IAM's policy simulator.

use aws_config::SdkConfig;
use aws_sdk_iam::types::{ContextEntry, ContextKeyTypeEnum, PolicyEvaluationDecisionType::Allowed};

use crate::error::{CloudError, required_id, translate};

/// Those of `actions` that IAM's policy simulator does not allow to the credentials on all
/// resources.
///
/// # Errors
/// `Denied` if the credentials may not use the simulator.
pub async fn missing_rights(
    config: &SdkConfig,
    actions: &[String],
) -> Result<Vec<String>, CloudError> {
    let answer = aws_sdk_sts::Client::new(config).get_caller_identity().send().await;
    let answer = answer.map_err(|e| translate("GetCallerIdentity", e))?;
    let mut principal = required_id("GetCallerIdentity", answer.arn())?;
    // The account's root user has no policies.
    if principal.ends_with(":root") {
        return Ok(Vec::new());
    }
    let iam = aws_sdk_iam::Client::new(config);
    // The ARN of a session does not have the path of its role.
    if let Some(role) = assumed_role(&principal) {
        let answer = iam.get_role().role_name(role).send().await;
        let answer = answer.map_err(|e| translate("GetRole", e))?;
        principal = required_id("GetRole", answer.role().map(aws_sdk_iam::types::Role::arn))?;
    }
    // Many accounts allow only some regions.
    let region = ContextEntry::builder()
        .context_key_name("aws:RequestedRegion")
        .context_key_type(ContextKeyTypeEnum::String)
        .context_key_values(config.region().map(ToString::to_string).unwrap_or_default());
    let call = iam.simulate_principal_policy().policy_source_arn(principal);
    let call = call.context_entries(region.build());
    let results = call.set_action_names(Some(actions.to_vec())).into_paginator().items().send();
    let results =
        results.try_collect().await.map_err(|e| translate("SimulatePrincipalPolicy", e))?;
    let denied = results.into_iter().filter(|result| result.eval_decision != Allowed);
    Ok(denied.map(|result| result.eval_action_name).collect())
}

/// The role's name in `arn:aws:sts::ACCOUNT:assumed-role/ROLE/SESSION`.
fn assumed_role(principal: &str) -> Option<&str> {
    principal.split_once(":assumed-role/")?.1.split('/').next()
}
