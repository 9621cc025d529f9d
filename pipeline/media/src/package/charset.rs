//! Decodes subtitles, which are often saved in UTF-16 or in a code page of Windows.

use chardetng::{EncodingDetector, Iso2022JpDetection, Utf8Detection};

/// Decodes the parts of one text. Its encoding is guessed from all of them, because a few lines can
/// fit several code pages. A byte order mark overrides the guess.
pub fn decode_parts(parts: &[&[u8]]) -> Vec<String> {
    let mut detector = EncodingDetector::new(Iso2022JpDetection::Deny);
    detector.feed(&parts.join(&b'\n'), true);
    let encoding = detector.guess(None, Utf8Detection::Allow);
    parts.iter().map(|part| encoding.decode(part).0.into_owned()).collect()
}
