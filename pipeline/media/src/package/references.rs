//! How output files refer to each other, and the names under which a CDN can keep them for ever.

use std::ops::Range;

/// A name has this many hex digits of the SHA-256. They only tell the versions of one file apart.
const HASH_DIGITS: usize = 16;

/// What comes before and after a file name in the manifests and thumbnails that vp writes.
type Delimiters = (&'static str, &'static str);

fn list_delimiters(file_name: &str) -> &'static [Delimiters] {
    match file_name.rsplit('.').next() {
        Some("m3u8") => &[("\n", "\n"), ("URI=\"", "\"")],
        Some("mpd") => &[("<BaseURL>", "<"), ("media=\"", "\"")],
        Some("vtt") => &[("\n", "#xywh=")],
        _ => &[],
    }
}

/// Whether a file is text that can refer to other files.
pub fn can_refer(file_name: &str) -> bool {
    !list_delimiters(file_name).is_empty()
}

/// Returns the names to which the text of a file refers, in their order and with repetitions.
pub fn find_references<'a>(file_name: &str, text: &'a str) -> Vec<&'a str> {
    locate_references(file_name, text).into_iter().map(|range| &text[range]).collect()
}

/// Replaces the references for which `rename` returns a name, and changes nothing else.
pub fn replace_references<'a>(
    file_name: &str,
    text: &str,
    rename: impl Fn(&str) -> Option<&'a str>,
) -> String {
    let mut result = String::new();
    let mut copied_bytes = 0;
    for range in locate_references(file_name, text) {
        if let Some(name) = rename(&text[range.clone()]) {
            result += &text[copied_bytes..range.start];
            result += name;
            copied_bytes = range.end;
        }
    }
    result + &text[copied_bytes..]
}

fn locate_references(file_name: &str, text: &str) -> Vec<Range<usize>> {
    let is_in_name = |byte: &u8| byte.is_ascii_alphanumeric() || b"._-".contains(byte);

    let mut ranges = Vec::new();
    for (before, after) in list_delimiters(file_name) {
        for (position, _) in text.match_indices(before) {
            let start = position + before.len();
            let end = start + text[start..].bytes().take_while(is_in_name).count();
            if start < end && text[end..].starts_with(after) {
                ranges.push(start..end);
            }
        }
    }
    ranges.sort_by_key(|range| range.start);
    ranges
}

/// Turns `hls-360p.m4s` into `hls-360p.HASH.m4s`.
pub fn add_hash(name: &str, sha256: &str) -> String {
    let (stem, extension) = name.rsplit_once('.').unwrap_or((name, ""));
    format!("{stem}.{sha256:.HASH_DIGITS$}.{extension}")
}

/// Undoes [`add_hash`]. Returns `None` for a name without a hash.
pub fn strip_hash(name: &str) -> Option<String> {
    let (rest, extension) = name.rsplit_once('.')?;
    let (stem, hash) = rest.rsplit_once('.')?;
    let is_hash = hash.len() == HASH_DIGITS && hash.bytes().all(|byte| byte.is_ascii_hexdigit());
    is_hash.then(|| format!("{stem}.{extension}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_references_are_replaced_and_not_the_text_of_users() {
        // Both `@` and `a.x` stand for the same name, but only `@` is a reference.
        for (file_name, template) in [
            ("a.m3u8", "#EXTM3U\n#EXT-X-MAP:URI=\"@\"\n@\n@\nba.x\n"),
            ("a.m3u8", "#EXTM3U\n#EXT-X-MEDIA:NAME=\"a.x\",NAME=\"ä URI=\",URI=\"@\"\n"),
            ("a.mpd", "<Label>a.x</Label><SegmentURL media=\"@\"/><BaseURL>@</BaseURL>"),
            ("a.vtt", "WEBVTT\n\n00:00.000 --> 00:01.000\n@#xywh=0,0,2,2\na.x\n"),
            ("a.jsonl", "\na.x\n"),
        ] {
            let fill = |name: &str| template.replace('@', name);
            let rename = |name: &str| (name == "a.x").then_some("new.x");
            assert_eq!(replace_references(file_name, &fill("a.x"), rename), fill("new.x"));
        }
    }

    #[test]
    fn a_hash_goes_before_the_extension() {
        let name = add_hash("v1.2-360p.m4s", &"0a".repeat(32));
        assert_eq!(name, "v1.2-360p.0a0a0a0a0a0a0a0a.m4s");
        assert_eq!(strip_hash(&name).as_deref(), Some("v1.2-360p.m4s"));
        for plain in ["v1.2-360p.m4s", "0a0a0a0a0a0a0a0a.m4s", "a.0a.m4s", "a"] {
            assert_eq!(strip_hash(plain), None, "{plain}");
        }
    }
}
