//! How `ingest` calls the other functions.

use async_trait::async_trait;
use vp_aws::error::CloudError;
use vp_aws::functions::{Functions, Response};

/// Lambda, or a test that calls the handlers itself.
#[async_trait(?Send)]
pub trait Invoke {
    /// Works like [`Functions::invoke`].
    async fn invoke(
        &self,
        function: &str,
        tenant: Option<&str>,
        payload: Vec<u8>,
    ) -> Result<Response, CloudError>;
}

#[async_trait(?Send)]
impl Invoke for Functions {
    async fn invoke(
        &self,
        function: &str,
        tenant: Option<&str>,
        payload: Vec<u8>,
    ) -> Result<Response, CloudError> {
        Functions::invoke(self, function, tenant, payload).await
    }
}
