//! TLS configuration of servers and clients: only TLS 1.3 and HTTP/2. Sessions cannot be resumed,
//! because a resumed session would continue after its certificate has expired.

use std::sync::Arc;

use rustls::client::Resumption;
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer};
use rustls::server::{AlwaysResolvesServerRawPublicKeys, NoServerSessionStorage};
use rustls::sign::CertifiedKey;
use rustls::version::TLS13;
use rustls::{ClientConfig, ConfigBuilder, Error, ServerConfig, WantsVerifier};

use crate::credentials::{Credentials, PROVIDER};
use crate::verify::{ExpectedServer, MemberCertVerifier};
use crate::{authority::Authority, root_hash::RootHash};

const HTTP2: &[u8] = b"h2";
/// Protocol of the call back. Nothing else uses it, so no other TLS server with the same key can
/// answer for the agent.
pub(crate) const PROOF: &[u8] = b"vp-proof/1";

fn server() -> Result<ConfigBuilder<ServerConfig, WantsVerifier>, Error> {
    ServerConfig::builder_with_provider(PROVIDER.clone()).with_protocol_versions(&[&TLS13])
}

fn hardened_server(mut config: ServerConfig, protocol: &[u8]) -> Arc<ServerConfig> {
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    config.max_early_data_size = 0;
    config.alpn_protocols = vec![protocol.to_vec()];
    Arc::new(config)
}

fn hardened_client(
    server: ExpectedServer,
    own: Option<&Credentials>,
    protocol: &[u8],
) -> Result<Arc<ClientConfig>, Error> {
    let config = ClientConfig::builder_with_provider(PROVIDER.clone())
        .with_protocol_versions(&[&TLS13])?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(server));
    let mut config = match own {
        Some(own) => config.with_client_auth_cert(own.chain().to_vec(), own.key())?,
        None => config.with_no_client_auth(),
    };
    config.resumption = Resumption::disabled();
    config.enable_early_data = false;
    // Servers are identified by their certificate, not by a host name.
    config.enable_sni = false;
    config.alpn_protocols = vec![protocol.to_vec()];
    Ok(Arc::new(config))
}

/// Server configuration that requires a client certificate.
pub fn members_only(authority: &Authority, own: &Credentials) -> Result<Arc<ServerConfig>, Error> {
    let members = MemberCertVerifier::new(authority)?;
    let config = server()?.with_client_cert_verifier(Arc::new(members));
    Ok(hardened_server(config.with_single_cert(own.chain().to_vec(), own.key())?, HTTP2))
}

/// Server configuration without client certificates.
pub fn anybody(own: &Credentials) -> Result<Arc<ServerConfig>, Error> {
    let config = server()?.with_no_client_auth();
    Ok(hardened_server(config.with_single_cert(own.chain().to_vec(), own.key())?, HTTP2))
}

/// Client configuration for calls to the coordinators of the cluster with these `roots`. Without
/// credentials, a client can only enrol.
pub fn client(roots: &[RootHash], own: Option<&Credentials>) -> Result<Arc<ClientConfig>, Error> {
    hardened_client(ExpectedServer::Coordinator(roots.to_vec()), own, HTTP2)
}

/// Configuration of the agent in a call back: shows a public key instead of a certificate (RFC
/// 7250).
pub(crate) fn proving(public_key: Vec<u8>, key: &[u8]) -> Result<Arc<ServerConfig>, Error> {
    let key = PrivatePkcs8KeyDer::from(key.to_vec());
    let signer = PROVIDER.key_provider.load_private_key(key.into())?;
    let shown = Arc::new(CertifiedKey::new(vec![CertificateDer::from(public_key)], signer));
    let resolver = Arc::new(AlwaysResolvesServerRawPublicKeys::new(shown));
    Ok(hardened_server(server()?.with_no_client_auth().with_cert_resolver(resolver), PROOF))
}

/// Configuration of the coordinator in a call back: accepts only a server with `public_key`
/// (SubjectPublicKeyInfo, DER).
pub(crate) fn asking(public_key: Vec<u8>) -> Result<Arc<ClientConfig>, Error> {
    hardened_client(ExpectedServer::Key(public_key), None, PROOF)
}
