//! Trim, poster, watermark and loudness, which can be set in a recipe or for a single job.
//!
//! `web/service/model/edits.ts` has the same rules, so that the web app can refuse a value
//! before the upload.

use std::ops::RangeInclusive;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
pub use vp_input::time::parse_position as parse_time;
use vp_input::yaml::read_position;

/// A trim can reach as far as the default limit on a video's duration.
const TRIM_TIMES_S: RangeInclusive<f64> = 0.0..=48.0 * 3600.0;
const MIN_DURATION_S: f64 = 0.1;
const LOUDNESS_LUFS: RangeInclusive<f64> = -40.0..=-10.0;
const WATERMARK_PERCENT: RangeInclusive<f64> = 1.0..=100.0;
pub const MAX_IMAGE_BYTES: usize = 1_000_000;
/// A watermark's dimensions are limited because ffmpeg keeps several decoded copies in memory.
pub(crate) const MAX_IMAGE_SIDE: u32 = 2048;
/// Every PNG starts with these bytes, followed by its width and height (ISO 15948, 5.2 and 11.2.2).
const PNG_START: &[u8] = b"\x89PNG\r\n\x1a\n\0\0\0\x0dIHDR";
const PNG_END: &[u8] = b"\0\0\0\0IEND\xaeB`\x82";

/// Changes that apply to all outputs of a job.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Edits {
    /// The outputs start with the frame that is on screen this many seconds into the source.
    #[serde(default, deserialize_with = "read_position", skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = *TRIM_TIMES_S.start(), max = *TRIM_TIMES_S.end()))]
    pub start_s: Option<f64>,
    /// The outputs end with the last frame that starts before this time in the source.
    #[serde(default, deserialize_with = "read_position", skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = *TRIM_TIMES_S.start(), max = *TRIM_TIMES_S.end()))]
    pub end_s: Option<f64>,
    /// Posters show the frame that is on screen this many seconds into the source.
    #[serde(default, deserialize_with = "read_position", skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = *TRIM_TIMES_S.start(), max = *TRIM_TIMES_S.end()))]
    pub poster_s: Option<f64>,
    /// Each audio track is normalized to this integrated loudness (EBU R 128).
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = *LOUDNESS_LUFS.start(), max = *LOUDNESS_LUFS.end()))]
    pub loudness_lufs: Option<f64>,
    /// An image to draw over the video.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub watermark: Option<Watermark>,
}

/// A PNG image that is drawn over every frame and still.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Watermark {
    /// The path of the PNG, relative to the recipe. A job's records hold its SHA-256 instead.
    pub image: String,
    /// Where the image is placed in the frame.
    #[serde(default)]
    pub position: Position,
    /// The image is scaled to fit into this percentage of the frame's width and height.
    #[serde(default = "Watermark::default_percent")]
    #[schemars(range(min = *WATERMARK_PERCENT.start(), max = *WATERMARK_PERCENT.end()))]
    pub size_percent: u32,
}

impl Watermark {
    pub fn default_percent() -> u32 {
        20
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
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
    /// Checks all values against their limits.
    ///
    /// # Errors
    /// The message says which value is wrong and what is allowed.
    pub fn check(&self) -> Result<(), String> {
        check_range("start", self.start_s, TRIM_TIMES_S, "s")?;
        check_range("end", self.end_s, TRIM_TIMES_S, "s")?;
        check_range("poster's time", self.poster_s, TRIM_TIMES_S, "s")?;
        check_range("loudness", self.loudness_lufs, LOUDNESS_LUFS, "LUFS")?;
        let size_percent = self.watermark.as_ref().map(|watermark| watermark.size_percent.into());
        check_range("watermark's size", size_percent, WATERMARK_PERCENT, "%")?;

        if let Some(end_s) = self.end_s {
            // The duration is rounded to `f32`, because 0.3 - 0.2 is less than 0.1 in `f64`.
            let duration_s = (end_s - self.start_s.unwrap_or(0.0)) as f32;
            if duration_s < MIN_DURATION_S as f32 {
                return Err(format!("the end must be at least {MIN_DURATION_S} s after the start"));
            }
        }

        let kept_s = self.start_s.unwrap_or(0.0)..=self.end_s.unwrap_or(f64::MAX);
        match self.poster_s {
            Some(poster_s) if !kept_s.contains(&poster_s) => Err(format!(
                "the poster is at {poster_s} s of the original; choose a time between the start \
                 and the end"
            )),
            _ => Ok(()),
        }
    }

    pub fn has_trim(&self) -> bool {
        self.start_s.is_some() || self.end_s.is_some()
    }

    /// Takes the edits that a job does not set from its recipe. Start and end count as one edit.
    pub fn or(self, recipe: Self) -> Self {
        let trim = if self.has_trim() { &self } else { &recipe };
        Self {
            start_s: trim.start_s,
            end_s: trim.end_s,
            poster_s: self.poster_s.or(recipe.poster_s),
            loudness_lufs: self.loudness_lufs.or(recipe.loudness_lufs),
            watermark: self.watermark.or(recipe.watermark),
        }
    }
}

fn check_range(
    name: &str,
    value: Option<f64>,
    allowed: RangeInclusive<f64>,
    unit: &str,
) -> Result<(), String> {
    match value {
        Some(value) if !allowed.contains(&value) => {
            let (min, max) = allowed.into_inner();
            Err(format!("the {name} is {value}; allowed: {min} to {max} {unit}"))
        }
        _ => Ok(()),
    }
}

/// Checks a watermark as far as that is possible without decoding it. Returns the PNG without any
/// trailing bytes, which ffmpeg would take for a second frame.
///
/// # Errors
/// Fails with a message for the user if the image is not a complete PNG or is too large.
pub fn check_image(bytes: &[u8]) -> Result<&[u8], String> {
    let dimensions = bytes.strip_prefix(PNG_START).and_then(|rest| rest.get(..8));
    let end_marker = bytes.windows(PNG_END.len()).position(|window| window == PNG_END);
    let Some((dimensions, end_marker)) = dimensions.zip(end_marker) else {
        return Err("the watermark is not a complete PNG".to_owned());
    };

    let (sides, _) = dimensions.as_chunks();
    let has_long_side = sides.iter().any(|side| u32::from_be_bytes(*side) > MAX_IMAGE_SIDE);
    if has_long_side || bytes.len() > MAX_IMAGE_BYTES {
        let allowed = format!("1 MB, and {MAX_IMAGE_SIDE} pixels on each side");
        return Err(format!("the watermark is too large; allowed: {allowed}"));
    }
    Ok(&bytes[..end_marker + PNG_END.len()])
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The web app's tests read this file too.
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
    fn the_trim_of_a_job_replaces_both_ends_of_the_trim_in_its_recipe() {
        let recipe = Edits { end_s: Some(5.0), loudness_lufs: Some(-23.0), ..Edits::default() };
        let job = Edits { start_s: Some(9.0), ..Edits::default() };
        assert_eq!(job.clone().or(recipe), Edits { loudness_lufs: Some(-23.0), ..job });
    }
}
