//! The check of the Lambda function `probe`. That it can probe a video is shown by `video`.

use vp_aws::functions::Functions;

use super::{CheckResult, Verification, fail};

/// Lambda refuses an invocation without a tenant exactly if the function has tenant isolation.
pub async fn check_probe(run: &Verification<'_>) -> CheckResult {
    let [probe] = run.cloud.deployment.stack.outputs(["ProbeFunctionName"]).await?;
    let functions = Functions::new(run.cloud.session.shared());
    match functions.invoke(&probe, None, b"{}".to_vec()).await {
        Err(error) if error.code() == Some("InvalidParameterValueException") => {
            Ok("the function that runs ffprobe has tenant isolation".to_owned())
        }
        Err(error) => fail(format!("{probe} cannot be invoked: {error}")),
        Ok(_) => fail(format!(
            "{probe} has no tenant isolation, so an exploit could read other owners' uploads; \
             run `vpctl cloud down` and `up` to create it again"
        )),
    }
}
