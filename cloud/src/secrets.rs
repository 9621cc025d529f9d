//! Client of Secrets Manager. Parameter Store would do too, but SSM's SDK is many times as large.

use aws_config::SdkConfig;
use aws_sdk_secretsmanager::Client;

use crate::error::{CloudError, translate};

#[derive(Debug, Clone)]
pub struct Secrets {
    client: Client,
}

impl Secrets {
    /// `config` is [`crate::Session::shared`].
    pub fn new(config: &SdkConfig) -> Self {
        Self { client: Client::new(config) }
    }

    /// The decrypted value. Fails with `NotFound` if there is none.
    pub async fn get(&self, name: &str) -> Result<String, CloudError> {
        let answer = self.client.get_secret_value().secret_id(name).send().await;
        let answer = answer.map_err(|e| translate("GetSecretValue", e))?;
        Ok(answer.secret_string.unwrap_or_default())
    }

    /// Stores a value, unless the name has one.
    pub async fn put_if_absent(&self, name: &str, value: &str) -> Result<(), CloudError> {
        let answer = self.client.create_secret().name(name).secret_string(value).send().await;
        match answer.map_err(|e| translate("CreateSecret", e)) {
            Err(error) if error.code() == Some("ResourceExistsException") => Ok(()),
            answer => answer.map(drop),
        }
    }

    /// Succeeds if it does not exist.
    pub async fn delete(&self, name: &str) -> Result<(), CloudError> {
        // During a recovery window, no new cluster could use the name.
        let call = self.client.delete_secret().secret_id(name).force_delete_without_recovery(true);
        let answer = call.send().await;
        match answer.map_err(|e| translate("DeleteSecret", e)) {
            Err(CloudError::NotFound { .. }) => Ok(()),
            answer => answer.map(drop),
        }
    }
}
