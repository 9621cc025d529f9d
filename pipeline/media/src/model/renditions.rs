//! What a recipe needs of a source. A *rendition* is one encoding of one stream. Outputs that need
//! the same rendition share it.

use std::ops::Range;

use num_rational::Rational64;

use crate::model::edits::Watermark;
use crate::model::recipe::{AudioSettings, Codec, Excerpt, Kind, Recipe, VideoSettings};
use crate::model::source::{AudioTrack, Size, Source, Timing, VideoTrack, even};
use crate::model::time::float;
use crate::package::stills::Stills;
use crate::{BadVideo, bad};

/// The limit of a 1080p variant of HLS, a little above Apple's authoring specification (7,800).
const KBPS_OF_1080P: f64 = 8000.0;
/// A larger picture needs fewer bits for each pixel.
const GROWTH_WITH_PIXELS: f64 = 0.8;
/// For more than 30 frames per second.
const HIGH_RATE_FACTOR: f64 = 1.5;
/// Of the bits that H.264 needs.
const AV1_SHARE: f64 = 0.7;
/// SVT-AV1 refuses a picture with a shorter side.
const AV1_MIN_LINES: f64 = 64.0;
/// So many times the pixels are worth a second transcode.
const CLEARLY_LARGER: f64 = 1.2;

#[derive(Clone, Debug, PartialEq)]
pub struct VideoRendition {
    pub size: Size,
    pub settings: VideoSettings,
    /// The part that it shows, on the timeline; else all.
    pub excerpt: Option<Range<f64>>,
    /// For an excerpt of a slide show: a picture can last longer than all of it.
    pub repeats_frames: bool,
    /// Set for a variant of HLS. All variants have their keyframes at the same times.
    pub max_kbps: Option<u32>,
}

impl VideoRendition {
    /// Whether its samples can be decoded in another order than they are shown. AV1 hides that
    /// inside its samples.
    pub fn has_b_frames(&self, timing: &Timing) -> bool {
        self.settings.codec == Codec::H264 && timing.allows_b_frames()
    }

    /// Whether it shows some of this part of the timeline.
    pub fn overlaps(&self, span: &Range<f64>) -> bool {
        self.excerpt.as_ref().is_none_or(|own| own.start < span.end && span.start < own.end)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AudioRendition {
    /// Index in [`Source::audio_tracks`].
    pub audio_track: usize,
    pub settings: AudioSettings,
}

/// An output of the recipe. The numbers are indexes in the lists of [`Renditions`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Package {
    Mp4 {
        video: Option<usize>,
        audios: Vec<usize>,
        has_subtitles: bool,
        has_chapters: bool,
    },
    /// The videos are ordered by codec, and the largest of each is the first.
    Hls {
        videos: Vec<usize>,
        audios: Vec<usize>,
    },
    Sheets {
        stills: usize,
    },
    /// They are made last, from the segments of this audio.
    Captions {
        audio: usize,
        language: Option<String>,
    },
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Renditions {
    pub videos: Vec<VideoRendition>,
    pub audios: Vec<AudioRendition>,
    pub stills: Vec<Stills>,
    /// With the name of its output. An output is left out if the source has nothing for it.
    pub packages: Vec<(String, Package)>,
    /// Of all videos and stills.
    pub watermark: Option<Watermark>,
    /// Of all audios; `None` without any.
    pub loudness_lufs: Option<f64>,
    /// The recipe has captions, but the source has no audio.
    pub lacks_captions: bool,
}

/// The index of `item`, which is added if it is new.
fn intern<T: PartialEq>(list: &mut Vec<T>, item: T) -> usize {
    list.iter().position(|other| *other == item).unwrap_or_else(|| {
        list.push(item);
        list.len() - 1
    })
}

impl Renditions {
    /// # Errors
    /// The source has nothing for any output.
    pub fn new(recipe: &Recipe, source: &Source) -> Result<Self, BadVideo> {
        let mut all = Self::default();
        for output in &recipe.outputs {
            let package = all.add(&output.kind, source);
            all.packages.extend(package.map(|package| (output.name.clone(), package)));
        }
        all.watermark.clone_from(&recipe.edits.watermark);
        all.loudness_lufs = recipe.edits.loudness_lufs.filter(|_| !all.audios.is_empty());
        match (all.packages.is_empty(), &source.video_track) {
            (true, None) => bad("The file has audio but no pictures: choose the recipe audio."),
            (true, Some(_)) if source.audio_tracks.is_empty() => {
                bad("The file has pictures but no audio.")
            }
            _ => Ok(all),
        }
    }

    fn add(&mut self, kind: &Kind, source: &Source) -> Option<Package> {
        let video_track = source.video_track.as_ref();
        let mut add_stills = |stills| Package::Sheets { stills: intern(&mut self.stills, stills) };
        match kind {
            Kind::Poster { height } => Some(add_stills(Stills::poster(video_track?, *height))),
            Kind::ContactSheet { grid } => {
                Some(add_stills(Stills::contact_sheet(video_track?, *grid)))
            }
            Kind::Thumbnails { every_s, grid } => {
                Some(add_stills(Stills::thumbnails(video_track?, *every_s, *grid)))
            }
            Kind::Captions { language } => {
                self.lacks_captions = source.audio_tracks.is_empty();
                source.audio_tracks.first()?;
                let settings = AudioSettings { bitrate_kbps: AudioSettings::DEFAULT_KBPS };
                let shared = self.audios.iter().position(|audio| audio.audio_track == 0);
                let own = || intern(&mut self.audios, AudioRendition { audio_track: 0, settings });
                Some(Package::Captions {
                    audio: shared.unwrap_or_else(own),
                    language: language.clone(),
                })
            }
            Kind::Audio { audio } => {
                let audios = self.add_audios(source, Some(*audio));
                let is_possible = !audios.is_empty();
                let mp4 =
                    Package::Mp4 { video: None, audios, has_subtitles: false, has_chapters: true };
                is_possible.then_some(mp4)
            }
            Kind::Transcode { height, excerpt, video, audio } => {
                let video = video_track.map(|video_track| VideoRendition {
                    size: fit(video_track, *height, video.codec),
                    settings: video.clone(),
                    excerpt: excerpt.map(|excerpt| span(video_track, excerpt)),
                    repeats_frames: excerpt.is_some() && video_track.timing.has_long_frames(),
                    max_kbps: None,
                });
                let video = video.map(|video| intern(&mut self.videos, video));
                let audios = self.add_audios(source, *audio);
                let has_subtitles = excerpt.is_none();
                let has_chapters = excerpt.is_none();
                let is_possible = video.is_some() || !audios.is_empty();
                is_possible.then_some(Package::Mp4 { video, audios, has_subtitles, has_chapters })
            }
            Kind::Hls { heights, videos, audio } => {
                let video_track = video_track?;
                let all =
                    videos.iter().flat_map(|settings| variants(video_track, heights, settings));
                let videos = all.map(|video| intern(&mut self.videos, video)).collect();
                Some(Package::Hls { videos, audios: self.add_audios(source, *audio) })
            }
        }
    }

    /// One for each audio track of the source, or none if the output is muted.
    fn add_audios(&mut self, source: &Source, settings: Option<AudioSettings>) -> Vec<usize> {
        let audios = (0..source.audio_tracks.len())
            .filter_map(|audio_track| Some(AudioRendition { audio_track, settings: settings? }));
        audios.map(|audio| intern(&mut self.audios, audio)).collect()
    }

    /// The audio tracks that have an audio, with their numbers.
    pub fn audio_tracks<'a>(
        &self,
        source: &'a Source,
    ) -> impl Iterator<Item = (usize, &'a AudioTrack)> {
        let is_used = |number: usize| self.audios.iter().any(|audio| audio.audio_track == number);
        source.audio_tracks.iter().enumerate().filter(move |(number, _)| is_used(*number))
    }

    pub fn has_subtitles(&self) -> bool {
        self.packages.iter().any(|(_, package)| {
            matches!(package, Package::Mp4 { has_subtitles: true, .. } | Package::Hls { .. })
        })
    }

    /// The video and the audios that play while the job runs. Of HLS it is the smallest size that
    /// has at least 720 lines, if there is one, in the first codec.
    pub fn preview(&self) -> Option<(usize, &[usize])> {
        self.packages.iter().find_map(|(_, package)| match package {
            Package::Mp4 { video: Some(video), audios, .. } => {
                self.videos[*video].excerpt.is_none().then_some((*video, audios.as_slice()))
            }
            Package::Hls { videos, audios } => {
                let codec = self.videos[*videos.first()?].settings.codec;
                let is_hd = |video: &&usize| {
                    let VideoRendition { size, settings, .. } = &self.videos[**video];
                    size.lines() >= 720 && settings.codec == codec
                };
                Some((*videos.iter().rfind(is_hd).or(videos.first())?, audios.as_slice()))
            }
            _ => None,
        })
    }
}

/// The source with a picture of the size `seen`, if a transcode has met such a frame and a video
/// would be clearly larger with it. Recorded calls begin small.
pub fn enlarge(recipe: &Recipe, source: &Source, seen: Size) -> Option<Source> {
    let mut larger = source.clone();
    let video_track = larger
        .video_track
        .as_mut()
        .filter(|video_track| seen.pixels() > video_track.size.pixels())?;
    if video_track.pixel_aspect != 1.into() {
        // Television changes the width of the pixels, and keeps the shape.
        let shape = |size: Size| Rational64::new(size.width.into(), size.height.into());
        video_track.pixel_aspect *= shape(video_track.size) / shape(seen);
    }
    video_track.size = seen;
    let pixels = |source| {
        Some(
            Renditions::new(recipe, source)
                .ok()?
                .videos
                .iter()
                .map(|one| one.size.pixels())
                .sum::<u64>(),
        )
    };
    (pixels(&larger)? as f64 > pixels(source)? as f64 * CLEARLY_LARGER).then_some(larger)
}

/// As [`VideoTrack::fit`], but large enough for the encoder.
fn fit(video_track: &VideoTrack, height: Option<u32>, codec: Codec) -> Size {
    let size = video_track.fit(height);
    let scale = if codec == Codec::Av1 { AV1_MIN_LINES / f64::from(size.lines()) } else { 1.0 };
    let [width, height] = [size.width, size.height].map(|side| f64::from(side) * scale.max(1.0));
    Size { width: even(width), height: even(height) }
}

/// The videos of HLS in one codec, the largest first.
fn variants(
    video_track: &VideoTrack,
    heights: &[u32],
    settings: &VideoSettings,
) -> Vec<VideoRendition> {
    let codec = settings.codec;
    let mut sizes: Vec<Size> =
        heights.iter().map(|at| fit(video_track, Some(*at), codec)).collect();
    sizes.sort_by_key(|size| std::cmp::Reverse(size.pixels()));
    sizes.dedup_by_key(|size| size.lines());
    let variant = |size| VideoRendition {
        size,
        settings: settings.clone(),
        excerpt: None,
        repeats_frames: false,
        max_kbps: Some(max_kbps(video_track, size, codec)),
    };
    sizes.into_iter().map(variant).collect()
}

fn span(video_track: &VideoTrack, excerpt: Excerpt) -> Range<f64> {
    let length_s = video_track.timing.duration_s;
    let seconds = f64::from(excerpt.seconds);
    let start_s =
        (length_s * f64::from(excerpt.start_percent) / 100.0).min(length_s - seconds).max(0.0);
    video_track.timing.start_s + start_s
        ..video_track.timing.start_s + length_s.min(start_s + seconds)
}

fn max_kbps(video_track: &VideoTrack, size: Size, codec: Codec) -> u32 {
    let factor = if float(video_track.timing.rate) > 31.0 { HIGH_RATE_FACTOR } else { 1.0 };
    let factor = if codec == Codec::Av1 { factor * AV1_SHARE } else { factor };
    let share = (size.pixels() as f64 / (1920.0 * 1080.0)).powf(GROWTH_WITH_PIXELS);
    // Rounded coarsely, so that the last digit of `powf` changes no byte.
    (KBPS_OF_1080P * share * factor / 50.0).round().max(4.0) as u32 * 50
}
