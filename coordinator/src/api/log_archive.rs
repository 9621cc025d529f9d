//! The service through which nodes archive their logs. It does not open the batches, so their
//! readers must distrust them.

use tonic::{Request, Response, Status};
use vp_cluster::NodeId;
use vp_log_shipper::Origin;
use vp_proto::v1::{LogBatch, LogBatchStored, log_archive_server::LogArchive};

use super::{
    Reply, instance,
    limits::{self, RateLimiter},
};
use crate::log_archive::Archive;

pub struct LogArchiveApi {
    archive: Archive,
    batches: RateLimiter<NodeId>,
    audit_batches: RateLimiter<NodeId>,
}

impl LogArchiveApi {
    pub fn new(archive: Archive) -> Self {
        Self {
            archive,
            batches: RateLimiter::new(limits::LOG_BATCHES),
            audit_batches: RateLimiter::new(limits::LOG_BATCHES),
        }
    }
}

#[tonic::async_trait]
impl LogArchive for LogArchiveApi {
    async fn store(&self, request: Request<LogBatch>) -> Reply<LogBatchStored> {
        let (node, ..) = instance(&request)?;
        let LogBatch { unix_ms, gzip, is_audit } = request.into_inner();
        let limiter = if is_audit { &self.audit_batches } else { &self.batches };
        if !limiter.take(&node) {
            return Err(Status::resource_exhausted(format!("{node} sends too many logs")));
        }

        let origin = Origin { unix_ms, instance: node.0, is_coordinator: false, is_audit };
        self.archive.clone().store(origin, gzip).await.map_err(Status::unavailable)?;
        Ok(Response::new(LogBatchStored {}))
    }
}
