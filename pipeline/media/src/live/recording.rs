//! Reads the packets of a recording.

use std::sync::Arc;

use super::bitstream::{Bitstream, clean_description};
use super::recorder::{CODEC_ADVICE, NO_VIDEO};
use crate::container::InMemory;
use crate::container::mp4::{AacFormat, Movie, Sample, Track};
use crate::encode::args::args;
use crate::encode::files::INPUT;
use crate::error::{MediaError, bad};
use crate::model::aac::AAC_FRAME;

/// A recording lasts about a second, and each change costs a run of ffmpeg.
const MAX_CHANGES: usize = 3;

/// A compressed frame of video or audio.
#[derive(Clone, Default)]
pub(super) struct Packet {
    /// Its presentation time.
    pub time_s: f64,
    pub is_keyframe: bool,
    /// Whether it is an H.264 keyframe but no IDR frame, so later frames may refer to earlier ones.
    pub is_recovery_point: bool,
    pub data: Arc<[u8]>,
}

/// Returns the earliest presentation time, or infinity if there are no packets.
pub(super) fn first_time_s(packets: &[Packet]) -> f64 {
    packets.iter().map(|packet| packet.time_s).fold(f64::INFINITY, f64::min)
}

/// Returns the latest presentation time, or minus infinity if there are no packets.
pub(super) fn last_time_s(packets: &[Packet]) -> f64 {
    packets.iter().map(|packet| packet.time_s).fold(f64::NEG_INFINITY, f64::max)
}

/// The packets of one file that the recorder has written. Their times are on the publisher's clock
/// until the timeline shifts them.
#[derive(Default)]
pub struct Recording {
    /// The content of the video's `stsd` box.
    pub(super) description: Vec<u8>,
    /// The video frames in decoding order.
    pub(super) frames: Vec<Packet>,
    /// The distance from the last decoding time to the last presentation time.
    pub(super) reorder_delay_s: f64,
    /// The format of `audio` with its sample description, unless there are no packets.
    pub(super) audio_format: Option<(AacFormat, Vec<u8>)>,
    pub(super) audio: Vec<Packet>,
    /// How many tracks of the file can be kept, even if they have no packets.
    pub(super) usable_tracks: usize,
    pub(super) has_extra_tracks: bool,
}

/// A keyframe whose parameter sets are not those of its description. ffmpeg can describe it.
pub struct Keyframe {
    /// This must be in the file [`INPUT`].
    pub stream: Vec<u8>,
    demuxer: &'static str,
}

impl Keyframe {
    /// The command writes the MP4 for [`Recording::adopt_description`] to this file.
    pub fn build_arguments(&self, file: &str) -> Vec<String> {
        args![
            "-max_pixels",
            "40M",
            "-f",
            self.demuxer,
            "-i",
            INPUT,
            "-c",
            "copy",
            "-f",
            "mp4",
            file
        ]
    }
}

/// What [`Recording::clean`] has found.
#[derive(Default)]
pub(super) struct Findings {
    pub has_parameter_sets: bool,
    pub has_closed_captions: bool,
    pub damaged_frames: u64,
}

impl Recording {
    /// Reads the first video track and the first audio track of a fragmented MP4.
    ///
    /// # Errors
    /// The file is damaged, has no keyframe, or has other audio than AAC.
    pub fn parse(file: &[u8]) -> Result<Self, MediaError> {
        let movie = Movie::read(&mut InMemory(file))?;
        let samples = movie.tracks.iter().flat_map(|track| &track.samples);
        let packet_bytes: usize = samples.map(|sample| sample.size as usize).sum();
        // Each packet is copied, so overlapping ones could take far more memory than the file.
        if packet_bytes > file.len() {
            return Ok(bad("The packets of the stream overlap.")?);
        }

        let first_track = |kind| movie.tracks.iter().find(|track| track.has_handler(kind));
        let Some(video) = first_track(b"vide").filter(|track| !track.samples.is_empty()) else {
            return Ok(bad(NO_VIDEO)?);
        };
        if !video.samples.iter().any(|sample| sample.is_keyframe) {
            return Ok(bad("Its video has no keyframe.")?);
        }
        let audio = first_track(b"soun");

        let last_pts = video.samples.iter().map(Sample::pts).max().unwrap_or_default();
        let last_dts = video.samples.last().map_or(0, |sample| sample.dts);
        let mut recording = Self {
            description: read_description(video),
            frames: read_packets(video, file),
            reorder_delay_s: video.time_base.seconds(last_pts - last_dts),
            usable_tracks: 1 + usize::from(audio.is_some()),
            ..Self::default()
        };
        recording.expect_tracks(movie.tracks.len());

        if let Some(audio) = audio.filter(|track| !track.samples.is_empty()) {
            recording.audio = read_packets(audio, file);
            let Some(format) = AacFormat::read(&audio.description) else {
                return Ok(bad(format!("The audio cannot be read. {CODEC_ADVICE}"))?);
            };
            recording.audio_format = Some((format, audio.description.clone()));
        }
        Ok(recording)
    }

    /// Notes that the publisher sends so many tracks, so that any further ones are reported.
    pub fn expect_tracks(&mut self, count: usize) {
        self.has_extra_tracks |= count > self.usable_tracks;
    }

    /// Splits it before each keyframe that has other parameter sets than the one before, because
    /// the recorder describes all its files like the first.
    pub fn split(mut self) -> Vec<Self> {
        let Some(bitstream) = Bitstream::read(&self.description) else { return vec![self] };
        let keyframes = self.frames.iter().enumerate().filter(|(_, frame)| frame.is_keyframe);
        let keyframes: Vec<_> = keyframes
            .map(|(index, frame)| (index, bitstream.list_parameter_sets(&frame.data)))
            .collect();
        let changes = keyframes.windows(2).filter(|pair| pair[0].1 != pair[1].1);
        let changes = changes.filter(|pair| !pair[1].1.is_empty());
        let starts: Vec<usize> = changes.map(|pair| pair[1].0).take(MAX_CHANGES).collect();

        let mut pieces = Vec::new();
        for start in starts.into_iter().rev() {
            let frames = self.frames.split_off(start);
            let start_s = first_time_s(&frames);
            let first_audio = self.audio.partition_point(|packet| packet.time_s < start_s);
            pieces.push(Self {
                description: self.description.clone(),
                frames,
                audio_format: self.audio_format.clone(),
                audio: self.audio.split_off(first_audio),
                ..self
            });
        }
        pieces.push(self);
        pieces.reverse();
        pieces
    }

    /// Returns the description of its video, which later recordings of the same run inherit.
    pub fn description(&self) -> &[u8] {
        &self.description
    }

    /// Returns its first keyframe, if that does not fit the description that it has inherited.
    pub fn inherit_description(&mut self, description: &[u8]) -> Option<Keyframe> {
        let bitstream = Bitstream::read(description)?;
        self.description = description.to_vec();

        let keyframe = &self.frames.iter().find(|frame| frame.is_keyframe)?.data;
        bitstream.is_reconfigured_by(keyframe).then(|| Keyframe {
            stream: bitstream.isolate(keyframe),
            demuxer: bitstream.name_demuxer(),
        })
    }

    /// Takes the description from the MP4 of its [`Keyframe`], unless that is damaged.
    pub fn adopt_description(&mut self, mp4: &[u8]) {
        let tracks = Movie::read(&mut InMemory(mp4)).map(|movie| movie.tracks).unwrap_or_default();
        let description = tracks.first().map(read_description);
        if let Some(description) = description.filter(|bytes| Bitstream::read(bytes).is_some()) {
            self.description = description;
        }
    }

    /// Removes the private data from H.264 and HEVC, and the frames of which nothing is left.
    pub(super) fn clean(&mut self) -> Findings {
        let Some(bitstream) = Bitstream::read(&self.description) else {
            return Findings::default();
        };
        let mut findings = Findings { has_parameter_sets: true, ..Findings::default() };
        self.frames.retain_mut(|frame| {
            let Some(clean) = bitstream.clean(&frame.data, frame.is_keyframe) else {
                findings.damaged_frames += 1;
                return false;
            };
            findings.has_closed_captions |= clean.has_closed_captions;
            frame.is_recovery_point = clean.is_recovery_point;
            frame.data = clean.data.into();
            true
        });
        findings
    }

    /// The time from its first frame to its last.
    pub(super) fn span_s(&self) -> f64 {
        last_time_s(&self.frames) - first_time_s(&self.frames)
    }

    pub(super) fn packets_mut(&mut self) -> impl Iterator<Item = &mut Packet> {
        self.frames.iter_mut().chain(&mut self.audio)
    }

    /// Whether its audio is too fast or too slow throughout, unlike with jitter or a gap.
    pub(super) fn has_mistimed_audio(&self) -> bool {
        // In MPEG-TS several packets share one timestamp, so the speed is measured over many.
        const PACKETS: usize = 16;
        // The nearest usual rates, 44.1 and 48 kHz, differ by 8 %.
        const TOLERANCE: f64 = 0.03;

        let Some((format, _)) = self.audio_format else { return false };
        let expected_s = PACKETS as f64 * AAC_FRAME as f64 / f64::from(format.sample_rate);
        let errors: Vec<f64> = self
            .audio
            .windows(PACKETS + 1)
            .map(|window| (window[PACKETS].time_s - window[0].time_s) / expected_s - 1.0)
            .collect();

        let is_stretched = errors.iter().all(|error| *error > TOLERANCE);
        let is_squeezed = errors.iter().all(|error| *error < -TOLERANCE);
        errors.len() > PACKETS && (is_stretched || is_squeezed)
    }
}

fn read_description(video: &Track) -> Vec<u8> {
    clean_description(&video.description).unwrap_or_else(|| video.description.clone())
}

fn read_packets(track: &Track, file: &[u8]) -> Vec<Packet> {
    let read = |sample: &Sample| Packet {
        time_s: track.time_base.seconds(sample.pts()),
        is_keyframe: sample.is_keyframe,
        is_recovery_point: false,
        data: file[sample.position as usize..sample.bytes().end as usize].into(),
    };
    track.samples.iter().map(read).collect()
}
