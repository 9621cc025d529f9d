//! Posters, contact sheets and thumbnails. Tasks write each still as a raw picture. The last task
//! puts them into JPEG sheets.

use std::ops::Range;

use crate::model::recipe::Grid;
use crate::model::source::{Size, VideoTrack, even};
use crate::model::time::float;
use crate::package::text::Cue;

/// A poster is chosen from the pictures at 10 %, 20 %, … of the video.
const POSTER_CANDIDATES: u64 = 9;
/// A still is taken this much later, so that it shows a frame whose time stamp was rounded up.
const LATE_MS: u64 = 1;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    Poster,
    ContactSheet,
    Thumbnails,
}

/// Evenly spaced pictures.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stills {
    pub purpose: Purpose,
    pub count: u64,
    /// On the timeline.
    pub first_ms: u64,
    pub step_ms: u64,
    /// With square pixels.
    pub size: Size,
    /// Of a sheet.
    pub columns: u64,
    pub rows: u64,
}

fn ms(seconds: f64) -> u64 {
    (seconds * 1000.0).round() as u64
}

impl Stills {
    pub(crate) fn poster(video_track: &VideoTrack, height: Option<u32>) -> Self {
        let Size { width, height } = video_track.fit(height);
        let step_s = video_track.timing.duration_s / (POSTER_CANDIDATES + 1) as f64;
        Self {
            purpose: Purpose::Poster,
            count: POSTER_CANDIDATES,
            first_ms: ms(video_track.timing.start_s + step_s) + LATE_MS,
            step_ms: ms(step_s).max(1),
            size: Size { width: even(f64::from(width) * float(video_track.pixel_aspect)), height },
            columns: 1,
            rows: 1,
        }
    }

    pub(crate) fn contact_sheet(video_track: &VideoTrack, grid: Grid) -> Self {
        let count = video_track.timing.frames.clamp(1, u64::from(grid.columns * grid.rows));
        let columns = count.min(grid.columns.into());
        let step_s = video_track.timing.duration_s / count as f64;
        Self {
            purpose: Purpose::ContactSheet,
            count,
            first_ms: ms(video_track.timing.start_s + step_s / 2.0) + LATE_MS,
            step_ms: ms(step_s).max(1),
            size: tile_size(video_track, grid),
            columns,
            rows: count.div_ceil(columns),
        }
    }

    pub(crate) fn thumbnails(video_track: &VideoTrack, every_s: u32, grid: Grid) -> Self {
        Self {
            purpose: Purpose::Thumbnails,
            count: (video_track.timing.duration_s / f64::from(every_s) + 0.49).round().max(1.0)
                as u64,
            first_ms: ms(video_track.timing.start_s) + LATE_MS,
            step_ms: u64::from(every_s) * 1000,
            size: tile_size(video_track, grid),
            columns: grid.columns.into(),
            rows: grid.rows.into(),
        }
    }

    /// The numbers of the stills in a part of the timeline.
    pub fn between(&self, span: &Range<f64>) -> Range<u64> {
        let before = |time_s: f64| {
            let steps = (time_s * 1000.0 - self.first_ms as f64) / self.step_ms as f64;
            (steps.ceil() as u64).min(self.count)
        };
        before(span.start)..before(span.end)
    }

    /// The size of one raw picture: 4:2:0 with 8 bits.
    pub fn bytes(&self) -> u64 {
        self.size.pixels() * 3 / 2
    }

    pub fn sheets(&self) -> u64 {
        if self.purpose == Purpose::Thumbnails {
            self.count.div_ceil(self.columns * self.rows)
        } else {
            1
        }
    }

    /// The file of a sheet of the output `name`. They are counted from 0.
    pub fn sheet_name(&self, name: &str, sheet: u64) -> String {
        match name.strip_suffix(".vtt") {
            Some(stem) => format!("{stem}-{}.jpg", sheet + 1),
            None => name.to_owned(),
        }
    }

    /// For each thumbnail, its time and its rectangle in a sheet. The video ends at `end_s`.
    pub(crate) fn cues(&self, name: &str, end_s: f64) -> Vec<Cue> {
        let time_ms = |number: u64| (self.first_ms - LATE_MS + number * self.step_ms).cast_signed();
        let width = u64::from(self.size.width);
        let height = u64::from(self.size.height);
        let cue = |number: u64| {
            let sheet = number / (self.columns * self.rows);
            let tile = number % (self.columns * self.rows);
            let left = tile % self.columns * width;
            let top = tile / self.columns * height;
            Cue {
                start_ms: if number == 0 { 0 } else { time_ms(number) },
                end_ms: time_ms(number + 1).min(ms(end_s).cast_signed()),
                text: format!(
                    "{}#xywh={left},{top},{width},{height}",
                    self.sheet_name(name, sheet)
                ),
            }
        };
        (0..self.count).map(cue).collect()
    }
}

fn tile_size(video_track: &VideoTrack, grid: Grid) -> Size {
    let width = f64::from(even(grid.tile_width.into()));
    Size { width: width as u32, height: even((width / video_track.shape()).min(4.0 * width)) }
}

/// The first raw picture that has at least half the contrast of the best one. So a poster is not
/// black or in the middle of a fade. Among pictures of one colour, brightness decides.
pub fn choose_poster<T: AsRef<[u8]>>(candidates: &[T]) -> usize {
    let contrast = |video_track: &T| {
        let video_track = video_track.as_ref();
        // A prime, so that the samples do not lie in few columns.
        let luma = || {
            video_track[..video_track.len() * 2 / 3]
                .iter()
                .step_by(7)
                .map(|value| f64::from(*value))
        };
        let count = luma().count().max(1) as f64;
        let mean = luma().sum::<f64>() / count;
        luma().map(|value| (value - mean).abs()).sum::<f64>() / count + mean / 16.0
    };
    let contrasts: Vec<f64> = candidates.iter().map(contrast).collect();
    let best = contrasts.iter().copied().fold(0.0, f64::max);
    contrasts.iter().position(|contrast| *contrast >= best / 2.0).unwrap_or_default()
}
