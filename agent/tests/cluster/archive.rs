//! The test coordinator's archive of logs.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use tonic::{Request, Response, Status};
use vp_proto::v1::{LogBatch, LogBatchStored, log_archive_server::LogArchive};

use super::Coordinator;

#[derive(Default)]
pub struct Archive {
    pub texts: Mutex<Vec<String>>,
    pub hangs: AtomicBool,
}

#[tonic::async_trait]
impl LogArchive for Coordinator {
    async fn store(&self, request: Request<LogBatch>) -> Result<Response<LogBatchStored>, Status> {
        if self.archive.hangs.load(Relaxed) {
            std::future::pending::<()>().await;
        }

        // After a release, a real leader could have terminated the instance already.
        if self.reports().released.is_empty() {
            let lines = vp_log_shipper::batch::decode(&request.get_ref().gzip).unwrap();
            self.archive.texts.lock().unwrap().extend(lines.into_iter().map(|line| line.text));
        }
        Ok(Response::new(LogBatchStored {}))
    }
}
