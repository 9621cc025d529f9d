//! Fits the renditions of one output to the source: which tracks are copied, which heights are
//! worth making, and which of them get fewer frames.

use std::cmp::Reverse;

use crate::model::fitting::{Bitrate, Fitting};
use crate::model::recipe::{AudioSettings, Codec, Effect, Excerpt, Recipe, VideoSettings};
use crate::model::source::{Source, VideoTrack};
use crate::model::time::to_f64;
use crate::model::video_rendition::{MAX_ORDINARY_RATE, VideoRendition};

/// A copy may have this multiple of an encode's estimated bytes, which tend to be too low. Delivery
/// soon costs more than encoding.
const MAX_COPY_RATIO: f64 = 1.2;
/// A ladder ends with the first variant that fits into this bandwidth together with its audio.
const SLOWEST_VIEWER_KBPS: u32 = 500;
/// A variant is left out if it has more than this share of the next larger one's pixels.
const MAX_PIXEL_SHARE: f64 = 0.8;
/// It is also left out if it has more than this share of that one's bitrate.
const MAX_BITRATE_SHARE: f64 = 0.9;
/// The bitrate of a noisy camera grows with this power of the pixels, and that of other video less.
const NOISE_EXPONENT: f64 = 1.6;
/// Smaller variants get fewer frames from this rate on, so that at least 23.976 are left.
const MIN_DIVIDED_RATE: f64 = 47.0;
/// HLS pads a track that starts later or ends earlier than the others, and a copy cannot be padded.
/// This is safely below the gap from which that happens.
const MAX_GAP_S: f64 = 0.15;

/// What was decided while the renditions were fitted.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Decisions {
    /// Sentences for users, each after the index of the source's stream that it is about.
    pub notes: Vec<(usize, String)>,
    /// A trial encode of these renditions could change a decision.
    pub unmeasured: Vec<VideoRendition>,
}

/// Plans the renditions of one output.
pub(super) struct Fitter<'a> {
    pub recipe: &'a Recipe,
    pub source: &'a Source,
    pub output_name: &'a str,
    pub is_hls: bool,
    pub decisions: &'a mut Decisions,
}

impl Fitter<'_> {
    pub fn plan_mp4_video(
        &mut self,
        track: &VideoTrack,
        height: Option<u32>,
        excerpt: Option<Excerpt>,
        settings: &VideoSettings,
    ) -> VideoRendition {
        let mut video = VideoRendition::new(track, height, excerpt, settings);
        video.is_copy = self.decide_video_copy(track, &video);
        self.note_frame_rate(track, &video);
        video
    }

    /// Plans the HLS variants of one codec, largest first. All heights above that of the source
    /// collapse into one variant. With `is_fitted`, the useless ones are left out.
    pub fn plan_ladder(
        &mut self,
        track: &VideoTrack,
        heights: &[u32],
        settings: &VideoSettings,
        is_fitted: bool,
    ) -> Vec<VideoRendition> {
        let plan = |&height: &u32| VideoRendition::new(track, Some(height), None, settings);
        let mut candidates: Vec<_> = heights.iter().map(plan).collect();
        candidates.sort_by_key(|video| Reverse(video.size.pixels()));
        candidates.dedup_by_key(|video| video.size.lines());

        let mut variants: Vec<VideoRendition> = Vec::new();
        for mut video in candidates {
            video.is_lower_variant = !variants.is_empty();
            if video.is_lower_variant {
                self.divide_high_rate(track, &mut video);
            }
            let mut video = video.into_variant(track);

            match variants.last() {
                None => video.is_copy = self.decide_video_copy(track, &video),
                Some(larger) if is_fitted => {
                    if let Some(reason) = self.find_reason_to_omit(larger, &video) {
                        self.note_video(track, &video, &format!("is left out, because {reason}"));
                        continue;
                    }
                }
                Some(_) => {}
            }
            self.note_frame_rate(track, &video);
            variants.push(video);
        }
        variants
    }

    pub fn decide_audio_copy(&mut self, track_index: usize, settings: AudioSettings) -> bool {
        let Some(fitting) = &self.source.fitting else { return false };
        let track = &self.source.audio_tracks[track_index];

        let verdict = match fitting.audios.get(track_index) {
            _ if settings.is_always_encoded => Err("the recipe asks for that".to_owned()),
            _ if self.recipe.edits.loudness_lufs.is_some() => Err("its loudness is set".to_owned()),
            None => Err(fitting.veto.clone().unwrap_or_default()),
            Some(Err(obstacle)) => Err(obstacle.clone()),
            Some(Ok(_)) if self.needs_padding(track.start_s, track.end_s) => {
                Err("it is shorter than the other tracks".to_owned())
            }
            Some(Ok(kbps)) => judge_copy(fitting, *kbps, settings.bitrate_kbps),
        };
        self.note(track.stream.index, &format!("the audio {}", describe_verdict(&verdict)));
        verdict.is_ok()
    }

    fn decide_video_copy(&mut self, track: &VideoTrack, video: &VideoRendition) -> bool {
        let Some(fitting) = &self.source.fitting else { return false };
        if video.settings.codec != Codec::H264 || video.excerpt.is_some() {
            return false;
        }

        let verdict = match (self.find_change(track, video), &fitting.video) {
            (Some(change), _) => Err(change.to_owned()),
            (None, Err(obstacle)) => Err(obstacle.clone()),
            (None, Ok(source_kbps)) => match self.measure(video) {
                Some(bitrate) => judge_copy(fitting, *source_kbps, bitrate.average_kbps),
                None => Err("it is very short".to_owned()),
            },
        };
        self.note_video(track, video, &describe_verdict(&verdict));
        verdict.is_ok()
    }

    /// Finds something that the job asks for, and that a copy would bypass.
    fn find_change(&self, track: &VideoTrack, video: &VideoRendition) -> Option<&'static str> {
        let timing = &track.timing;
        let changes = [
            (video.settings.is_always_encoded, "the recipe asks for that"),
            (self.recipe.transform.is_some(), "it is transformed"),
            (self.recipe.edits.watermark.is_some(), "it gets a watermark"),
            (video.settings.effect != Effect::None, "it gets an effect"),
            (video.size != track.size, "it is scaled"),
            (video.frame_step > 1, "its frame rate is limited"),
            (self.needs_padding(timing.start_s, timing.end_s()), "it is shorter than the audio"),
        ];
        changes.into_iter().find_map(|(applies, change)| applies.then_some(change))
    }

    fn needs_padding(&self, start_s: f64, end_s: f64) -> bool {
        self.is_hls && (start_s > MAX_GAP_S || end_s < self.source.end_s() - MAX_GAP_S)
    }

    /// Gives a smaller variant of 50 or 60 frames per second half of them.
    fn divide_high_rate(&mut self, track: &VideoTrack, video: &mut VideoRendition) {
        let Some(Fitting { trial, .. }) = &self.source.fitting else { return };
        let timing = &track.timing;
        let rate = to_f64(video.rate(timing));
        let divisor = (rate / MAX_ORDINARY_RATE).ceil() as u32;

        // SVT-AV1 counts frames between keyframes, so only exact halves keep these aligned.
        let is_exact_half = timing.is_constant && divisor == 2;
        let stays_aligned = video.settings.codec == Codec::H264 || is_exact_half;
        if rate >= MIN_DIVIDED_RATE
            && stays_aligned
            && !timing.has_pauses()
            && !trial.has_closed_captions
        {
            video.frame_step *= divisor;
            // Only a trial reveals closed captions, which every frame carries a part of.
            self.measure(video);
        }
    }

    fn find_reason_to_omit(
        &mut self,
        larger: &VideoRendition,
        video: &VideoRendition,
    ) -> Option<String> {
        let fitting = self.source.fitting.as_ref()?;
        let larger_name = format!("{}p", larger.size.lines());
        if video.size.pixels() as f64 > MAX_PIXEL_SHARE * larger.size.pixels() as f64 {
            return Some(format!("it is nearly as large as {larger_name}"));
        }

        let own = self.measure(video)?;
        // The largest variant would be half of a trial, so it is measured only for a copy.
        let measured = fitting.trial.bitrates.get(&larger.trial_key()).copied();
        let Bitrate { mut average_kbps, mut highest_kbps } =
            measured.unwrap_or_else(|| overestimate(larger, video, own));
        if larger.is_copy
            && let Ok(source_kbps) = fitting.video
        {
            average_kbps = source_kbps;
            highest_kbps = highest_kbps.max(source_kbps);
        }

        if highest_kbps + AudioSettings::DEFAULT_KBPS <= SLOWEST_VIEWER_KBPS {
            return Some(format!("{larger_name} fits into {SLOWEST_VIEWER_KBPS} kbit/s"));
        }
        let saves_little =
            f64::from(own.average_kbps) > MAX_BITRATE_SHARE * f64::from(average_kbps);
        saves_little.then(|| format!("it needs nearly the bitrate of {larger_name}"))
    }

    /// Looks up the result of the trial, and asks for one if there is none.
    fn measure(&mut self, video: &VideoRendition) -> Option<Bitrate> {
        let key = video.trial_key();
        let bitrate = self.source.fitting.as_ref()?.trial.bitrates.get(&key).copied();

        let unmeasured = &mut self.decisions.unmeasured;
        if bitrate.is_none() && !unmeasured.iter().any(|other| other.trial_key() == key) {
            unmeasured.push(video.clone());
        }
        bitrate
    }

    fn note_frame_rate(&mut self, track: &VideoTrack, video: &VideoRendition) {
        if video.frame_step > 1 {
            let rate = to_f64(video.rate(&track.timing));
            self.note_video(track, video, &format!("has {rate:.0} frames a second"));
        }
    }

    fn note_video(&mut self, track: &VideoTrack, video: &VideoRendition, predicate: &str) {
        let codec = if video.settings.codec == Codec::Av1 { " in AV1" } else { "" };
        self.note(track.stream.index, &format!("{}p{codec} {predicate}", video.size.lines()));
    }

    fn note(&mut self, stream_index: usize, clause: &str) {
        self.decisions.notes.push((stream_index, format!("In {}, {clause}.", self.output_name)));
    }
}

/// Derives the bitrate of a variant from that of a smaller one.
fn overestimate(larger: &VideoRendition, smaller: &VideoRendition, measured: Bitrate) -> Bitrate {
    let pixel_ratio = larger.size.pixels() as f64 / smaller.size.pixels() as f64;
    let frame_ratio = f64::from(smaller.frame_step) / f64::from(larger.frame_step);
    let grow =
        |kbps: u32| (f64::from(kbps) * pixel_ratio.powf(NOISE_EXPONENT) * frame_ratio) as u32;
    Bitrate { average_kbps: grow(measured.average_kbps), highest_kbps: grow(measured.highest_kbps) }
}

/// Returns the reason for a copy, or the one against it.
fn judge_copy(fitting: &Fitting, source_kbps: u32, encoded_kbps: u32) -> Result<String, String> {
    let bitrates = format!("about {encoded_kbps} instead of {source_kbps} kbit/s");
    if f64::from(source_kbps) > MAX_COPY_RATIO * f64::from(encoded_kbps) {
        return Err(format!("that needs {bitrates}"));
    }
    match &fitting.veto {
        Some(obstacle) => Err(obstacle.clone()),
        None => Ok(format!("an encode would not be clearly smaller, with {bitrates}")),
    }
}

fn describe_verdict(verdict: &Result<String, String>) -> String {
    match verdict {
        Ok(reason) => format!("is copied, because {reason}"),
        Err(reason) => format!("is encoded, because {reason}"),
    }
}
