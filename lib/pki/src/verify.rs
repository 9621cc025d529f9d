//! Verification during TLS handshakes: of the server by the client, and of the client by the
//! server.

use std::sync::Arc;
use std::time::Duration;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::{verify_tls13_signature, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, ServerName, SubjectPublicKeyInfoDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, PeerMisbehaved,
    RootCertStore, SignatureScheme,
};

use crate::certificate::Certificate;
use crate::credentials::PROVIDER;
use crate::name::Who;
use crate::{authority::Authority, root_hash::RootHash};

fn read(der: &CertificateDer<'_>) -> Result<Certificate, Error> {
    Certificate::read(der).map_err(|_| CertificateError::BadEncoding.into())
}

/// The time at which a certificate must be valid. Those of coordinators do not expire
/// (`authority`), so the current time is ignored for them.
fn time_of_check(certificate: &Certificate, now: UnixTime) -> UnixTime {
    match certificate.name.who {
        Who::Coordinator { .. } => {
            UnixTime::since_unix_epoch(Duration::from_secs(certificate.not_before))
        }
        _ => now,
    }
}

fn old_protocol() -> Error {
    PeerMisbehaved::SignedHandshakeWithUnadvertisedSigScheme.into()
}

/// The servers that a client accepts.
#[derive(Debug)]
pub(crate) enum ExpectedServer {
    /// Any coordinator of the cluster with these roots, at any address. To check the address would
    /// not help, because each coordinator can issue any certificate.
    Coordinator(Vec<RootHash>),
    /// Only a server that has this key (SubjectPublicKeyInfo, DER), for the call back in `proof`.
    /// It shows the key instead of a certificate.
    Key(Vec<u8>),
}

impl ServerCertVerifier for ExpectedServer {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        rest: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        match self {
            Self::Coordinator(hashes) => {
                let mut roots = RootCertStore::empty();
                for root in rest.iter().filter(|root| hashes.contains(&RootHash::of(root))) {
                    roots.add(root.clone())?;
                }
                let certificate = read(leaf)?;
                if !matches!(certificate.name.who, Who::Coordinator { .. }) {
                    return Err(CertificateError::NotValidForName.into());
                }
                let leaf = ParsedCertificate::try_from(leaf)?;
                let time = time_of_check(&certificate, now);
                let algorithms = PROVIDER.signature_verification_algorithms.all;
                verify_server_cert_signed_by_trust_anchor(&leaf, &roots, &[], time, algorithms)?;
                Ok(ServerCertVerified::assertion())
            }
            Self::Key(key) if leaf.as_ref() == key => Ok(ServerCertVerified::assertion()),
            Self::Key(_) => Err(CertificateError::ApplicationVerificationFailure.into()),
        }
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(old_protocol())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &PROVIDER.signature_verification_algorithms;
        match self {
            Self::Coordinator(_) => verify_tls13_signature(message, leaf, signed, algorithms),
            Self::Key(_) => {
                let key = SubjectPublicKeyInfoDer::from(leaf.as_ref());
                verify_tls13_signature_with_raw_key(message, &key, signed, algorithms)
            }
        }
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        PROVIDER.signature_verification_algorithms.supported_schemes()
    }

    fn requires_raw_public_keys(&self) -> bool {
        matches!(self, Self::Key(_))
    }
}

/// Accepts clients whose certificate was issued by this cluster and has not expired.
#[derive(Debug)]
pub(crate) struct MemberCertVerifier {
    cluster: String,
    signed: Arc<dyn ClientCertVerifier>,
}

impl MemberCertVerifier {
    pub(crate) fn new(authority: &Authority) -> Result<Self, Error> {
        let mut roots = RootCertStore::empty();
        for root in authority.certificates() {
            roots.add(root)?;
        }
        let signed = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), PROVIDER.clone());
        let signed = signed.build().map_err(|error| Error::General(error.to_string()))?;
        Ok(Self { cluster: authority.cluster().to_owned(), signed })
    }
}

impl ClientCertVerifier for MemberCertVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let certificate = read(leaf)?;
        if certificate.name.cluster != self.cluster {
            return Err(CertificateError::NotValidForName.into());
        }
        // There are no intermediate certificates, so others from the client are ignored.
        self.signed.verify_client_cert(leaf, &[], time_of_check(&certificate, now))
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(old_protocol())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.signed.verify_tls13_signature(message, leaf, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.signed.supported_verify_schemes()
    }
}
