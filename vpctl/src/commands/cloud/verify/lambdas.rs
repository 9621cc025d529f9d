//! The check of the Lambda `probe`. That it can probe a video is shown by `video`.

use vp_aws::lambdas::Lambdas;

use super::verification::{CheckResult, Verification, fail};

/// AWS refuses an invocation without a tenant exactly if the Lambda has tenant isolation.
pub async fn check_probe(run: &Verification<'_>) -> CheckResult {
    let [probe] = run.cloud.deployment.stack.outputs(["ProbeLambdaName"]).await?;
    let lambdas = Lambdas::new(run.cloud.session.shared());
    match lambdas.invoke(&probe, None, b"{}".to_vec()).await {
        Err(error) if error.code() == Some("InvalidParameterValueException") => {
            Ok("the Lambda that runs ffprobe has tenant isolation".to_owned())
        }
        Err(error) => fail(format!("{probe} cannot be invoked: {error}")),
        Ok(_) => fail(format!(
            "{probe} has no tenant isolation, so an exploit could read other owners' uploads; \
             run `vpctl cloud down` and `up` to create it again"
        )),
    }
}
