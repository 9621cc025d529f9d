//! Works out what must be encoded to apply a recipe to a source. A *rendition* is one encoding of
//! one track, and outputs that need the same rendition share it.

use std::ops::Range;

use num_rational::Rational64;

use crate::error::{BadVideo, bad};
use crate::model::edits::Watermark;
use crate::model::function::{AppliedFunction, EntryPoint};
use crate::model::ladder::{Decisions, Fitter};
use crate::model::recipe::{AudioSettings, Codec, Kind, Output, Recipe};
use crate::model::source::{AudioTrack, Size, Source};
use crate::model::stills::{Purpose, Stills};
use crate::model::trim::check_poster;
use crate::model::video_rendition::VideoRendition;

/// A second transcode is worthwhile if it multiplies the number of pixels by more than this.
const MIN_ENLARGEMENT: f64 = 1.2;
/// Without its repeats, a shorter video could have too few frames for B-frames.
const MIN_THINNED_S: f64 = 4.0;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AudioRendition {
    /// An index into [`Source::audio_tracks`].
    pub track_index: usize,
    pub settings: AudioSettings,
    /// The rendition has the packets of the source.
    pub is_copy: bool,
}

/// The renditions that make up one output, as indexes into the lists of [`Renditions`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Package {
    /// One MP4 or M4A file.
    Mp4 { video: Option<usize>, audios: Vec<usize>, has_subtitles: bool, has_chapters: bool },
    /// An HLS ladder. The variants are ordered by codec, and then from large to small.
    Hls { videos: Vec<usize>, audios: Vec<usize> },
    /// A poster, a contact sheet or thumbnails.
    Sheets { stills: usize },
    /// Captions, which are transcribed last, from the segments of an audio rendition.
    Captions { audio: usize, language: Option<String> },
    /// The rows of a function, as JSON Lines.
    Rows { function: usize },
}

/// Everything that a job encodes, and how it is packaged into outputs.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Renditions {
    pub videos: Vec<VideoRendition>,
    pub audios: Vec<AudioRendition>,
    pub stills: Vec<Stills>,
    /// At most one of these is a transform, which precedes all video renditions and stills.
    pub functions: Vec<AppliedFunction>,
    /// The outputs with their file names. One for which the source has no track is left out.
    pub packages: Vec<(String, Package)>,
    /// The watermark is drawn on all video renditions and stills.
    pub watermark: Option<Watermark>,
    /// The target loudness of all audio renditions. It is `None` if there are none.
    pub loudness_lufs: Option<f64>,
    /// The recipe asks for captions, but the source has no audio.
    pub lacks_captions: bool,
    /// Frames that repeat the previous one are left out of the encoded videos, except excerpts.
    pub drops_repeats: bool,
    /// A task has met closed captions, so it drops only the frames that `max_fps` demands.
    pub saves_closed_captions: bool,
    pub decisions: Decisions,
}

impl Renditions {
    /// # Errors
    /// Fails if none of the recipe's outputs can be made from the tracks of the source, or if one
    /// of its functions is not bound.
    pub fn new(recipe: &Recipe, source: &Source) -> Result<Self, BadVideo> {
        for name in recipe.function_names() {
            if !recipe.functions.contains_key(&name) {
                return bad(format!("The function {name} is missing. Ask the operator to add it."));
            }
        }

        let mut renditions = Self { watermark: recipe.edits.watermark.clone(), ..Self::default() };
        for output in &recipe.outputs {
            if let Some(package) = renditions.add_output(recipe, output, source) {
                renditions.packages.push((output.name.clone(), package));
            }
        }
        if let Some(poster_s) = recipe.edits.poster_s
            && renditions.stills.iter().any(|stills| stills.purpose == Purpose::Poster)
        {
            check_poster(poster_s, source.skipped_s() + source.end_s())?;
        }
        if let Some(name) = &recipe.transform
            && renditions.has_images()
        {
            renditions.add_function(recipe, name, EntryPoint::Transform);
        }
        if !renditions.audios.is_empty() {
            renditions.loudness_lufs = recipe.edits.loudness_lufs;
        }
        renditions.drops_repeats = renditions.may_drop_repeats(source);

        if renditions.packages.is_empty() {
            if source.video_track.is_none() {
                return bad("There is only audio to transcode: choose the recipe audio.");
            }
            if source.audio_tracks.is_empty() {
                return bad("The file has pictures but no audio.");
            }
        }
        Ok(renditions)
    }

    /// Adds the renditions that an output needs. Returns `None` if the source has no track for it.
    fn add_output(&mut self, recipe: &Recipe, output: &Output, source: &Source) -> Option<Package> {
        let track = source.video_track.as_ref();
        let duration_s = source.video_duration_s();
        let mut fitter = Fitter {
            recipe,
            source,
            output_name: &output.name,
            is_hls: matches!(output.kind, Kind::Hls { .. }),
            decisions: &mut self.decisions,
        };

        match &output.kind {
            Kind::Transcode { height, excerpt, video: settings, audio } => {
                let video = track
                    .map(|track| fitter.plan_mp4_video(track, *height, *excerpt, settings))
                    .map(|rendition| intern(&mut self.videos, rendition));
                let audios = add_audios(&mut self.audios, &mut fitter, *audio);
                if video.is_none() && audios.is_empty() {
                    return None;
                }
                let has_text = excerpt.is_none();
                Some(Package::Mp4 {
                    video,
                    audios,
                    has_subtitles: has_text,
                    has_chapters: has_text,
                })
            }
            Kind::Hls { heights, is_fitted, videos, audio } => {
                let track = track?;
                let videos = videos
                    .iter()
                    .flat_map(|settings| fitter.plan_ladder(track, heights, settings, *is_fitted))
                    .map(|variant| intern(&mut self.videos, variant))
                    .collect();
                let audios = add_audios(&mut self.audios, &mut fitter, *audio);
                Some(Package::Hls { videos, audios })
            }
            Kind::Audio { audio } => {
                let audios = add_audios(&mut self.audios, &mut fitter, Some(*audio));
                if audios.is_empty() {
                    return None;
                }
                Some(Package::Mp4 { video: None, audios, has_subtitles: false, has_chapters: true })
            }
            Kind::Poster { height } => {
                let time_s = recipe.edits.poster_s.map(|poster_s| poster_s - source.skipped_s());
                Some(self.add_stills(Stills::plan_poster(track?, *height, time_s)))
            }
            Kind::ContactSheet { grid } => {
                Some(self.add_stills(Stills::plan_contact_sheet(track?, duration_s, *grid)))
            }
            Kind::Thumbnails { every_s, grid } => {
                Some(self.add_stills(Stills::plan_thumbnails(track?, duration_s, *every_s, *grid)))
            }
            Kind::Captions { language } => self.add_captions(source, language.clone()),
            Kind::Rows { function } => track.map(|_| Package::Rows {
                function: self.add_function(recipe, function, EntryPoint::Rows),
            }),
        }
    }

    fn add_function(&mut self, recipe: &Recipe, name: &str, entry_point: EntryPoint) -> usize {
        let function = recipe.functions[name].clone();
        intern(
            &mut self.functions,
            AppliedFunction { name: name.to_owned(), function, entry_point },
        )
    }

    fn may_drop_repeats(&self, source: &Source) -> bool {
        let (Some(fitting), Some(track)) = (&source.fitting, &source.video_track) else {
            return false;
        };
        !fitting.trial.has_closed_captions
            && track.timing.duration_s >= MIN_THINNED_S
            && !track.timing.has_pauses()
            && !self.videos.iter().any(|video| video.settings.keeps_repeats)
    }

    fn add_stills(&mut self, stills: Stills) -> Package {
        Package::Sheets { stills: intern(&mut self.stills, stills) }
    }

    /// Captions can use any rendition of the first audio track, so one is added only if needed.
    fn add_captions(&mut self, source: &Source, language: Option<String>) -> Option<Package> {
        if source.audio_tracks.is_empty() {
            self.lacks_captions = true;
            return None;
        }
        let existing = self.audios.iter().position(|audio| audio.track_index == 0);
        let audio = existing.unwrap_or_else(|| {
            let settings = AudioSettings::DEFAULT;
            intern(&mut self.audios, AudioRendition { track_index: 0, settings, is_copy: false })
        });
        Some(Package::Captions { audio, language })
    }

    /// Iterates over the source's audio tracks that have a rendition, with their indexes.
    pub fn audio_tracks<'a>(
        &self,
        source: &'a Source,
    ) -> impl Iterator<Item = (usize, &'a AudioTrack)> {
        let is_used = |index: usize| self.audios.iter().any(|audio| audio.track_index == index);
        source.audio_tracks.iter().enumerate().filter(move |(index, _)| is_used(*index))
    }

    /// Iterates over the indexes of the functions with this entry point.
    pub fn find_functions(&self, entry_point: EntryPoint) -> impl Iterator<Item = usize> {
        (0..self.functions.len())
            .filter(move |index| self.functions[*index].entry_point == entry_point)
    }

    /// Returns the index of the function that transforms the frames.
    pub fn transform(&self) -> Option<usize> {
        self.find_functions(EntryPoint::Transform).next()
    }

    /// Returns whether a video rendition has the packets of the source.
    pub fn copies_video(&self) -> bool {
        self.videos.iter().any(|video| video.is_copy)
    }

    pub fn copies_audio(&self) -> bool {
        self.audios.iter().any(|audio| audio.is_copy)
    }

    /// Returns whether there are video renditions or stills.
    pub(crate) fn has_images(&self) -> bool {
        !self.videos.is_empty() || !self.stills.is_empty()
    }

    /// Returns whether any output is made from the frames of the source.
    pub fn decodes_video(&self) -> bool {
        self.has_images() || !self.functions.is_empty()
    }

    /// Returns whether a rendition keeps the CEA-608 captions inside the source's frames. Only x264
    /// writes them, they need every frame, and a transform passes on nothing but pixels.
    pub(crate) fn keeps_closed_captions(&self, video: &VideoRendition) -> bool {
        video.settings.codec == Codec::H264 && !video.is_rate_limited && self.transform().is_none()
    }

    /// Returns whether a video rendition or a still shows any of this interval of the timeline.
    pub(crate) fn has_images_in(&self, span_s: &Range<f64>) -> bool {
        self.videos.iter().any(|video| video.overlaps(span_s))
            || self.stills.iter().any(|stills| !stills.find_between(span_s).is_empty())
    }

    /// Returns whether any output would carry the source's subtitles.
    pub fn has_subtitles(&self) -> bool {
        self.packages.iter().any(|(_, package)| {
            matches!(package, Package::Mp4 { has_subtitles: true, .. } | Package::Hls { .. })
        })
    }

    /// Whether subtitles become tracks of an MP4.
    pub fn embeds_subtitles(&self) -> bool {
        let mut packages = self.packages.iter().map(|(_, package)| package);
        packages.any(|package| matches!(package, Package::Mp4 { has_subtitles: true, .. }))
    }

    /// Returns the indexes of the video and audio renditions that play while the job still runs.
    pub fn preview(&self) -> Option<(usize, &[usize])> {
        self.packages.iter().find_map(|(_, package)| match package {
            Package::Mp4 { video: Some(video), audios, .. } => {
                self.videos[*video].excerpt.is_none().then_some((*video, audios.as_slice()))
            }
            Package::Hls { videos, audios } => {
                Some((self.choose_preview_variant(videos)?, audios.as_slice()))
            }
            _ => None,
        })
    }

    /// Chooses the first codec's smallest variant of at least 720p, or else its largest one.
    fn choose_preview_variant(&self, variants: &[usize]) -> Option<usize> {
        let largest = *variants.first()?;
        let codec = self.videos[largest].settings.codec;
        let smallest_hd = variants.iter().copied().rfind(|&index| {
            let variant = &self.videos[index];
            variant.size.lines() >= 720 && variant.settings.codec == codec
        });
        Some(smallest_hd.unwrap_or(largest))
    }
}

/// Returns the source with a larger frame size that the decoder met mid-stream, if that makes the
/// renditions clearly larger. Recorded video calls, for example, start at a low resolution.
pub fn enlarge(recipe: &Recipe, source: &Source, frame_size: Size) -> Option<Source> {
    let mut enlarged = source.clone();
    let track = enlarged.video_track.as_mut()?;
    if frame_size.pixels() <= track.size.pixels() {
        return None;
    }

    if track.pixel_aspect != Rational64::ONE {
        // Television changes the width of its pixels, but keeps the display aspect ratio.
        let aspect = |size: Size| Rational64::new(size.width.into(), size.height.into());
        track.pixel_aspect *= aspect(track.size) / aspect(frame_size);
    }
    track.size = frame_size;

    let pixels_before = count_output_pixels(recipe, source)? as f64;
    let pixels_after = count_output_pixels(recipe, &enlarged)? as f64;
    (pixels_after > pixels_before * MIN_ENLARGEMENT).then_some(enlarged)
}

fn count_output_pixels(recipe: &Recipe, source: &Source) -> Option<u64> {
    let renditions = Renditions::new(recipe, source).ok()?;
    let track = source.video_track.as_ref()?;
    let video_sizes = renditions.videos.iter().map(|video| video.size);
    let row_sizes = renditions
        .find_functions(EntryPoint::Rows)
        .map(|index| renditions.functions[index].size(track));
    Some(video_sizes.chain(row_sizes).map(Size::pixels).sum())
}

/// Returns the index of `item` in the list, after appending it if it is new.
fn intern<T: PartialEq>(list: &mut Vec<T>, item: T) -> usize {
    list.iter().position(|existing| *existing == item).unwrap_or_else(|| {
        list.push(item);
        list.len() - 1
    })
}

/// Adds a rendition of each audio track. A muted output has no `settings`, and gets none.
fn add_audios(
    audios: &mut Vec<AudioRendition>,
    fitter: &mut Fitter<'_>,
    settings: Option<AudioSettings>,
) -> Vec<usize> {
    let Some(settings) = settings else { return Vec::new() };
    (0..fitter.source.audio_tracks.len())
        .map(|track_index| {
            let is_copy = fitter.decide_audio_copy(track_index, settings);
            intern(audios, AudioRendition { track_index, settings, is_copy })
        })
        .collect()
}
