//! Live input. A *recording* is a short fragmented MP4 from the entrance that begins with a key
//! frame. Recordings are placed on one timeline of constant frame rate, and cut into ranges.
//! `docs/live.md` explains the design.

use std::io;
use std::ops::Range;

use num_rational::Rational64;
use serde::{Deserialize, Serialize};

use crate::index::ReadAt;
use crate::mp4::write::{self, Content};
use crate::mp4::{Movie, Sample, Track, coded_size};
use crate::recipe::Recipe;
use crate::renditions::{Package, Renditions};
use crate::segments::{AAC_FRAME, OVERLAP};
use crate::source::{Label, Picture, Size, Sound, Source, Timing};
use crate::time::float;
use crate::{BadVideo, MediaError, bad};

/// The name of the recipe of all broadcasts. No other recipe can have a space in its name.
pub const RECIPE: &str = "live stream";
/// The MP4 of the result. It has the largest size of the HLS output, and needs no other encoder.
pub const MP4: &str = "recording.mp4";
/// A recording may last so long.
pub const LONGEST_S: f64 = 30.0;
pub const SOUND_RATE: i64 = 48_000;
const OUTPUTS: &str = "{summary: Live stream, outputs: [{name: hls.m3u8, kind: hls}]}";
/// At each of these rates a frame lasts a whole number of ticks.
const RATES: [i64; 10] = [10, 12, 15, 20, 24, 25, 30, 48, 50, 60];
const NTSC_RATES: [i64; 3] = [24_000, 30_000, 60_000];
/// A range lasts less than one and a half times this.
const RANGE_S: f64 = 2.0;
/// The sound of a range ends so long before its pictures, because the encoder needs what follows.
/// With SRT from ffmpeg, sound has also arrived 0.3 s after its pictures.
const SOUND_DELAY_S: f64 = 0.6;
/// A packet of sound that is nearer than this to the end of the last one follows it without a gap.
const SOUND_JITTER_S: f64 = 0.04;
/// Sound that is so far from the pictures of its recording is left out.
const SOUND_REACH_S: f64 = 3.0;
/// Ten times what the longest recording of good sound has. Further packets are left out.
const MAX_SOUND_BYTES: usize = 10_000_000;
/// Key frames that are further apart get a note.
const RARE_KEY_FRAMES_S: f64 = 4.5;

/// One segment of all renditions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LiveRange {
    /// From 0.
    pub number: u64,
    /// Their numbers on the timeline. Empty in the last range, which has the rest of the sound.
    pub frames: Range<u64>,
    /// The numbers of its frames of AAC. Never empty.
    pub sound: Range<i64>,
    /// The number of the first frame of its recording.
    pub first_frame: u64,
    /// Its input is a recording of this size, and then an MP4 with the sound if there is any.
    pub recording_bytes: u64,
    /// The time on the timeline that is 0 in the MP4 with the sound.
    pub sound_origin_s: i64,
}

impl LiveRange {
    pub fn task_name(number: u64) -> String {
        format!("live-{number}")
    }

    pub fn frame_count(&self) -> u64 {
        self.frames.end - self.frames.start
    }

    pub fn sound_s(&self) -> f64 {
        sound_s(self.sound.end - self.sound.start)
    }

    /// The frames of AAC that are encoded: its own, and those that overlap its neighbours.
    pub(crate) fn encoded_sound(&self) -> Range<i64> {
        (self.sound.start - OVERLAP.0).max(0)..self.sound.end + OVERLAP.1
    }
}

fn sound_s(frames: i64) -> f64 {
    (frames * AAC_FRAME) as f64 / SOUND_RATE as f64
}

pub fn recipe() -> Recipe {
    Recipe::parse(RECIPE, RECIPE, OUTPUTS).expect("the recipe is valid")
}

/// # Errors
/// The source has no pictures.
pub fn renditions(recipe: &Recipe, source: &Source) -> Result<Renditions, BadVideo> {
    let mut all = Renditions::new(recipe, source)?;
    let mp4 =
        Package::Mp4 { video: Some(0), audios: vec![0], has_subtitles: false, has_chapters: false };
    all.packages.push((MP4.to_owned(), mp4));
    Ok(all)
}

/// # Errors
/// The source has no pictures.
pub fn picture(source: &Source) -> Result<&Picture, BadVideo> {
    source.picture.as_ref().map_or_else(|| bad("The stream has no pictures."), Ok)
}

/// What all ranges of a broadcast become, from its first recording: a usual frame rate, and exactly
/// one sound track.
///
/// # Errors
/// The recording has no pictures.
pub fn describe(first: Source) -> Result<Source, BadVideo> {
    let mut picture = picture(&first)?.clone();
    let Timing { frames, duration_s, last_frame_s, .. } = picture.timing;
    let measured =
        if frames > 1 { (frames - 1) as f64 / (duration_s - last_frame_s) } else { 30.0 };
    let rates = RATES.map(Rational64::from).into_iter();
    let rates = rates.chain(NTSC_RATES.map(|rate| Rational64::new(rate, 1001)));
    let distance = |rate: &Rational64| (float(*rate) - measured.min(1e3)).abs();
    let rate = rates.min_by(|a, b| distance(a).total_cmp(&distance(b))).unwrap_or(30.into());
    picture.timing = Timing {
        rate,
        is_constant: true,
        frames: 0,
        start_s: 0.0,
        duration_s: 0.0,
        last_frame_s: 1.0 / float(rate),
        longest_frame_s: 1.0 / float(rate),
        has_stamps: true,
    };
    let sound = Sound {
        stream: picture.stream,
        label: Label::default(),
        codec: String::new(),
        channels: first.sounds.first().map_or(2, |sound| sound.channels.min(2)),
        sample_rate: SOUND_RATE as u32,
        start_s: 0.0,
        end_s: 0.0,
    };
    Ok(Source {
        picture: Some(picture),
        sounds: vec![sound],
        subtitles: Vec::new(),
        chapters: Vec::new(),
        length_s: 0.0,
        warnings: Vec::new(),
        ..first
    })
}

/// A source from [`describe`] that lasts so many frames.
pub fn with_length(source: &Source, frames: u64) -> Source {
    let mut source = source.clone();
    if let Some(Picture { timing, .. }) = &mut source.picture {
        source.length_s = frames as f64 / float(timing.rate);
        (timing.frames, timing.duration_s) = (frames, source.length_s);
    }
    source
}

/// Ranges with their common input.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Appended {
    pub input: Vec<u8>,
    pub ranges: Vec<LiveRange>,
    /// Sentences for the user about the recording.
    pub notes: Vec<String>,
}

/// The end of a broadcast so far.
#[derive(Clone)]
pub struct Timeline {
    rate: f64,
    size: Size,
    /// Of the next range.
    number: u64,
    frames: u64,
    sound_frames: i64,
    sound: Option<RecentSound>,
}

/// The packets that later ranges need.
#[derive(Clone)]
struct RecentSound {
    description: Vec<u8>,
    timescale: u32,
    /// Their times are on the timeline.
    packets: Vec<(Sample, Vec<u8>)>,
}

pub(crate) struct InMemory<'a>(pub &'a [u8]);

impl ReadAt for InMemory<'_> {
    fn size(&self) -> u64 {
        self.0.len() as u64
    }

    fn read(&mut self, range: Range<u64>) -> io::Result<Vec<u8>> {
        Ok(self.0[range.start as usize..range.end as usize].to_vec())
    }
}

impl Timeline {
    /// `picture` is from [`describe`]. The timeline continues after the range `last`.
    pub fn new(picture: &Picture, last: Option<&LiveRange>) -> Self {
        Self {
            rate: float(picture.timing.rate),
            size: picture.size,
            number: last.map_or(0, |last| last.number + 1),
            frames: last.map_or(0, |last| last.frames.end),
            sound_frames: last.map_or(0, |last| last.sound.end),
            sound: None,
        }
    }

    pub fn length_s(&self) -> f64 {
        self.frames as f64 / self.rate
    }

    /// # Errors
    /// The recording is damaged or too long. Then the timeline has not changed.
    pub fn append(&mut self, recording: &[u8]) -> Result<Appended, MediaError> {
        let movie = Movie::read(&mut InMemory(recording))?;
        let track = |kind| movie.tracks.iter().find(|one| one.is(kind) && !one.samples.is_empty());
        let Some(video) = track(b"vide") else { return Ok(bad("The stream has no pictures.")?) };
        let (start_s, length_s) = self.measure(video);
        if length_s > LONGEST_S {
            return Ok(bad("The key frames are too far apart, or the sender's clock has jumped.")?);
        }
        let sound = track(b"soun");
        if let Some(sound) = sound {
            self.add_sound(sound, recording, start_s, length_s);
        }
        let (first_frame, frames) = (self.frames, (length_s * self.rate).round() as u64);
        let (sound_origin_s, sound_file) = self.write_sound();
        let count = (length_s / RANGE_S).round().max(1.0) as u64;
        let range = |index| {
            let end = first_frame + frames * index / count;
            let range = self.advance(end, end as f64 / self.rate - SOUND_DELAY_S);
            let recording_bytes = recording.len() as u64;
            LiveRange { first_frame, recording_bytes, sound_origin_s, ..range }
        };
        let ranges = (1..=count).map(range).collect();
        let notes = self.explain(video, length_s, sound.is_some());
        Ok(Appended { input: [recording, &sound_file].concat(), ranges, notes })
    }

    /// The last range.
    pub fn end(&mut self) -> Appended {
        let (sound_origin_s, input) = self.write_sound();
        let range = LiveRange { sound_origin_s, ..self.advance(self.frames, self.length_s()) };
        Appended { input, ranges: vec![range], notes: Vec::new() }
    }

    /// When the pictures of a recording begin in it, and how long they last: at least one frame.
    fn measure(&self, video: &Track) -> (f64, f64) {
        let times = || video.samples.iter().map(Sample::pts);
        let (first, last) = (times().min().unwrap_or(0), times().max().unwrap_or(0));
        // The durations are too short in the first recording, whose decoding times are compressed.
        let ticks = video.samples.iter().map(|sample| i64::from(sample.duration)).sum();
        let shown_s = video.time_base.seconds(last - first) + 1.0 / self.rate;
        (video.time_base.seconds(first), shown_s.max(video.time_base.seconds(ticks)))
    }

    /// The range up to this frame, and up to this time of the sound. It has no input yet.
    fn advance(&mut self, end: u64, sound_end_s: f64) -> LiveRange {
        let sound_end = ((sound_end_s / sound_s(1)).ceil() as i64).max(self.sound_frames + 1);
        let range = LiveRange {
            number: self.number,
            frames: self.frames..end,
            sound: self.sound_frames..sound_end,
            first_frame: self.frames,
            recording_bytes: 0,
            sound_origin_s: 0,
        };
        (self.number, self.frames, self.sound_frames) = (self.number + 1, end, sound_end);
        range
    }

    /// Places the packets relative to the pictures, which begin at `start_s` of the recording.
    fn add_sound(&mut self, track: &Track, recording: &[u8], start_s: f64, length_s: f64) {
        let (base, timescale) = (track.time_base, track.time_base.ticks(1.0) as u32);
        let reach = self.length_s() - SOUND_REACH_S..self.length_s() + length_s + SOUND_REACH_S;
        let (shift, duration) = (base.ticks(self.length_s() - start_s), packet_duration(track));
        let description = track.description.clone();
        self.sound.take_if(|old| old.description != description || old.timescale != timescale);
        let new = RecentSound { description, timescale, packets: Vec::new() };
        let packets = &mut self.sound.get_or_insert(new).packets;
        let cost = |sample: &Sample| sample.size as usize + size_of::<Sample>();
        let mut bytes: usize = packets.iter().map(|(sample, _)| cost(sample)).sum();
        for sample in &track.samples {
            let mut dts = sample.dts + shift;
            bytes += cost(sample);
            if bytes > MAX_SOUND_BYTES || !reach.contains(&base.seconds(dts)) {
                continue;
            }
            if let Some((last, _)) = packets.last_mut() {
                let end = last.dts + i64::from(last.duration);
                match base.seconds(dts - end) {
                    gap_s if gap_s.abs() < SOUND_JITTER_S => dts = end,
                    // ffmpeg fills it with silence.
                    gap_s if gap_s > 0.0 => last.duration = (dts - last.dts) as u32,
                    _ => continue,
                }
            }
            let packet = &recording[sample.position as usize..sample.bytes().end as usize];
            packets.push((Sample { dts, duration, offset: 0, ..*sample }, packet.to_vec()));
        }
    }

    /// An MP4 with the sound that the next ranges need, and the time that is 0 in it.
    fn write_sound(&mut self) -> (i64, Vec<u8>) {
        let origin_s = sound_s((self.sound_frames - OVERLAP.0).max(0)) as i64;
        let Some(RecentSound { description, timescale, packets }) = &mut self.sound else {
            return (origin_s, Vec::new());
        };
        let origin = origin_s * i64::from(*timescale);
        packets.retain(|(sample, _)| sample.dts >= origin);
        let samples: Vec<Sample> = packets.iter().map(|(sample, _)| *sample).collect();
        let Some(first) = samples.first() else { return (origin_s, Vec::new()) };
        let mut file = write::initialization(&write::Track {
            content: Content::Audio,
            label: Label { is_default: true, ..Label::default() },
            timescale: *timescale,
            description: description.clone(),
            samples: Vec::new(),
        });
        file.extend(write::segment_header(0, (first.dts - origin).cast_unsigned(), &samples));
        file.extend(packets.iter().flat_map(|(_, bytes)| bytes));
        (origin_s, file)
    }

    fn explain(&self, video: &Track, length_s: f64, has_sound: bool) -> Vec<String> {
        let mut notes = Vec::new();
        // A very short recording can be between two packets of sound.
        if !has_sound && length_s >= 1.0 {
            notes.push("The stream has no sound.".to_owned());
        }
        if length_s > RARE_KEY_FRAMES_S {
            notes.push(format!(
                "Key frames are {length_s:.0} s apart, which delays the stream. \
                 Set the key frame interval of the sender to 2 s."
            ));
        }
        if let Some(Size { width, height }) =
            coded_size(&video.description).filter(|size| *size != self.size)
        {
            notes.push(format!(
                "The picture has changed to {width} × {height}. It is scaled to its first size, \
                 {} × {}.",
                self.size.width, self.size.height
            ));
        }
        notes
    }
}

/// RTMP rounds times to milliseconds. The packets of its codecs last a multiple of 64 samples.
fn packet_duration(track: &Track) -> u32 {
    let mut durations: Vec<u32> = track.samples.iter().map(|sample| sample.duration).collect();
    durations.sort_unstable();
    let median = durations[durations.len() / 2];
    // Those of Opus last a multiple of 2.5 ms.
    if median.is_multiple_of(120) { median } else { median.saturating_add(32) / 64 * 64 }
}
