//! Encrypts the root key, so that it can be stored in a bucket: AES-256-GCM with a key that only
//! coordinators have. Key services such as AWS KMS are not supported yet.

use std::fmt;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::hmac;
use ring::rand::{SecureRandom, SystemRandom};

const KEY_BYTES: usize = 32;

/// A key-encryption key.
#[derive(Clone)]
pub struct SealingKey([u8; KEY_BYTES]);

/// Why encryption or decryption failed. Without details, which could help an attacker.
#[derive(Debug, thiserror::Error)]
pub enum SealError {
    #[error("the key-encryption key is not {KEY_BYTES} bytes in base64")]
    NotAKey,
    #[error(
        "decryption failed: it was encrypted with another key or for another cluster, \
         or changed since"
    )]
    Broken,
    #[error("the system returns no random bytes")]
    NoRandomness,
}

pub(crate) fn random<const BYTES: usize>() -> Result<[u8; BYTES], SealError> {
    let mut bytes = [0; BYTES];
    SystemRandom::new().fill(&mut bytes).map_err(|_| SealError::NoRandomness)?;
    Ok(bytes)
}

impl SealingKey {
    /// A new random key.
    pub fn generate() -> Result<Self, SealError> {
        random().map(Self)
    }

    /// Derives a key from another random secret.
    pub(crate) fn from_secret(secret: &[u8]) -> Self {
        let digest = ring::digest::digest(&ring::digest::SHA256, secret);
        let mut key = [0; KEY_BYTES];
        key.copy_from_slice(digest.as_ref());
        Self(key)
    }

    /// Parses a key in base64, as in user data and files.
    pub fn from_base64(text: &str) -> Result<Self, SealError> {
        let bytes = STANDARD.decode(text.trim()).map_err(|_| SealError::NotAKey)?;
        bytes.try_into().map(Self).map_err(|_| SealError::NotAKey)
    }

    /// The format that [`SealingKey::from_base64`] reads.
    pub fn to_base64(&self) -> String {
        STANDARD.encode(self.0)
    }

    /// Derives the password of a service. It needs no quoting in URLs or configuration files.
    pub fn derive_password(&self, service: &str) -> String {
        hex::encode(self.sign(&format!("vp password: {service}")))
    }

    /// Derives a private key for `purpose` (EC, P-256, PEM). It is the same each time, so it need
    /// not be stored.
    pub fn derive_private_key(&self, purpose: &str) -> String {
        // Format (RFC 5915): version 1, private key of 32 bytes, curve. The public key is optional.
        const CURVE: [u8; 12] =
            [0xa0, 0x0a, 0x06, 0x08, 0x2a, 0x86, 0x48, 0xce, 0x3d, 0x03, 0x01, 0x07];
        let secret = self.sign(&format!("vp private key: {purpose}"));
        let key =
            [&[0x30, 0x31, 0x02, 0x01, 0x01, 0x04, 0x20][..], secret.as_ref(), &CURVE].concat();
        crate::credentials::pem("EC PRIVATE KEY", &key)
    }

    fn sign(&self, text: &str) -> hmac::Tag {
        hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &self.0), text.as_bytes())
    }

    fn cipher(&self) -> Result<LessSafeKey, SealError> {
        UnboundKey::new(&AES_256_GCM, &self.0).map(LessSafeKey::new).map_err(|_| SealError::NotAKey)
    }

    /// Encrypts `secret`. Only a call of [`SealingKey::open`] with the same `purpose` can decrypt
    /// it.
    pub fn seal(&self, purpose: &str, secret: &[u8]) -> Result<Vec<u8>, SealError> {
        // A random nonce is safe for up to 2^32 messages with one key. This key encrypts a few.
        let nonce = random()?;
        let unique = Nonce::assume_unique_for_key(nonce);
        let mut sealed = secret.to_vec();
        self.cipher()?
            .seal_in_place_append_tag(unique, Aad::from(purpose), &mut sealed)
            .map_err(|_| SealError::Broken)?;
        Ok([&nonce[..], &sealed].concat())
    }

    /// Decrypts the result of [`SealingKey::seal`].
    pub fn open(&self, purpose: &str, sealed: &[u8]) -> Result<Vec<u8>, SealError> {
        let (nonce, body) = sealed.split_first_chunk::<NONCE_LEN>().ok_or(SealError::Broken)?;
        let mut body = body.to_vec();
        let nonce = Nonce::assume_unique_for_key(*nonce);
        let opened = self.cipher()?.open_in_place(nonce, Aad::from(purpose), &mut body);
        opened.map(|secret| secret.to_vec()).map_err(|_| SealError::Broken)
    }
}

impl fmt::Debug for SealingKey {
    /// Without the key.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SealingKey")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_sealed_opens_with_the_same_key_and_purpose_only() {
        let key = SealingKey::generate().unwrap();
        let sealed = key.seal("dev", b"secret").unwrap();
        assert_eq!(key.open("dev", &sealed).unwrap(), b"secret");
        assert!(key.open("prod", &sealed).is_err());
        assert!(SealingKey::generate().unwrap().open("dev", &sealed).is_err());
        for at in 0..sealed.len() {
            let mut changed = sealed.clone();
            changed[at] ^= 1;
            assert!(key.open("dev", &changed).is_err(), "byte {at} changed");
        }
        assert!(key.open("dev", &sealed[..5]).is_err());
    }

    #[test]
    fn a_derived_secret_depends_only_on_the_key_and_the_purpose() {
        let key = SealingKey::generate().unwrap();
        let again = SealingKey::from_base64(&key.to_base64()).unwrap();
        assert_eq!(key.derive_password("redis"), again.derive_password("redis"));
        assert_ne!(key.derive_password("redis"), key.derive_password("spark"));
        assert_ne!(
            key.derive_password("redis"),
            SealingKey::generate().unwrap().derive_password("redis")
        );
        assert_eq!(hex::decode(key.derive_password("a")).unwrap().len(), KEY_BYTES);
    }

    #[test]
    fn two_seals_of_the_same_differ() {
        let key = SealingKey::generate().unwrap();
        assert_ne!(key.seal("dev", b"secret").unwrap(), key.seal("dev", b"secret").unwrap());
    }

    #[test]
    fn a_key_is_32_bytes_of_base64_and_never_printed() {
        let key = SealingKey::generate().unwrap();
        assert_eq!(SealingKey::from_base64(&format!(" {}\n", key.to_base64())).unwrap().0, key.0);
        assert!(SealingKey::from_base64("AAAA").is_err() && SealingKey::from_base64("%").is_err());
        assert!(!format!("{key:?}").contains(&key.to_base64()));
    }
}
