//! How `ingest` calls the other Lambdas.

use async_trait::async_trait;
use vp_aws::error::CloudError;
use vp_aws::lambdas::{Lambdas, Response};

/// Lambda, or a test that calls the handlers itself.
#[async_trait(?Send)]
pub trait Invoke {
    /// Works like [`Lambdas::invoke`].
    async fn invoke(
        &self,
        lambda: &str,
        tenant: Option<&str>,
        payload: Vec<u8>,
    ) -> Result<Response, CloudError>;
}

#[async_trait(?Send)]
impl Invoke for Lambdas {
    async fn invoke(
        &self,
        lambda: &str,
        tenant: Option<&str>,
        payload: Vec<u8>,
    ) -> Result<Response, CloudError> {
        Lambdas::invoke(self, lambda, tenant, payload).await
    }
}
