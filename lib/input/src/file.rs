//! Reads files that have a limit on their size.

use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::path::Path;

/// The limit for a recipe, `config.yaml`, `.env`, a spec and the web settings.
pub const MAX_SETTINGS_BYTES: usize = 256_000;

/// Reads a whole file, unless it has more than `max_bytes`.
///
/// # Errors
/// A larger file gives [`ErrorKind::FileTooLarge`], with a text that states the limit.
pub fn read(path: &Path, max_bytes: usize) -> io::Result<Vec<u8>> {
    let file = File::open(path)?;
    if file.metadata()?.len() <= max_bytes as u64 {
        // A pipe has no size, and a file can grow.
        let mut bytes = Vec::new();
        file.take(max_bytes as u64 + 1).read_to_end(&mut bytes)?;
        if bytes.len() <= max_bytes {
            return Ok(bytes);
        }
    }

    let limit = match max_bytes {
        ..1_000_000 => format!("{} kB", max_bytes as f64 / 1e3),
        _ => format!("{} MB", max_bytes as f64 / 1e6),
    };
    Err(io::Error::new(ErrorKind::FileTooLarge, format!("the file is too large; allowed: {limit}")))
}

/// Reads UTF-8, or UTF-16 with a byte order mark, which Windows PowerShell writes.
///
/// # Errors
/// Fails as [`read`] does, or names the first line that has another encoding.
pub fn read_text(path: &Path, max_bytes: usize) -> io::Result<String> {
    let bytes = read(path, max_bytes)?;
    let (text, _, is_malformed) = encoding_rs::UTF_8.decode(&bytes);
    if !is_malformed && !text.contains('\0') {
        return Ok(text.into_owned());
    }

    let index = text.lines().position(|line| line.contains(['\0', char::REPLACEMENT_CHARACTER]));
    let line = index.unwrap_or(0) + 1;
    let problem = format!("line {line} is not text in UTF-8; save the file with that encoding");
    Err(io::Error::new(ErrorKind::InvalidData, problem))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_beyond_the_limit_is_refused() {
        let file = tempfile::NamedTempFile::new().unwrap();
        file.as_file().set_len(2000).unwrap();
        assert_eq!(read(file.path(), 2000).unwrap().len(), 2000);

        for bytes in [2001, 1 << 40] {
            file.as_file().set_len(bytes).unwrap();
            let error = read(file.path(), 2000).unwrap_err();
            assert_eq!(error.to_string(), "the file is too large; allowed: 2 kB");
        }
        let endless = read(Path::new("/dev/zero"), 1_000_000).unwrap_err();
        assert_eq!(endless.to_string(), "the file is too large; allowed: 1 MB");
    }

    #[test]
    fn text_is_decoded_or_its_encoding_is_blamed() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let decode = |bytes: &[u8]| {
            std::fs::write(file.path(), bytes).unwrap();
            read_text(file.path(), 100).map_err(|error| error.to_string())
        };

        for bytes in ["ü\n".as_bytes(), "\u{feff}ü\n".as_bytes(), b"\xff\xfe\xfc\0\n\0"] {
            assert_eq!(decode(bytes).as_deref(), Ok("ü\n"));
        }
        assert!(decode(b"a\nf\xfcr").unwrap_err().starts_with("line 2 is not text in UTF-8"));
        assert!(decode(b"a\0\n\0").unwrap_err().starts_with("line 1 is not text in UTF-8"));
    }
}
