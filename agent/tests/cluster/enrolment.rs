//! The leader's enrolment service. It calls the agent back and does not ask EC2.

use std::{
    net::IpAddr,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use tonic::{Request, Response, Status};
use vp_pki::{Authority, Serial, proof};
use vp_proto::v1::{EnrollRequest, EnrollResponse, enrolment_server::Enrolment};

pub struct Enroller {
    pub authority: Authority,
    pub address: IpAddr,
    pub issued: AtomicU64,
    pub lifetime_s: AtomicU64,
    /// How long ago new certificates became valid.
    pub age_s: AtomicU64,
}

#[tonic::async_trait]
impl Enrolment for Enroller {
    async fn enroll(
        &self,
        request: Request<EnrollRequest>,
    ) -> Result<Response<EnrollResponse>, Status> {
        let request = request.into_inner();
        let node = vp_pki::Request::read(&request.certificate_request).unwrap();
        let address = request.address.parse().unwrap();
        proof::ask(address, self.address, node.public_key(), Duration::from_secs(5))
            .await
            .map_err(|error| Status::permission_denied(error.to_string()))?;
        let serial = Serial { term: 1, count: self.issued.fetch_add(1, Relaxed) + 1 };
        let lifetime_s = self.lifetime_s.load(Relaxed);
        let now_s = vp_common::clock::unix_ms() / 1000 - self.age_s.load(Relaxed);
        let lifetime = Duration::from_secs(lifetime_s);
        let chain = self.authority.node(&node, address, serial, now_s, lifetime).unwrap();
        let certificates = chain.iter().map(|certificate| certificate.to_vec()).collect();
        Ok(Response::new(EnrollResponse { certificates, lifetime_s }))
    }
}
