//! SHA-256 digests, as lower-case hex.
//!
//! Several workers write the parts of a large output, and none of them sees all of its bytes. Such
//! an output is therefore identified by the digest of its parts' digests.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use digest_io::IoWrapper;
use sha2::{Digest, Sha256};

/// Computes the SHA-256 of `bytes`.
pub fn digest(bytes: &[u8]) -> String {
    hex::encode(Sha256::digest(bytes))
}

/// Computes the digest of a multipart output from the digests of its parts, in order.
pub fn digest_parts(part_digests: impl IntoIterator<Item = String>) -> String {
    let concatenated: String = part_digests.into_iter().collect();
    digest(concatenated.as_bytes())
}

/// Computes the digest of a file, as a multipart output if `part_bytes` is given.
///
/// # Errors
/// The file cannot be read.
pub fn digest_file(path: &Path, part_bytes: Option<u64>) -> io::Result<String> {
    let file = File::open(path)?;
    let Some(part_bytes) = part_bytes.filter(|bytes| *bytes > 0) else {
        return digest_reader(file);
    };

    let part_count = file.metadata()?.len().div_ceil(part_bytes);
    let mut part_digests = Vec::new();
    for _ in 0..part_count {
        part_digests.push(digest_reader((&file).take(part_bytes))?);
    }
    Ok(digest_parts(part_digests))
}

fn digest_reader(mut reader: impl Read) -> io::Result<String> {
    let mut hasher = IoWrapper(Sha256::new());
    io::copy(&mut reader, &mut hasher)?;
    Ok(hex::encode(hasher.0.finalize()))
}

/// Checks that `text` has the form of a [`digest`].
pub fn is_hash(text: &str) -> bool {
    is_lower_hex(text, 64)
}

pub fn is_lower_hex(text: &str, digits: usize) -> bool {
    text.len() == digits && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}
