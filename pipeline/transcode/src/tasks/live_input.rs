//! Fetches the video of a live chunk, and that of the neighbours which a function wants to see.

use std::collections::BTreeMap;
use std::fs;

use bytes::Bytes;
use vp_media::encode::files::neighbour_file;
use vp_media::encode::live::LiveCommands;
use vp_media::live;
use vp_media::model::function::EntryPoint;
use vp_media::model::live_chunk::{LiveChunk, Surroundings};
use vp_media::model::renditions::Renditions;
use vp_media::model::task::RenditionId;

use super::attempt::Attempt;
use crate::failure::Failure;
use crate::segments::{Segments, StoredSegment};

/// Neither a function nor a GOP reaches nearly so many segments.
const MAX_NEIGHBOURS: u64 = 90;

/// Downloads each segment only once, although the chunks of a long GOP all need its beginning.
pub struct LiveInput<'a> {
    attempt: &'a Attempt<'a>,
    fetched: BTreeMap<u64, Option<(StoredSegment, Bytes)>>,
}

impl<'a> LiveInput<'a> {
    pub fn new(attempt: &'a Attempt<'a>) -> Self {
        Self { attempt, fetched: BTreeMap::new() }
    }

    /// Returns a segment as it was sent, with its object, unless that is missing or damaged.
    pub async fn fetch(&mut self, number: u64) -> Result<Option<(StoredSegment, Bytes)>, Failure> {
        if !self.fetched.contains_key(&number) {
            let segments = Segments::as_sent(&**self.attempt.store, self.attempt.plan);
            self.fetched.insert(number, segments.download(number).await?);
        }
        Ok(self.fetched[&number].clone())
    }

    /// Writes the video that decoding a chunk takes to this file. Returns false if there is none.
    pub async fn write_video(&mut self, chunk: &LiveChunk, file: &str) -> Result<bool, Failure> {
        let mut inputs = Vec::new();
        let first = chunk.first_input.max(chunk.number.saturating_sub(MAX_NEIGHBOURS));
        for number in first..=chunk.number {
            match self.fetch(number).await? {
                Some(input) => inputs.push(input),
                // The frames after a hole need a keyframe of their own.
                None => inputs.clear(),
            }
        }

        let videos = inputs.iter().filter_map(|(stored, object)| {
            Some((stored.report.find_rendition(RenditionId::Video(0))?, &object[..]))
        });
        let track = live::video_track(self.attempt.source()?)?;
        let Some(video) = live::write_input(track, &Vec::from_iter(videos)) else {
            return Ok(false);
        };
        fs::write(self.attempt.tools.scratch.path(file), video)?;
        Ok(true)
    }

    /// Fetches the chunks that the functions with this entry point need beside `chunk`.
    pub async fn fetch_surroundings<'c>(
        &mut self,
        renditions: &Renditions,
        chunk: &'c LiveChunk,
        entry_point: EntryPoint,
    ) -> Result<Surroundings<'c>, Failure> {
        let mut around = Surroundings { chunk, neighbours: Vec::new() };
        if renditions.find_functions(entry_point).next().is_none() {
            return Ok(around);
        }

        // A neighbour with sparse frames widens the interval.
        let attempt = self.attempt;
        let source = attempt.source()?;
        let track = live::video_track(source)?;
        let find_wanted = |around: &Surroundings<'_>| {
            let job = attempt.commands(source, renditions);
            LiveCommands { job, track, around }.find_decoded_ticks(entry_point)
        };

        let mut first = chunk.clone();
        while first.sent.previous_tick >= Some(find_wanted(&around).start)
            && chunk.number - first.number < MAX_NEIGHBOURS.min(chunk.number)
            && let Some(earlier) = self.fetch_neighbour(first.number - 1, &mut around).await?
        {
            first = earlier;
        }
        around.neighbours.reverse();

        let mut last = chunk.clone();
        while last.sent.ticks.end < find_wanted(&around).end
            && last.number - chunk.number < MAX_NEIGHBOURS
            && let Some(later) = self.fetch_neighbour(last.number + 1, &mut around).await?
        {
            last = later;
        }
        Ok(around)
    }

    /// Returns the chunk with this number if it exists, and makes it a neighbour if it has video.
    async fn fetch_neighbour(
        &mut self,
        number: u64,
        around: &mut Surroundings<'_>,
    ) -> Result<Option<LiveChunk>, Failure> {
        let Some((stored, _)) = self.fetch(number).await? else { return Ok(None) };
        let chunk = stored.record.chunk;
        if chunk.sent.count > 0 && self.write_video(&chunk, &neighbour_file(number)).await? {
            around.neighbours.push(chunk.clone());
        }
        Ok(Some(chunk))
    }
}
