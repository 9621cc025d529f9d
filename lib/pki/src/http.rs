//! HTTP clients for everything but the cluster's own API, which uses [`crate::dial`].

use reqwest::{Certificate, Client, ClientBuilder};
use rustls::RootCertStore;

/// Begins a client that trusts no certificate, which suffices for plain HTTP.
///
/// Use it instead of `Client::builder`, whose client panics without a default provider, reads all
/// of this computer's root certificates, and cannot be built if there are none.
pub fn client_builder() -> ClientBuilder {
    crate::install_provider();
    Client::builder().tls_certs_only([])
}

/// Loads this computer's root certificates for `ClientBuilder::tls_certs_only`, without any that
/// rustls would refuse. It blocks while it reads them.
pub fn load_roots() -> Vec<Certificate> {
    let mut roots = rustls_native_certs::load_native_certs().certs;
    roots.retain(|root| RootCertStore::empty().add(root.clone()).is_ok());
    roots.iter().filter_map(|root| Certificate::from_der(root).ok()).collect()
}
