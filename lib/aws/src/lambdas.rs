//! Client of Lambda.

use std::time::Duration;

use aws_config::SdkConfig;
use aws_sdk_lambda::Client;
use aws_smithy_types::Blob;
use aws_smithy_types::timeout::TimeoutConfig;

use crate::error::{CloudError, translate};

/// Lambda's limit for the request of an invocation, and for its response, is a little above this.
pub const MAX_PAYLOAD_BYTES: usize = 6_000_000;
/// AWS responds when the Lambda returns, and no Lambda may run longer than this.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(900);

/// How an invocation has ended. The Lambda chooses the content of both variants.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Response {
    Returned(Vec<u8>),
    /// The Lambda has reported this error, or has crashed or timed out.
    Failed(String),
}

#[derive(Debug, Clone)]
pub struct Lambdas {
    client: Client,
}

impl Lambdas {
    /// `config` is [`crate::Session::shared`].
    pub fn new(config: &SdkConfig) -> Self {
        let timeouts = config.timeout_config().map(TimeoutConfig::to_builder).unwrap_or_default();
        let timeouts = timeouts.read_timeout(RESPONSE_TIMEOUT).build();
        let config = aws_sdk_lambda::config::Builder::from(config).timeout_config(timeouts);
        Self { client: Client::from_conf(config.build()) }
    }

    /// Runs a Lambda with a JSON payload, and waits for it. It may run more than once. A Lambda
    /// with tenant isolation needs a `tenant`, and any other refuses one.
    pub async fn invoke(
        &self,
        lambda: &str,
        tenant: Option<&str>,
        payload: Vec<u8>,
    ) -> Result<Response, CloudError> {
        let call = self.client.invoke().function_name(lambda).payload(Blob::new(payload));
        let output = call.set_tenant_id(tenant.map(str::to_owned)).send().await;
        let output = output.map_err(|error| translate("Invoke", error))?;

        let payload = output.payload.map(Blob::into_inner).unwrap_or_default();
        if output.function_error.is_some() {
            return Ok(Response::Failed(String::from_utf8_lossy(&payload).into_owned()));
        }
        Ok(Response::Returned(payload))
    }
}
