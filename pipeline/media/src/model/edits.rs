//! Edits: trim, watermark and loudness. A recipe can have them, and so can one job.
//! web/service/edits.ts has the same rules, so that the page can refuse a value before the upload.

use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

/// The default limit of a video's length.
const LATEST_S: f64 = 48.0 * 3600.0;
const SHORTEST_S: f64 = 0.1;
const LOUDNESS_LUFS: RangeInclusive<f64> = -40.0..=-10.0;
const MAX_IMAGE_BYTES: usize = 1_000_000;
/// ffmpeg keeps several copies of it in memory.
pub(crate) const MAX_IMAGE_SIDE: u32 = 2048;
/// The signature, and the length and type of the first chunk (ISO 15948, 5.2 and 11.2.2).
const PNG_BEGINNING: &[u8] = b"\x89PNG\r\n\x1a\n\0\0\0\x0dIHDR";
const PNG_END: &[u8] = b"\0\0\0\0IEND\xaeB`\x82";

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Edits {
    /// The result begins with the frame that is shown at this time of the source.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub start_s: Option<f64>,
    /// It ends with the last frame that begins before this time of the source.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub end_s: Option<f64>,
    /// The integrated loudness of each audio track (EBU R 128).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub loudness_lufs: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub watermark: Option<Watermark>,
}

/// A PNG above all pictures of the result.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Watermark {
    /// In a recipe: a file, relative to the recipe's directory. In a job: the SHA-256 of the image.
    pub image: String,
    #[serde(default)]
    pub position: Position,
    /// It fits into this share of the picture's width and height.
    #[serde(default = "Watermark::default_percent")]
    pub size_percent: u32,
}

impl Watermark {
    pub fn default_percent() -> u32 {
        20
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Position {
    TopLeft,
    TopRight,
    BottomLeft,
    #[default]
    BottomRight,
    Center,
}

impl Edits {
    /// # Errors
    /// What is wrong and what is allowed.
    pub fn check(&self) -> Result<(), String> {
        let size = self.watermark.as_ref().map(|watermark| f64::from(watermark.size_percent));
        for (name, value, allowed, unit) in [
            ("start", self.start_s, 0.0..=LATEST_S, "s"),
            ("end", self.end_s, 0.0..=LATEST_S, "s"),
            ("loudness", self.loudness_lufs, LOUDNESS_LUFS, "LUFS"),
            ("watermark's size", size, 1.0..=100.0, "%"),
        ] {
            if let Some(value) = value.filter(|value| !allowed.contains(value)) {
                let (least, most) = allowed.into_inner();
                return Err(format!("the {name} is {value}; allowed: {least} to {most} {unit}"));
            }
        }
        // Rounded, because 0.3 - 0.2 is less than 0.1.
        let length_s = self.end_s.map(|end_s| (end_s - self.start_s.unwrap_or(0.0)) as f32);
        if length_s.is_some_and(|length_s| length_s < SHORTEST_S as f32) {
            return Err(format!("the end must be at least {SHORTEST_S} s after the start"));
        }
        Ok(())
    }

    pub fn has_trim(&self) -> bool {
        self.start_s.is_some() || self.end_s.is_some()
    }

    /// Each edit of a job replaces the same edit of its recipe.
    pub fn or(self, recipe: Self) -> Self {
        let Self { start_s, end_s, .. } = *if self.has_trim() { &self } else { &recipe };
        let loudness_lufs = self.loudness_lufs.or(recipe.loudness_lufs);
        Self { start_s, end_s, loudness_lufs, watermark: self.watermark.or(recipe.watermark) }
    }
}

/// Checks what can be seen without a decoder. Returns the image without what follows its end:
/// ffmpeg would take that for a second picture.
///
/// # Errors
/// What is wrong and what is allowed.
pub fn check_image(bytes: &[u8]) -> Result<&[u8], String> {
    let end = bytes.windows(PNG_END.len()).position(|chunk| chunk == PNG_END);
    let sides = bytes.strip_prefix(PNG_BEGINNING).and_then(|rest| rest.get(..8));
    let Some((sides, end)) = sides.zip(end) else {
        return Err("the watermark is not a complete PNG".to_owned());
    };
    let is_large =
        sides.as_chunks().0.iter().any(|side| u32::from_be_bytes(*side) > MAX_IMAGE_SIDE);
    if is_large || bytes.len() > MAX_IMAGE_BYTES {
        let allowed = format!("1 MB, and {MAX_IMAGE_SIDE} pixels on each side");
        return Err(format!("the watermark is too large; allowed: {allowed}"));
    }
    Ok(&bytes[..end + PNG_END.len()])
}

/// Seconds from `90`, `1:30.5` or `1:02:03`.
///
/// # Errors
/// How a time is written.
pub fn parse_time(text: &str) -> Result<f64, String> {
    let parts: Vec<&str> = text.split(':').collect();
    let add = |sum: f64, (index, part): (usize, &&str)| {
        let may_have_dot = index + 1 == parts.len();
        let is_plain = part.bytes().all(|b| b.is_ascii_digit() || b == b'.' && may_have_dot);
        let value = part.parse::<f64>().ok().filter(|value| index == 0 || *value < 60.0)?;
        (is_plain && index < 3).then_some(sum * 60.0 + value)
    };
    let seconds = parts.iter().enumerate().try_fold(0.0, add);
    seconds.ok_or_else(|| "write a time as 90, 1:30.5 or 1:02:03".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The page's tests read this file too.
    const CASES: &str = include_str!("../../../../tests/edits.json");

    #[derive(Deserialize)]
    struct Cases {
        times: Vec<(String, Option<f64>)>,
        edits: Vec<(Edits, Option<String>)>,
    }

    #[test]
    fn a_wrong_value_is_refused_with_what_is_allowed() {
        let Cases { times, edits } = serde_json::from_str(CASES).unwrap();
        for (text, seconds) in times {
            assert_eq!(parse_time(&text).ok(), seconds, "{text}");
        }
        for (edits, problem) in edits {
            assert_eq!(edits.check().err(), problem);
        }
    }

    #[test]
    fn the_trim_of_a_job_replaces_both_ends_of_its_recipes() {
        let recipe = Edits { end_s: Some(5.0), loudness_lufs: Some(-23.0), ..Edits::default() };
        let job = Edits { start_s: Some(9.0), ..Edits::default() };
        assert_eq!(job.clone().or(recipe), Edits { loudness_lufs: Some(-23.0), ..job });
    }
}
