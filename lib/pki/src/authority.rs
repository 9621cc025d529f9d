//! The cluster's root certificate and key. They are stored encrypted. Coordinators and `vpctl`
//! decrypt them and issue all other certificates.
//!
//! | certificate of | lifetime | expiry checked |
//! |---|---|---|
//! | a node | an hour, or as in the user data | yes: a stolen one soon becomes useless |
//! | an operator | 12 hours | yes, also on open connections |
//! | a role | a year | by etcd and Kubernetes |
//! | a coordinator | unlimited | no |
//!
//! An expiry would not make a coordinator's certificate safer: a thief who has its key can decrypt
//! the root key too. And if a clock is wrong, coordinators would refuse each other.

use std::net::IpAddr;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PublicKeyData, SanType, date_time_ymd,
};
use rustls::pki_types::CertificateDer;
use serde::{Deserialize, Serialize};
use time::OffsetDateTime;

use crate::certificate::{OTHER, Serial};
use crate::credentials::{Credentials, KEY_ALGORITHM};
use crate::name::{Name, Rank};
use crate::request::Request;
use crate::root_hash::RootHash;
use crate::rotation::{Rotation, Stage};
use crate::seal::{SealError, SealingKey, random};

/// A node's certificate is valid from this time before its creation, because clocks differ.
pub const BACKDATED: Duration = Duration::from_secs(5 * 60);
/// An operator's certificate cannot be revoked, so it lasts little more than a working day.
pub const OPERATOR_LIFETIME: Duration = Duration::from_secs(12 * 3600);
const ROLE_LIFETIME: Duration = Duration::from_secs(365 * 24 * 3600);

/// Issues certificates of one cluster.
pub struct Authority {
    cluster: String,
    rotation: Rotation,
    signing: Root,
    /// The next or the previous root, which is trusted too during a rotation.
    other: Option<Root>,
}

struct Root {
    certificate: CertificateDer<'static>,
    issuer: Issuer<'static, KeyPair>,
}

/// Why the root cannot be created, decrypted or used.
#[derive(Debug, thiserror::Error)]
pub enum AuthorityError {
    #[error("the cluster's root")]
    Seal(#[from] SealError),
    /// The stored object is not a root certificate with its key.
    #[error("the cluster's root cannot be read: {0}")]
    Malformed(String),
    /// It is not the root certificate of the user data.
    #[error(
        "the stored root certificate has the hash {found}, which is not in the user data: \
         they belong to different clusters, or one of them is from before a rotation"
    )]
    Other { found: RootHash },
    #[error("a certificate cannot be created")]
    Mint(#[from] rcgen::Error),
}

fn malformed(error: impl ToString) -> AuthorityError {
    AuthorityError::Malformed(error.to_string())
}

/// An [`Authority`] as it is stored in the cluster's bucket.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SealedAuthority {
    pub rotation: Rotation,
    signing: SealedRoot,
    other: Option<SealedRoot>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct SealedRoot {
    /// Certificate: DER in base64.
    root: String,
    /// Key: PKCS#8, encrypted, in base64.
    key: String,
}

fn purpose(cluster: &str, root: &RootHash) -> String {
    format!("vp root key, cluster {cluster}, root {root}")
}

/// Means "no well-defined expiration date" in RFC 5280.
fn never() -> OffsetDateTime {
    date_time_ymd(9999, 12, 31)
}

/// What all certificates start from: no expiry, and no right to issue others.
fn base_parameters(subject: &str) -> CertificateParams {
    let mut parameters = CertificateParams::default();
    parameters.distinguished_name = DistinguishedName::new();
    parameters.distinguished_name.push(DnType::CommonName, subject);
    // Earlier than the time of any clock, even of one that was never set.
    parameters.not_before = OffsetDateTime::UNIX_EPOCH;
    parameters.not_after = never();
    parameters.is_ca = IsCa::ExplicitNoCa;
    parameters.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    parameters
}

fn root_parameters(cluster: &str, key: &KeyPair) -> CertificateParams {
    // Each root has its own subject, because OpenSSL tries only one issuer with a given name.
    let key_id = hex::encode(key.der_bytes().last_chunk::<4>().unwrap_or(&[0; 4]));
    let mut parameters = base_parameters(&format!("vp root {key_id} of {cluster}"));
    parameters.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    parameters.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    parameters
}

fn member_parameters(name: &Name) -> Result<CertificateParams, AuthorityError> {
    let mut parameters = base_parameters(&name.who.to_string());
    parameters.subject_alt_names = vec![SanType::URI(name.to_string().try_into()?)];
    parameters.extended_key_usages = vec![ClientAuth];
    Ok(parameters)
}

impl Root {
    fn create(cluster: &str) -> Result<Self, AuthorityError> {
        let key = KeyPair::generate_for(KEY_ALGORITHM)?;
        let parameters = root_parameters(cluster, &key);
        let certificate = parameters.self_signed(&key)?.der().clone();
        Ok(Self { certificate, issuer: Issuer::new(parameters, key) })
    }

    fn seal(&self, cluster: &str, with: &SealingKey) -> Result<SealedRoot, AuthorityError> {
        let key = with.seal(&purpose(cluster, &self.hash()), self.issuer.key().serialized_der())?;
        Ok(SealedRoot { root: STANDARD.encode(&self.certificate), key: STANDARD.encode(key) })
    }

    fn open(cluster: &str, sealed: &SealedRoot, with: &SealingKey) -> Result<Self, AuthorityError> {
        let certificate = CertificateDer::from(STANDARD.decode(&sealed.root).map_err(malformed)?);
        let key = STANDARD.decode(&sealed.key).map_err(malformed)?;
        let key = with.open(&purpose(cluster, &RootHash::of(&certificate)), &key)?;
        let key = KeyPair::from_pkcs8_der_and_sign_algo(&key.into(), KEY_ALGORITHM)?;
        Ok(Self { certificate, issuer: Issuer::new(root_parameters(cluster, &key), key) })
    }

    fn hash(&self) -> RootHash {
        RootHash::of(&self.certificate)
    }
}

impl Authority {
    pub fn create(cluster: &str) -> Result<Self, AuthorityError> {
        let signing = Root::create(cluster)?;
        Ok(Self {
            cluster: cluster.to_owned(),
            rotation: Rotation::default(),
            signing,
            other: None,
        })
    }

    /// Returns the roots with their encrypted keys, to store them in the cluster's bucket.
    pub fn seal(&self, with: &SealingKey) -> Result<Vec<u8>, AuthorityError> {
        let seal = |root: &Root| root.seal(&self.cluster, with);
        let sealed = SealedAuthority {
            rotation: self.rotation,
            signing: seal(&self.signing)?,
            other: self.other.as_ref().map(seal).transpose()?,
        };
        serde_json::to_vec_pretty(&sealed).map_err(malformed)
    }

    /// Decrypts the result of [`Authority::seal`].
    pub fn open(cluster: &str, sealed: &[u8], with: &SealingKey) -> Result<Self, AuthorityError> {
        let sealed: SealedAuthority = serde_json::from_slice(sealed).map_err(malformed)?;
        let open = |root| Root::open(cluster, root, with);
        Ok(Self {
            cluster: cluster.to_owned(),
            rotation: sealed.rotation,
            signing: open(&sealed.signing)?,
            other: sealed.other.as_ref().map(open).transpose()?,
        })
    }

    /// Drops the roots that are not `pinned`, so that an old copy of the stored object cannot bring
    /// a retired root back. Fails if none is left.
    pub fn restrict_to(self, pinned: &[RootHash]) -> Result<Self, AuthorityError> {
        let found = self.hash();
        let roots = std::iter::once(self.signing).chain(self.other);
        let mut roots = roots.filter(|root| pinned.contains(&root.hash()));
        let signing = roots.next().ok_or(AuthorityError::Other { found })?;
        Ok(Self { signing, other: roots.next(), ..self })
    }

    /// Takes the next step of a rotation: adds a new root, switches to it, or drops the old one.
    pub fn advance_rotation(mut self) -> Result<Self, AuthorityError> {
        self.rotation = self.rotation.next();
        match self.rotation.stage() {
            Stage::Added => self.other = Some(Root::create(&self.cluster)?),
            Stage::Switched => {
                let new =
                    self.other.as_mut().ok_or_else(|| malformed("the new root is missing"))?;
                std::mem::swap(&mut self.signing, new);
            }
            Stage::Settled => self.other = None,
        }
        Ok(self)
    }

    pub fn rotation(&self) -> Rotation {
        self.rotation
    }

    /// The hash of the root that signs.
    pub fn hash(&self) -> RootHash {
        self.signing.hash()
    }

    /// The hashes of the trusted roots, beginning with the one that signs.
    pub fn hashes(&self) -> Vec<RootHash> {
        self.roots().map(Root::hash).collect()
    }

    pub(crate) fn certificates(&self) -> impl Iterator<Item = CertificateDer<'static>> {
        self.roots().map(|root| root.certificate.clone())
    }

    fn roots(&self) -> impl Iterator<Item = &Root> {
        std::iter::once(&self.signing).chain(&self.other)
    }

    /// Derives a private key (PEM) from each trusted root, so that a rotation replaces it too. Its
    /// users must sign with the first key and accept all, as Kubernetes does for its tokens.
    pub fn derive_shared_keys(&self, name: &str) -> String {
        self.roots()
            .map(|root| SealingKey::from_secret(root.issuer.key().serialized_der()))
            .map(|secret| secret.derive_private_key(name))
            .collect()
    }

    pub fn cluster(&self) -> &str {
        &self.cluster
    }

    /// Issues a certificate to a node, which may use it only from `address`. `now_s` is a Unix
    /// time. The caller must have verified the request's name and key.
    pub fn node(
        &self,
        request: &Request,
        address: IpAddr,
        serial: Serial,
        now_s: u64,
        lifetime: Duration,
    ) -> Result<Vec<CertificateDer<'static>>, AuthorityError> {
        let mut parameters = member_parameters(&request.name)?;
        parameters.subject_alt_names.push(SanType::IpAddress(address));
        parameters.serial_number = Some(serial.to_bytes().into());
        parameters.not_before = at(now_s.saturating_sub(BACKDATED.as_secs()));
        parameters.not_after = at(now_s.saturating_add(lifetime.as_secs()));
        self.sign(&parameters, &request.key)
    }

    /// Creates credentials for a coordinator, which never writes them to a disk.
    pub fn coordinator(&self, id: u64) -> Result<Credentials, AuthorityError> {
        let mut parameters = member_parameters(&Name::coordinator(&self.cluster, id))?;
        parameters.extended_key_usages.push(ServerAuth);
        self.complete(parameters)
    }

    /// Creates credentials for an operator. `now_s` is a Unix time.
    pub fn operator(
        &self,
        rank: Rank,
        name: &str,
        now_s: u64,
    ) -> Result<Credentials, AuthorityError> {
        let mut parameters = member_parameters(&Name::operator(&self.cluster, rank, name))?;
        // The rank for Kubernetes, which reads it as a group (deploy/kubernetes/access.yaml.j2).
        parameters.distinguished_name.push(DnType::OrganizationName, format!("vp:{rank}"));
        parameters.not_after = at(now_s.saturating_add(OPERATOR_LIFETIME.as_secs()));
        self.complete(parameters)
    }

    /// Creates credentials for a role's own clients and servers: for `user` in `group`, at `hosts`
    /// (names and addresses). They contain no `vp://` name, so coordinators refuse them.
    pub fn role(
        &self,
        user: &str,
        group: &str,
        hosts: &[String],
        now_s: u64,
    ) -> Result<Credentials, AuthorityError> {
        let mut parameters = base_parameters(user);
        parameters.subject_alt_names = CertificateParams::new(hosts)?.subject_alt_names;
        if !group.is_empty() {
            parameters.distinguished_name.push(DnType::OrganizationName, group);
        }
        parameters.extended_key_usages = vec![ClientAuth, ServerAuth];
        parameters.not_after = at(now_s.saturating_add(ROLE_LIFETIME.as_secs()));
        self.complete(parameters)
    }

    fn complete(&self, mut parameters: CertificateParams) -> Result<Credentials, AuthorityError> {
        parameters.serial_number = Some([&[OTHER][..], &random::<15>()?].concat().into());
        let key = KeyPair::generate_for(KEY_ALGORITHM)?;
        Ok(Credentials::new(self.sign(&parameters, &key)?, key.serialized_der()))
    }

    fn sign(
        &self,
        parameters: &CertificateParams,
        key: &impl PublicKeyData,
    ) -> Result<Vec<CertificateDer<'static>>, AuthorityError> {
        let leaf = parameters.signed_by(key, &self.signing.issuer)?;
        Ok(std::iter::once(leaf.der().clone()).chain(self.certificates()).collect())
    }
}

fn at(unix_s: u64) -> OffsetDateTime {
    i64::try_from(unix_s)
        .ok()
        .and_then(|unix_s| OffsetDateTime::from_unix_timestamp(unix_s).ok())
        .unwrap_or_else(never)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::certificate::Certificate;
    use crate::name::Who;
    use crate::request;

    #[test]
    fn a_sealed_root_opens_for_its_cluster_key_and_hash_only() {
        let authority = Authority::create("dev").unwrap();
        let key = SealingKey::generate().unwrap();
        let sealed = authority.seal(&key).unwrap();
        let hash = authority.hash();
        let opened = Authority::open("dev", &sealed, &key).unwrap();
        assert_eq!(opened.hashes(), [hash]);
        let other = Authority::create("dev").unwrap();
        assert!(matches!(opened.restrict_to(&other.hashes()), Err(AuthorityError::Other { .. })));
        assert!(matches!(Authority::open("prod", &sealed, &key), Err(AuthorityError::Seal(_))));
        assert!(matches!(
            Authority::open("dev", &sealed, &SealingKey::generate().unwrap()),
            Err(AuthorityError::Seal(_))
        ));
        assert!(matches!(Authority::open("dev", b"{}", &key), Err(AuthorityError::Malformed(_))));
        // The key cannot be combined with another root certificate: its encryption includes the
        // certificate's hash.
        let swapped = String::from_utf8(sealed).unwrap().replace(
            &STANDARD.encode(&authority.signing.certificate),
            &STANDARD.encode(&other.signing.certificate),
        );
        assert!(matches!(
            Authority::open("dev", swapped.as_bytes(), &key),
            Err(AuthorityError::Seal(_))
        ));
    }

    #[test]
    fn a_nodes_certificate_has_the_issuers_name_address_and_dates_not_the_requests() {
        let authority = Authority::create("dev").unwrap();
        let fresh = request::KeyAndCsr::new(&Name::node("dev", "i-1")).unwrap();
        let request = Request::read(fresh.der()).unwrap();
        let serial = Serial { term: 4, count: 9 };
        let chain = authority
            .node(
                &request,
                IpAddr::from([127, 1, 1, 20]),
                serial,
                1_000_000,
                Duration::from_secs(3600),
            )
            .unwrap();
        let read = Certificate::read(&chain[0]).unwrap();
        assert_eq!(read.name, Name::node("dev", "i-1"));
        assert_eq!(
            (read.serial, read.address),
            (Some(serial), Some(IpAddr::from([127, 1, 1, 20])))
        );
        assert_eq!((read.not_before, read.not_after), (1_000_000 - 300, 1_000_000 + 3600));
        assert_eq!(chain[1], authority.signing.certificate);
    }

    #[test]
    fn people_and_coordinators_are_named_and_have_no_serial() {
        let authority = Authority::create("dev").unwrap();
        let ada = authority.operator(Rank::Viewer, "ada", 1_000_000).unwrap();
        let read = Certificate::read(ada.leaf()).unwrap();
        assert_eq!(read.name.who, Who::Operator { rank: Rank::Viewer, name: "ada".to_owned() });
        assert_eq!((read.serial, read.not_before), (None, 0));
        assert_eq!(read.not_after, 1_000_000 + 12 * 3600);
        let third = authority.coordinator(3).unwrap();
        assert_eq!(Certificate::read(third.leaf()).unwrap().name.who, Who::Coordinator { id: 3 });
    }
}
