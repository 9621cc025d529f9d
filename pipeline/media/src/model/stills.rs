//! Which frames become posters, contact sheets and thumbnails. Each task writes the stills of its
//! chunk as raw images, and the last task tiles them into JPEG *sheets*.

use std::ops::Range;

use crate::model::cue::Cue;
use crate::model::recipe::Grid;
use crate::model::source::{Size, VideoTrack, round_to_even};
use crate::model::time::to_f64;

/// A poster is chosen from the frames at 10 %, 20 %, … of the video.
const POSTER_CANDIDATES: u64 = 9;
/// Stills are taken slightly late, so that they catch a frame whose timestamp was rounded up.
const DELAY_MS: u64 = 1;
/// With its delay and any rounding, a still this far from the end is within the video.
const END_MARGIN_MS: u64 = 3;
/// A tile is at most this many times as high as it is wide.
const MAX_TILE_RATIO: f64 = 4.0;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    Poster,
    ContactSheet,
    Thumbnails,
}

/// A series of evenly spaced frames, and the grid in which a sheet holds them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stills {
    pub purpose: Purpose,
    pub count: u64,
    /// The time of the first still on the timeline.
    pub first_ms: u64,
    pub step_ms: u64,
    /// The size of one still, in square pixels.
    pub size: Size,
    pub columns: u64,
    pub rows: u64,
}

impl Stills {
    /// Takes the frame at `time_s` of the timeline, or else several candidates. These ignore for
    /// how long the audio holds the last frame, because that is often black.
    pub(crate) fn plan_poster(
        track: &VideoTrack,
        height: Option<u32>,
        time_s: Option<f64>,
    ) -> Self {
        let size = track.fit(height);
        let display_width = round_to_even(f64::from(size.width) * to_f64(track.pixel_aspect));
        let step_s = track.timing.duration_s / (POSTER_CANDIDATES + 1) as f64;
        let candidates = Self {
            purpose: Purpose::Poster,
            count: POSTER_CANDIDATES,
            first_ms: to_ms(track.timing.start_s + step_s) + DELAY_MS,
            step_ms: to_ms(step_s).max(1),
            size: Size { width: display_width, height: size.height },
            columns: 1,
            rows: 1,
        };
        let Some(time_s) = time_s else { return candidates };

        // Where there is only audio, a player shows the first or the last frame.
        let latest_ms = to_ms(track.timing.end_s()).saturating_sub(END_MARGIN_MS);
        let time_ms = to_ms(time_s).min(latest_ms).max(to_ms(track.timing.start_s));
        Self { count: 1, first_ms: time_ms + DELAY_MS, ..candidates }
    }

    /// Divides the video into one interval for each tile, and takes the middle of each. A short
    /// clip repeats frames, because the plan announces the recipe's grid even before a probe.
    pub(crate) fn plan_contact_sheet(track: &VideoTrack, duration_s: f64, grid: Grid) -> Self {
        let count = u64::from(grid.columns * grid.rows);
        let step_s = duration_s / count as f64;
        Self {
            purpose: Purpose::ContactSheet,
            count,
            first_ms: to_ms(track.timing.start_s + step_s / 2.0) + DELAY_MS,
            step_ms: to_ms(step_s).max(1),
            size: choose_tile_size(track, grid),
            columns: grid.columns.into(),
            rows: grid.rows.into(),
        }
    }

    pub(crate) fn plan_thumbnails(
        track: &VideoTrack,
        duration_s: f64,
        every_s: u32,
        grid: Grid,
    ) -> Self {
        let intervals = duration_s / f64::from(every_s);
        Self {
            purpose: Purpose::Thumbnails,
            // This rounds up, unless the remainder is below 1 % of an interval.
            count: (intervals + 0.49).round().max(1.0) as u64,
            first_ms: to_ms(track.timing.start_s) + DELAY_MS,
            step_ms: u64::from(every_s) * 1000,
            size: choose_tile_size(track, grid),
            columns: grid.columns.into(),
            rows: grid.rows.into(),
        }
    }

    /// Returns the indexes of the stills that fall into an interval of the timeline.
    pub fn find_between(&self, span_s: &Range<f64>) -> Range<u64> {
        let count_before = |time_s: f64| {
            let steps = (time_s * 1000.0 - self.first_ms as f64) / self.step_ms as f64;
            (steps.ceil() as u64).min(self.count)
        };
        count_before(span_s.start)..count_before(span_s.end)
    }

    /// Returns the size of one raw still, which is 8-bit YUV 4:2:0.
    pub fn bytes(&self) -> u64 {
        self.size.pixels() * 3 / 2
    }

    /// Returns the number of JPEG files in the output.
    pub fn sheets(&self) -> u64 {
        match self.purpose {
            Purpose::Thumbnails => self.count.div_ceil(self.columns * self.rows),
            Purpose::Poster | Purpose::ContactSheet => 1,
        }
    }

    /// Returns the file name of a sheet. Sheet 0 of `thumbnails.vtt` is `thumbnails-1.jpg`.
    pub fn sheet_name(&self, output_name: &str, sheet: u64) -> String {
        match output_name.strip_suffix(".vtt") {
            Some(stem) => format!("{stem}-{}.jpg", sheet + 1),
            None => output_name.to_owned(),
        }
    }

    /// Builds the WebVTT cues that tell a player which thumbnail belongs to which time.
    pub(crate) fn build_cues(&self, output_name: &str, video_end_s: f64) -> Vec<Cue> {
        let time_ms = |index: u64| (self.first_ms - DELAY_MS + index * self.step_ms).cast_signed();
        (0..self.count)
            .map(|index| Cue {
                start_ms: if index == 0 { 0 } else { time_ms(index) },
                end_ms: time_ms(index + 1).min(to_ms(video_end_s).cast_signed()),
                text: self.format_tile_url(output_name, index),
            })
            .collect()
    }

    fn format_tile_url(&self, output_name: &str, index: u64) -> String {
        let tiles_per_sheet = self.columns * self.rows;
        let sheet = self.sheet_name(output_name, index / tiles_per_sheet);
        let tile = index % tiles_per_sheet;

        let Size { width, height } = self.size;
        let left = tile % self.columns * u64::from(width);
        let top = tile / self.columns * u64::from(height);
        format!("{sheet}#xywh={left},{top},{width},{height}")
    }
}

fn choose_tile_size(track: &VideoTrack, grid: Grid) -> Size {
    let width = round_to_even(grid.tile_width.into());
    let height = f64::from(width) / track.display_aspect();
    Size { width, height: round_to_even(height.min(MAX_TILE_RATIO * f64::from(width))) }
}

fn to_ms(seconds: f64) -> u64 {
    (seconds * 1000.0).round() as u64
}
