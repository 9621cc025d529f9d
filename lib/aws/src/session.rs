//! The AWS configuration that all clients share.
//!
//! Region and endpoint URLs come from [`Endpoints`] or from the standard variables. Credentials
//! come from the environment or from the instance metadata service. Profiles, SSO and configuration
//! files are not supported.

use std::time::Duration;

use aws_config::{BehaviorVersion, Region, SdkConfig};
use aws_credential_types::Credentials;
use aws_smithy_http_client::{
    Builder as HttpBuilder,
    tls::{Provider, rustls_provider::CryptoMode},
};
use aws_smithy_types::{retry::RetryConfig, timeout::TimeoutConfig};

/// Until the first byte of the answer. A large object may then stream for minutes.
pub(crate) const ANSWER_TIMEOUT: Duration = Duration::from_secs(20);
/// The SDK notices a response that stalls halfway, except that of `CopyObject` or `Invoke`. This
/// limit covers those, and exceeds a Lambda's longest run. It does not apply to a download's body.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(1200);
/// Of each call. The daemons repeat a failed one in their next round.
pub(crate) const ATTEMPTS: u32 = 4;
/// A deployment makes thousands of calls, and ends at the first that fails.
const DEPLOYMENT_ATTEMPTS: u32 = 8;

/// Region, endpoints and credentials. Each is optional.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Endpoints {
    /// AWS region; `None`: `AWS_REGION`, else `us-east-1`.
    pub region: Option<String>,
    /// Endpoint URL of all services; `None`: `AWS_ENDPOINT_URL`, else AWS.
    pub endpoint_url: Option<String>,
    /// Endpoint URL of S3; `None`: `AWS_ENDPOINT_URL_S3`, else `endpoint_url`.
    pub s3_endpoint_url: Option<String>,
    /// Static credentials (access key, secret key); `None`: environment, else instance metadata.
    pub credentials: Option<(String, String)>,
}

/// The configuration from which the clients are created.
#[derive(Clone, Debug)]
pub struct Session {
    shared: SdkConfig,
    s3_endpoint_url: Option<String>,
}

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

impl Session {
    pub async fn from_environment() -> Self {
        Self::load(Endpoints::default()).await
    }

    /// Makes no network call: the first request that needs credentials fetches them.
    pub async fn load(endpoints: Endpoints) -> Self {
        Self::load_with(endpoints, None, ATTEMPTS).await
    }

    /// The same for a deployment. Its credentials may be temporary.
    pub async fn for_deployment(endpoints: Endpoints, token: Option<String>) -> Self {
        Self::load_with(endpoints, token, DEPLOYMENT_ATTEMPTS).await
    }

    async fn load_with(endpoints: Endpoints, token: Option<String>, attempts: u32) -> Self {
        let region = endpoints
            .region
            .or_else(|| variable("AWS_REGION"))
            .unwrap_or_else(|| "us-east-1".to_owned());
        let endpoint_url = endpoints.endpoint_url.or_else(|| variable("AWS_ENDPOINT_URL"));
        let s3_endpoint_url = endpoints
            .s3_endpoint_url
            .or_else(|| variable("AWS_ENDPOINT_URL_S3"))
            .or_else(|| endpoint_url.clone());
        let http =
            HttpBuilder::new().tls_provider(Provider::Rustls(CryptoMode::Ring)).build_https();
        let timeouts = TimeoutConfig::builder()
            .connect_timeout(Duration::from_secs(2))
            .read_timeout(ANSWER_TIMEOUT)
            .operation_attempt_timeout(ATTEMPT_TIMEOUT)
            .build();
        let mut loader = aws_config::defaults(BehaviorVersion::latest())
            .region(Region::new(region))
            .http_client(http)
            .timeout_config(timeouts)
            .retry_config(
                RetryConfig::standard()
                    .with_max_attempts(attempts)
                    .with_initial_backoff(Duration::from_millis(100)),
            );
        if let Some(url) = &endpoint_url {
            loader = loader.endpoint_url(url);
        }
        if let Some((access_key, secret_key)) = endpoints.credentials {
            loader = loader.credentials_provider(Credentials::new(
                access_key, secret_key, token, None, "settings",
            ));
        }
        Self { shared: loader.load().await, s3_endpoint_url }
    }

    /// The configuration for all services except S3.
    pub fn shared(&self) -> &SdkConfig {
        &self.shared
    }

    /// Endpoint URL of S3; `None`: AWS.
    pub fn s3_endpoint_url(&self) -> Option<&str> {
        self.s3_endpoint_url.as_deref()
    }
}

#[cfg(feature = "s3")]
#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;
    use crate::s3::{ObjectStore, StoreError};

    #[tokio::test]
    async fn a_response_that_stalls_halfway_has_a_deadline() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoints = Endpoints {
            s3_endpoint_url: Some(format!("http://{}", listener.local_addr().unwrap())),
            credentials: Some(("key".into(), "secret".into())),
            ..Endpoints::default()
        };
        tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            stream.read_u8().await.unwrap();
            stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 8\r\n\r\nhalf").await.unwrap();
            let _ = stream.read_to_end(&mut Vec::new()).await;
        });

        let session = Session::load(endpoints).await;
        let store = ObjectStore::new(&session);
        let download = Box::pin(store.get("bucket", "key"));
        let result = tokio::time::timeout(Duration::from_secs(120), download).await.unwrap();
        assert!(matches!(result, Err(StoreError::Unreachable { .. })), "{result:?}");

        // The limit for a copy or an invocation is too long to wait for.
        let timeouts = session.shared().timeout_config().unwrap();
        assert!(timeouts.operation_attempt_timeout().is_some());
    }
}
