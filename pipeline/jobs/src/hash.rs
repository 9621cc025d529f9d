//! The hash of an output. Several workers write the parts of a large one, so none can hash it all.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use sha2::{Digest, Sha256};

/// SHA-256, in hex.
pub fn of_bytes(bytes: &[u8]) -> String {
    hex::encode(Sha256::digest(bytes))
}

/// Whether [`of_bytes`] can return this text.
pub fn is_hash(text: &str) -> bool {
    text.len() == 64 && text.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'))
}

/// SHA-256 of the hashes of the parts, each in hex, without separators.
pub fn of_parts(hashes: impl IntoIterator<Item = String>) -> String {
    of_bytes(String::from_iter(hashes).as_bytes())
}

/// The hash of a file, as in [`crate::records::Output`].
///
/// # Errors
/// The file cannot be read.
pub fn of_file(path: &Path, part_bytes: Option<u64>) -> io::Result<String> {
    let file = File::open(path)?;
    let next_part = |bytes| {
        let mut hash = Sha256::new();
        io::copy(&mut (&file).take(bytes), &mut hash).map(|_| hex::encode(hash.finalize()))
    };
    let Some(bytes) = part_bytes.filter(|bytes| *bytes > 0) else { return next_part(u64::MAX) };
    let parts = 0..file.metadata()?.len().div_ceil(bytes);
    Ok(of_parts(parts.map(|_| next_part(bytes)).collect::<io::Result<Vec<_>>>()?))
}
