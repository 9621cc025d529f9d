//! The root of a test cluster, which can issue any certificate. Enrolment is tested in `attacks`.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustls::ClientConfig;
use vp_pki::{
    Authority, Credentials, Name, Rank, Request, RootHash, SealingKey, Serial, request::KeyAndCsr,
    tls,
};

/// Longer than any run.
const NODE_LIFETIME: Duration = Duration::from_secs(24 * 3600);

pub struct Root {
    pub authority: Authority,
    /// Encrypts the root's own key in the cluster's bucket.
    pub key: SealingKey,
}

/// Unix time, in seconds.
pub fn now_s() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs())
}

impl Root {
    pub fn create(cluster: &str) -> anyhow::Result<Self> {
        Ok(Self { authority: Authority::create(cluster)?, key: SealingKey::generate()? })
    }

    pub fn hash(&self) -> RootHash {
        self.authority.hash()
    }

    fn client(&self, own: &Credentials) -> anyhow::Result<Arc<ClientConfig>> {
        Ok(tls::client(&[self.hash()], Some(own))?)
    }

    /// For calls as a coordinator.
    pub fn peer(&self) -> anyhow::Result<Arc<ClientConfig>> {
        self.client(&self.authority.coordinator(1)?)
    }

    /// For calls as an admin.
    pub fn admin(&self) -> anyhow::Result<Arc<ClientConfig>> {
        self.client(&self.operator(Rank::Admin, "tests", now_s())?)
    }

    /// An operator's credentials, issued at `now_s`.
    pub fn operator(&self, rank: Rank, name: &str, now_s: u64) -> anyhow::Result<Credentials> {
        Ok(self.authority.operator(rank, name, now_s)?)
    }

    /// A node's credentials, valid only from its address.
    pub fn node(&self, instance_id: &str, address: IpAddr) -> anyhow::Result<Credentials> {
        let fresh = KeyAndCsr::new(&Name::node(self.authority.cluster(), instance_id))?;
        // Lower than any serial number of a coordinator.
        let serial = Serial { term: 0, count: 1 };
        let request = Request::read(fresh.der())?;
        let chain = self.authority.node(&request, address, serial, now_s(), NODE_LIFETIME)?;
        Ok(fresh.granted(chain))
    }
}
