//! This coordinator's certificates: decrypts the cluster's root key, issues its own certificate,
//! opens the listeners, and authenticates other coordinators.

use std::{
    io,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use anyhow::Context;
use tonic::{Request, Status};
use tracing::{info, warn};
use vp_aws::s3::{ObjectStore, StoreError};
use vp_aws::secrets::Secrets;
use vp_pki::{
    Authority, AuthorityError, Bounds, Caller, Credentials, DialOptions, Listener, SealingKey, Who,
    tls,
};

use crate::settings::Settings;

/// Reading the root key is retried, because the bucket may be created after this instance.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, thiserror::Error)]
pub enum TrustError {
    #[error("the cluster's root cannot be used")]
    Authority(#[from] AuthorityError),
    #[error("TLS cannot be set up with this coordinator's certificate")]
    Tls(#[from] rustls::Error),
}

/// Waits for the key that decrypts the root key. The rights of a new role take seconds to apply.
pub async fn sealing_key(secrets: &Secrets, cluster: &str) -> anyhow::Result<SealingKey> {
    let name = vp_common::keys::sealing_key(cluster);
    loop {
        match secrets.get(&name).await {
            Ok(text) => return SealingKey::from_base64(&text).context(name),
            Err(error) => warn!(name, %error, "sealing key not readable yet"),
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

/// The decrypted root key and the certificates made with it.
pub struct Trust {
    pub authority: Authority,
    /// These exist only in memory, and are new at every start.
    own: Credentials,
    client: Arc<rustls::ClientConfig>,
    address: IpAddr,
}

impl Trust {
    /// Waits for the encrypted root key and decrypts it.
    ///
    /// # Errors
    /// The user data name another root, or the sealing key does not decrypt this one. A retry would
    /// not help.
    pub async fn load(
        store: &ObjectStore,
        settings: &Settings,
        key: &SealingKey,
    ) -> Result<Self, TrustError> {
        let data = &settings.user_data;
        let sealed = loop {
            match store.get(&data.buckets.cluster, vp_common::keys::ROOT).await {
                Ok((sealed, _)) => break sealed,
                Err(error @ StoreError::NotFound { .. }) => {
                    warn!(%error, "waiting for the encrypted root key in S3")
                }
                Err(error) => warn!(
                    error = &error as &dyn std::error::Error,
                    "encrypted root key not readable yet"
                ),
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        };
        let authority =
            Authority::open(&data.cluster, &sealed, key)?.restrict_to(&settings.roots)?;
        info!(root = %authority.hash(), "root key decrypted");
        Self::new(authority, u64::from(settings.me.id), settings.me.address.into())
    }

    /// `id` is the coordinator's number in the user data, which all its instances share.
    pub fn new(authority: Authority, id: u64, address: IpAddr) -> Result<Self, TrustError> {
        let own = authority.coordinator(id)?;
        let client = tls::client(&authority.hashes(), Some(&own))?;
        Ok(Self { authority, own, client, address })
    }

    pub fn dial_options(&self, to: SocketAddr, within: Duration) -> DialOptions {
        DialOptions { to, from: Some(self.address), tls: self.client.clone(), within }
    }

    /// Listens for callers with a certificate.
    pub fn members(&self, port: u16, bounds: Bounds) -> io::Result<Listener> {
        let config = tls::members_only(&self.authority, &self.own).map_err(io::Error::other)?;
        Listener::bind(SocketAddr::new(self.address, port), config, bounds)
    }

    /// Listens for callers without a certificate.
    pub fn enrolment(&self, port: u16, bounds: Bounds) -> io::Result<Listener> {
        let config = tls::anybody(&self.own).map_err(io::Error::other)?;
        Listener::bind(SocketAddr::new(self.address, port), config, bounds)
    }

    pub fn address(&self) -> IpAddr {
        self.address
    }
}

/// Returns the number of the calling coordinator, from its certificate. `api::admission` has
/// checked it already; it is checked again here so that a service that is mistakenly served without
/// `admission` does not trust everybody.
pub fn calling_coordinator<T>(request: &Request<T>) -> Result<u64, Status> {
    let certificate =
        request.extensions().get::<Caller>().and_then(|caller| caller.certificate.as_ref());
    match certificate.map(|certificate| &certificate.name.who) {
        Some(Who::Coordinator { id }) => Ok(*id),
        _ => Err(Status::unauthenticated("a coordinator's certificate is needed")),
    }
}
