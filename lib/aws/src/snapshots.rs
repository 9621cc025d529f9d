//! Client of the EBS direct API: writes a snapshot block by block, without an instance.
//!
//! The crate coldsnap does this too. It turns on the default features of the SDKs, and with them a
//! second TLS library that needs CMake.

use std::time::Duration;

use aws_config::SdkConfig;
use aws_sdk_ebs::Client;
use aws_sdk_ebs::types::{ChecksumAlgorithm, Tag};
use aws_smithy_types::{base64, retry::RetryConfig, timeout::TimeoutConfig};

use crate::CLUSTER_TAG;
use crate::error::{CloudError, required_id, translate};

/// The size of every block, fixed by the API.
pub const BLOCK_BYTES: usize = 512 * 1024;

#[derive(Debug, Clone)]
pub struct Snapshots {
    client: Client,
}

impl Snapshots {
    /// `config` is [`crate::Session::shared`].
    pub fn new(config: &SdkConfig) -> Self {
        // Uploads from outside AWS sometimes stall, and one failed block would fail thousands.
        let timeouts = TimeoutConfig::builder().operation_attempt_timeout(Duration::from_secs(60));
        let config = aws_sdk_ebs::config::Builder::from(config)
            .retry_config(RetryConfig::standard().with_max_attempts(10))
            .timeout_config(timeouts.build());
        Self { client: Client::from_conf(config.build()) }
    }

    /// Begins a snapshot that has only zeros, and returns its id.
    pub async fn start(&self, cluster: &str, size_gib: u32) -> Result<String, CloudError> {
        let tag = Tag::builder().key(CLUSTER_TAG).value(cluster).build();
        let answer = self.client.start_snapshot().volume_size(size_gib.into()).tags(tag).send();
        let answer = answer.await.map_err(|e| translate("StartSnapshot", e))?;
        required_id("StartSnapshot", answer.snapshot_id())
    }

    /// Writes [`BLOCK_BYTES`] at `index` times that size.
    pub async fn put(
        &self,
        snapshot: &str,
        index: i32,
        block: Vec<u8>,
        sha256: &[u8],
    ) -> Result<(), CloudError> {
        let call = self.client.put_snapshot_block().snapshot_id(snapshot).block_index(index);
        let call = call.checksum(base64::encode(sha256));
        let call = call.checksum_algorithm(ChecksumAlgorithm::ChecksumAlgorithmSha256);
        let answer = call.data_length(BLOCK_BYTES as i32).block_data(block.into()).send().await;
        answer.map(drop).map_err(|e| translate("PutSnapshotBlock", e))
    }

    /// Ends the upload. EC2 then needs up to minutes until the snapshot can be used.
    pub async fn complete(&self, snapshot: &str, blocks: i32) -> Result<(), CloudError> {
        let call = self.client.complete_snapshot().snapshot_id(snapshot);
        let answer = call.changed_blocks_count(blocks).send().await;
        answer.map(drop).map_err(|e| translate("CompleteSnapshot", e))
    }
}
