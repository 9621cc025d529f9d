//! A certificate with its key, in memory and as two files. `certificate.pem` has the certificate
//! and then the trusted roots. `key.pem` is readable only by its owner.

use std::fmt;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock};

use pem::{EncodeConfig, LineEnding, Pem};
use rcgen::SignatureAlgorithm;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};

use crate::certificate::{Certificate, CertificateError};
use crate::root_hash::RootHash;

/// The algorithm of all keys in a cluster. The authority refuses requests with any other.
pub(crate) static KEY_ALGORITHM: &SignatureAlgorithm = &rcgen::PKCS_ECDSA_P256_SHA256;

/// The cryptography of all TLS connections.
#[expect(deprecated, reason = "ring lacks post-quantum algorithms, but aws-lc is slow to build")]
pub static PROVIDER: LazyLock<Arc<CryptoProvider>> =
    LazyLock::new(|| Arc::new(rustls::crypto::ring::default_provider()));

/// Makes libraries use [`PROVIDER`], unless the process already has a default.
pub fn install_provider() {
    let _ = CryptoProvider::clone(&PROVIDER).install_default();
}

pub const CERTIFICATE: &str = "certificate.pem";
pub const KEY: &str = "key.pem";

/// Certificate chain and private key.
#[derive(Clone)]
pub struct Credentials {
    chain: Vec<CertificateDer<'static>>,
    key: Vec<u8>,
}

/// Why credentials cannot be read or written.
#[derive(Debug, thiserror::Error)]
#[error("{path}: {reason}")]
pub struct CredentialsError {
    path: PathBuf,
    reason: String,
}

/// For `map_err`: adds the path.
fn at<E: ToString>(path: &Path) -> impl FnOnce(E) -> CredentialsError {
    move |error| CredentialsError { path: path.to_owned(), reason: error.to_string() }
}

/// Keeps processes that renew at the same time from pairing one's key with another's certificate.
/// A failure is ignored, because some network file systems cannot lock a directory.
fn lock(directory: &Path) -> Option<fs::File> {
    fs::File::open(directory).ok().filter(|directory| directory.lock().is_ok())
}

impl Credentials {
    /// `chain` begins with the own certificate and ends with the roots. `key` is PKCS#8.
    pub fn new(chain: Vec<CertificateDer<'static>>, key: &[u8]) -> Self {
        Self { chain, key: key.to_vec() }
    }

    /// The own certificate (DER); empty if there is none.
    pub fn leaf(&self) -> &[u8] {
        self.chain.first().map_or(&[], |leaf| leaf.as_ref())
    }

    pub fn certificate(&self) -> Result<Certificate, CertificateError> {
        Certificate::read(self.leaf())
    }

    /// The hashes of the roots that the issuer trusted, beginning with the one that has signed.
    pub fn roots(&self) -> Vec<RootHash> {
        self.chain.iter().skip(1).map(|root| RootHash::of(root)).collect()
    }

    pub fn chain(&self) -> &[CertificateDer<'static>] {
        &self.chain
    }

    pub(crate) fn key(&self) -> PrivateKeyDer<'static> {
        PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(self.key.clone()))
    }

    /// Reads both files in `directory`.
    pub fn load(directory: &Path) -> Result<Self, CredentialsError> {
        let _lock = lock(directory);
        let certificate = directory.join(CERTIFICATE);
        let key = directory.join(KEY);
        let read = |path: &Path| fs::read(path).map_err(at(path));
        let chain: Result<Vec<_>, _> =
            CertificateDer::pem_slice_iter(&read(&certificate)?).collect();
        let chain = chain.map_err(at(&certificate))?;
        let count = chain.len();
        if count < 2 {
            let reason = format!("it has {count} certificates, expected the own one and the root");
            return Err(CredentialsError { path: certificate, reason });
        }
        let found = PrivatePkcs8KeyDer::from_pem_slice(&read(&key)?).map_err(at(&key))?;
        let credentials = Self::new(chain, found.secret_pkcs8_der());
        credentials.certificate().map_err(at(&certificate))?;
        // If `save` was interrupted, the two files do not match.
        let signs = PROVIDER.key_provider.load_private_key(credentials.key()).map_err(at(&key))?;
        let fit = rustls::sign::CertifiedKey::new(credentials.chain.clone(), signs).keys_match();
        fit.map_err(|error| at(&key)(format!("it does not match the certificate: {error}")))?;
        Ok(credentials)
    }

    /// The certificate, its key and the trusted roots, each as PEM.
    pub fn to_pem(&self) -> [String; 3] {
        let roots = self.chain.iter().skip(1).map(|root| pem("CERTIFICATE", root)).collect();
        [pem("CERTIFICATE", self.leaf()), pem("PRIVATE KEY", &self.key), roots]
    }

    /// Writes both files, each atomically.
    pub fn save(&self, directory: &Path) -> Result<(), CredentialsError> {
        fs::create_dir_all(directory).map_err(at(directory))?;
        let _lock = lock(directory);
        let chain: String = self.chain.iter().map(|one| pem("CERTIFICATE", one)).collect();
        for (name, text) in [(KEY, pem("PRIVATE KEY", &self.key)), (CERTIFICATE, chain)] {
            let path = directory.join(name);
            vp_common::files::replace(&path, text.as_bytes()).map_err(at(&path))?;
        }
        Ok(())
    }
}

impl fmt::Debug for Credentials {
    /// Without the key.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials")
            .field("certificate", &self.certificate())
            .finish_non_exhaustive()
    }
}

pub(crate) fn pem(label: &str, der: &[u8]) -> String {
    let config = EncodeConfig::new().set_line_ending(LineEnding::LF);
    pem::encode_config(&Pem::new(label, der), config)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;
    use crate::Authority;
    use crate::name::Rank;

    #[test]
    fn credentials_are_read_as_they_were_written_and_only_the_owner_reads_the_key() {
        let directory = tempfile::tempdir().unwrap();
        let authority = Authority::create("dev").unwrap();
        let ada = authority.operator(Rank::Admin, "ada", 1_000_000).unwrap();
        ada.save(directory.path()).unwrap();
        let read = Credentials::load(directory.path()).unwrap();
        assert_eq!(
            (read.chain(), &read.key, read.roots()),
            (ada.chain(), &ada.key, authority.hashes())
        );
        assert_eq!(
            fs::metadata(directory.path().join(KEY)).unwrap().permissions().mode() & 0o777,
            0o600
        );
        // Overwrites the first.
        authority.operator(Rank::Viewer, "bob", 1_000_000).unwrap().save(directory.path()).unwrap();
        assert_ne!(Credentials::load(directory.path()).unwrap().leaf(), ada.leaf());
    }

    #[test]
    fn concurrent_renewals_leave_a_matching_pair() {
        let directory = tempfile::tempdir().unwrap();
        let authority = Authority::create("dev").unwrap();
        let renew = || {
            authority.operator(Rank::Admin, "ada", 0).unwrap().save(directory.path()).unwrap();
            Credentials::load(directory.path()).unwrap();
        };
        std::thread::scope(|scope| {
            for _ in 0..16 {
                scope.spawn(renew);
            }
        });
    }

    #[test]
    fn printed_credentials_contain_no_key() {
        let ada =
            Authority::create("dev").unwrap().operator(Rank::Admin, "ada", 1_000_000).unwrap();
        let bytes = format!("{:?}", ada.key);
        let base64 = base64::Engine::encode(&base64::engine::general_purpose::STANDARD, &ada.key);
        for shown in [format!("{ada:?}"), format!("{:?}", Some(&ada))] {
            assert!(shown.contains("ada"), "{shown}");
            assert!(!shown.contains(&bytes) && !shown.contains(&base64), "the key is in it");
        }
    }
}
