//! Client of Secrets Manager. Parameter Store would do too, but SSM's SDK is many times as large.

use std::time::{Duration, Instant};

use aws_config::SdkConfig;
use aws_sdk_secretsmanager::Client;

use crate::error::{CloudError, translate};

const DELETION_TIMEOUT: Duration = Duration::from_secs(120);
const RETRY_AFTER: Duration = Duration::from_secs(2);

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

    /// Stores a value unless the name has one, and returns the value that it has now.
    pub async fn get_or_create(&self, name: &str, value: &str) -> Result<String, CloudError> {
        let begun = Instant::now();
        loop {
            let answer = self.client.create_secret().name(name).secret_string(value).send().await;
            let Err(error) = answer.map_err(|e| translate("CreateSecret", e)) else {
                // A read might not find it yet.
                return Ok(value.to_owned());
            };

            match error.code() {
                Some("ResourceExistsException") => return self.get(name).await,
                // AWS is still deleting an earlier secret with this name.
                Some("InvalidRequestException") if begun.elapsed() < DELETION_TIMEOUT => {
                    tokio::time::sleep(RETRY_AFTER).await;
                }
                _ => return Err(error),
            }
        }
    }

    /// Stores a value, whether or not the name has one.
    pub async fn put(&self, name: &str, value: &str) -> Result<(), CloudError> {
        if self.get_or_create(name, value).await? == value {
            return Ok(());
        }
        let call = self.client.put_secret_value().secret_id(name).secret_string(value);
        call.send().await.map(drop).map_err(|e| translate("PutSecretValue", e))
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
