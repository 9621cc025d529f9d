//! Converts between a list of samples and the run-length coded tables of an `stbl` box.
//!
//! In this file, a *chunk* is what MP4 calls one: a run of samples that are adjacent in the file.

use std::iter::repeat_n;

use mp4_atom::{
    Co64, Ctts, CttsEntry, Stco, Stsc, StscEntry, Stss, Stsz, StszSamples, Stts, SttsEntry,
};

use super::boxes::{FourCc, decode, decode_required, encode, reject_index, wrap};
use super::description::pcm_frame_bytes;
use super::sample::Sample;
use crate::error::MediaError;

/// The tables of PCM count every single audio sample, so up to this many become one [`Sample`].
const PCM_GROUP: u32 = 1 << 15;
/// This limit keeps the size of a group within 32 bits.
const MAX_PCM_FRAME_BYTES: u32 = u16::MAX as u32;

pub struct SampleTable {
    pub samples: Vec<Sample>,
    /// For PCM, this is the sample size in `stsz`, and each of `samples` is a group of as many
    /// audio samples as its duration says.
    pub pcm_size: Option<u32>,
}

struct Chunk {
    position: u64,
    sample_count: u32,
}

impl SampleTable {
    /// Parses the content of an `stbl` box, and fails if it has more than `max_samples`.
    pub fn parse(
        stbl: &[u8],
        handler: &FourCc,
        description: &[u8],
        max_samples: usize,
    ) -> Result<Self, MediaError> {
        let stsz: Stsz = decode_required(stbl)?;
        let stts: Stts = decode_required(stbl)?;
        let chunks = parse_chunks(stbl)?;
        let is_pcm = handler == b"soun" && stts.entries.iter().all(|run| run.sample_delta == 1);

        // One sample more than allowed is enough to notice that there are too many.
        let limit = max_samples + 1;
        let mut pcm_size = None;
        let mut samples = match stsz.samples {
            StszSamples::Identical { size, .. } if is_pcm => {
                pcm_size = Some(size);
                let frame_bytes = find_pcm_frame_bytes(size, description)?;
                locate_pcm_groups(&chunks, frame_bytes).take(limit).collect()
            }
            StszSamples::Identical { count, size } => {
                locate_samples(&chunks, repeat_n(size, count as usize).take(limit))
            }
            StszSamples::Different { sizes } => {
                locate_samples(&chunks, sizes.into_iter().take(limit))
            }
        };
        if samples.len() > max_samples {
            return Err(reject_index("it has too many samples"));
        }

        let ctts: Ctts = decode(stbl)?.unwrap_or_default();
        let stss: Option<Stss> = decode(stbl)?;
        if pcm_size.is_none() {
            assign_durations(&mut samples, &stts)?;
        }
        assign_timestamps(&mut samples, &ctts);
        mark_keyframes(&mut samples, if handler == b"vide" { stss } else { None });
        Ok(Self { samples, pcm_size })
    }

    /// Encodes the content of an `stbl` box. Chunk offsets always take 64 bits, so the size of the
    /// result does not depend on where the samples start.
    pub fn encode(&self, description: &[u8]) -> Vec<u8> {
        let mut stbl = wrap(b"stsd", &[description]);
        stbl.extend(encode(&self.list_durations()));
        if self.samples.iter().any(|sample| sample.composition_offset != 0) {
            stbl.extend(encode(&self.list_composition_offsets()));
        }
        if self.samples.iter().any(|sample| !sample.is_keyframe) {
            stbl.extend(encode(&self.list_keyframes()));
        }
        stbl.extend(encode(&self.list_samples_per_chunk()));
        stbl.extend(encode(&self.list_sizes()));
        stbl.extend(encode(&self.list_chunk_offsets()));
        stbl
    }

    fn list_durations(&self) -> Stts {
        let runs = match self.pcm_size {
            Some(_) => vec![(1, self.count_ungrouped(&self.samples))],
            None => count_runs(self.samples.iter().map(|sample| sample.duration)),
        };
        let entries = runs
            .into_iter()
            .map(|(sample_delta, sample_count)| SttsEntry { sample_count, sample_delta })
            .collect();
        Stts { entries }
    }

    fn list_composition_offsets(&self) -> Ctts {
        let offsets = self.samples.iter().map(|sample| i64::from(sample.composition_offset));
        let entries = count_runs(offsets)
            .into_iter()
            .map(|(sample_offset, sample_count)| CttsEntry { sample_count, sample_offset })
            .collect();
        Ctts { entries }
    }

    fn list_keyframes(&self) -> Stss {
        let keyframes = (1..).zip(&self.samples).filter(|(_, sample)| sample.is_keyframe);
        Stss { entries: keyframes.map(|(number, _)| number).collect() }
    }

    fn list_samples_per_chunk(&self) -> Stsc {
        let sample_counts = self.chunks().map(|chunk| self.count_ungrouped(chunk));
        let mut entries = Vec::new();
        let mut first_chunk = 1;
        for (samples_per_chunk, chunk_count) in count_runs(sample_counts) {
            entries.push(StscEntry { first_chunk, samples_per_chunk, sample_description_index: 1 });
            first_chunk += chunk_count;
        }
        Stsc { entries }
    }

    fn list_sizes(&self) -> Stsz {
        let samples = match self.pcm_size {
            Some(size) => {
                StszSamples::Identical { count: self.count_ungrouped(&self.samples), size }
            }
            None => StszSamples::Different {
                sizes: self.samples.iter().map(|sample| sample.size).collect(),
            },
        };
        Stsz { samples }
    }

    fn list_chunk_offsets(&self) -> Co64 {
        Co64 { entries: self.chunks().map(|chunk| chunk[0].position).collect() }
    }

    fn chunks(&self) -> impl Iterator<Item = &[Sample]> {
        self.samples.chunk_by(|sample, next| sample.bytes().end == next.position)
    }

    /// Counts samples as the tables do, which means expanding the groups of PCM.
    fn count_ungrouped(&self, samples: &[Sample]) -> u32 {
        match self.pcm_size {
            Some(_) => samples.iter().map(|group| group.duration).fold(0, u32::saturating_add),
            None => samples.len() as u32,
        }
    }
}

/// Pairs each value with the number of times that it occurs in a row.
fn count_runs<T: PartialEq + Copy>(values: impl Iterator<Item = T>) -> Vec<(T, u32)> {
    let values: Vec<T> = values.collect();
    values.chunk_by(T::eq).map(|run| (run[0], run.len() as u32)).collect()
}

fn parse_chunks(stbl: &[u8]) -> Result<Vec<Chunk>, MediaError> {
    let positions = match decode::<Co64>(stbl)? {
        Some(co64) => co64.entries,
        None => decode_required::<Stco>(stbl)?.entries.into_iter().map(u64::from).collect(),
    };
    let mut runs = decode_required::<Stsc>(stbl)?.entries.into_iter().peekable();

    let mut chunks = Vec::with_capacity(positions.len());
    let mut sample_count = 0;
    for (number, position) in (1..).zip(positions) {
        while let Some(run) = runs.next_if(|run| run.first_chunk <= number) {
            sample_count = run.samples_per_chunk;
        }
        chunks.push(Chunk { position, sample_count });
    }
    Ok(chunks)
}

/// Distributes samples of these sizes over the chunks. Only their positions and sizes are set.
fn locate_samples(chunks: &[Chunk], mut sizes: impl Iterator<Item = u32>) -> Vec<Sample> {
    let mut samples = Vec::new();
    for chunk in chunks {
        let mut position = chunk.position;
        for size in sizes.by_ref().take(chunk.sample_count as usize) {
            samples.push(Sample { position, size, ..Sample::default() });
            position = position.saturating_add(size.into());
        }
    }
    samples
}

/// QuickTime files can declare a sample size of 1, and have the real size in the description.
fn find_pcm_frame_bytes(declared_size: u32, description: &[u8]) -> Result<u32, MediaError> {
    let size = if declared_size > 1 { Some(declared_size) } else { pcm_frame_bytes(description) };
    size.filter(|size| *size <= MAX_PCM_FRAME_BYTES)
        .ok_or_else(|| reject_index("its audio has an old format"))
}

/// Splits chunks of PCM into groups. Only their positions, sizes and durations are set.
fn locate_pcm_groups(chunks: &[Chunk], frame_bytes: u32) -> impl Iterator<Item = Sample> {
    chunks.iter().flat_map(move |chunk| {
        (0..chunk.sample_count).step_by(PCM_GROUP as usize).map(move |first| {
            let position = chunk.position.saturating_add(u64::from(first) * u64::from(frame_bytes));
            let duration = PCM_GROUP.min(chunk.sample_count - first);
            Sample { position, size: duration * frame_bytes, duration, ..Sample::default() }
        })
    })
}

fn assign_durations(samples: &mut [Sample], stts: &Stts) -> Result<(), MediaError> {
    let mut durations =
        stts.entries.iter().flat_map(|run| repeat_n(run.sample_delta, run.sample_count as usize));
    for sample in samples {
        let duration = durations.next().filter(|ticks| i32::try_from(*ticks).is_ok());
        sample.duration = duration.ok_or_else(|| reject_index("a sample has no valid duration"))?;
    }
    Ok(())
}

fn assign_timestamps(samples: &mut [Sample], ctts: &Ctts) {
    // The cast wraps on purpose, because some muxers put negative offsets into an unsigned `ctts`.
    let mut offsets = ctts
        .entries
        .iter()
        .flat_map(|run| repeat_n(run.sample_offset as i32, run.sample_count as usize));
    let mut dts = 0;
    for sample in samples {
        sample.dts = dts;
        sample.composition_offset = offsets.next().unwrap_or_default();
        dts += i64::from(sample.duration);
    }
}

/// Marks the samples that `stss` lists, counting from 1. Without that box, all are keyframes.
fn mark_keyframes(samples: &mut [Sample], stss: Option<Stss>) {
    let Some(stss) = stss else {
        for sample in samples {
            sample.is_keyframe = true;
        }
        return;
    };
    for number in stss.entries {
        if let Some(sample) = samples.get_mut((number as usize).wrapping_sub(1)) {
            sample.is_keyframe = true;
        }
    }
}
