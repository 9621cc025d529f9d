//! What edits need besides filters: the image of the watermark, and the gains for the loudness.

use std::cell::Cell;
use std::fs;

use vp_jobs::tasks::{Task, Tasks};
use vp_jobs::{Edits, Plan, hash, keys};
use vp_media::encode::command::{self, Commands, WATERMARK};
use vp_media::encode::loudness::{Blocks, Gain, MEASUREMENTS};
use vp_media::model::edits::check_image;
use vp_media::model::renditions::Renditions;
use vp_media::package::report::Collector;
use vp_media::plan::chunks::{AudioChunk, Work};
use vp_media::plan::limits::Limits;

use crate::ffmpeg::Tools;
use crate::files::Scratch;
use crate::planning::task;
use crate::tasks::Attempt;
use crate::{Failure, Transcoder, bad};

/// It ends the measurement with this number.
pub(crate) fn gain_task(turn: usize) -> Task {
    task(&format!("gain-{turn}"), 0.0, Work::Gain { turn })
}

fn refuse<T>(problem: impl std::fmt::Display) -> Result<T, Failure> {
    bad(format!("The edits are not valid: {problem}."))
}

impl Transcoder {
    /// Adds the edits of an upload to the plan's recipe. Returns the image of the watermark.
    pub(crate) async fn add_edits(
        &self,
        plan: &mut Plan,
        json: Option<&str>,
    ) -> Result<Option<Vec<u8>>, Failure> {
        let own: Edits = serde_json::from_str(json.unwrap_or("{}")).or_else(refuse)?;
        own.check().or_else(refuse)?;
        let edits = &mut plan.spec.recipe.edits;
        let image = match (&own.watermark, &edits.watermark) {
            (Some(own), _) => Some(self.read_watermark(&plan.owner, &own.image).await?),
            (None, Some(of_recipe)) => Some(fs::read(&of_recipe.image)?),
            (None, None) => None,
        };
        *edits = own.or(std::mem::take(edits));
        let Some(image) = image else { return Ok(None) };
        let image = check_image(&image).or_else(refuse)?;
        check_decoding(image, &plan.spec.limits).await?;
        Ok(Some(image.to_vec()))
    }

    async fn read_watermark(&self, owner: &str, sha256: &str) -> Result<Vec<u8>, Failure> {
        if !hash::is_hash(sha256) || !keys::is_owner(owner) {
            return refuse("the watermark's image must be a SHA-256");
        }
        let found = self.store.find(&self.results_bucket, &keys::watermark(owner, sha256)).await?;
        match found.filter(|(image, _)| hash::of_bytes(image) == sha256) {
            Some((image, _)) => Ok(image.into()),
            None => bad("The watermark is no longer stored. Upload the video with it again."),
        }
    }
}

/// With an image that cannot be decoded, ffmpeg would succeed without a watermark.
async fn check_decoding(image: &[u8], limits: &Limits) -> Result<(), Failure> {
    let directory = Scratch::new()?;
    let mut has_frame = false;
    fs::write(directory.path(WATERMARK), image)?;
    let tools = Tools { directory: &directory, limits, nice: 0 };
    let run = tools.ffprobe(command::watermark_frames(), |_| has_frame = true).await?;
    if has_frame && run.errors().is_empty() { Ok(()) } else { refuse("the watermark is damaged") }
}

impl Attempt<'_> {
    /// Puts the watermark into the temporary directory, if the job has one.
    pub async fn fetch_watermark(&self) -> Result<(), Failure> {
        if self.plan.spec.recipe.edits.watermark.is_some() {
            let Transcoder { store, results_bucket, .. } = self.transcoder;
            let key = keys::artifact(&self.plan.job, WATERMARK);
            let path = self.tools.directory.path(WATERMARK);
            store.get_to_file(results_bucket, &key, None, &path).await?;
        }
        Ok(())
    }

    pub async fn measure_chunk(&self, range: &AudioChunk, turn: usize) -> Result<(), Failure> {
        let (source, renditions) = &self.probed()?;
        let commands = Commands { source, renditions, limits: self.tools.limits };
        let earlier = self.read_gains(renditions, turn).await?;
        self.transcode(&range.input, commands.measure_chunk(range, &earlier)).await?;
        let collector = Collector::new(source, renditions, self.tools.directory, self.name);
        self.finish(&collector.loudness(Some(range), &earlier)?).await
    }

    pub async fn join_measurement(&self, turn: usize) -> Result<(), Failure> {
        let renditions = self.probed()?.1;
        let tasks: Tasks = self.transcoder.require(&keys::tasks(&self.plan.job)).await?;
        let is_own =
            |task: &Task| matches!(task.work, Work::Measure { turn: own, .. } if own == turn);
        let names = tasks.measurements.into_iter().flatten().filter(is_own).map(|task| task.name);
        let mut ranges = self.read_reports::<Vec<Vec<Blocks>>>(names).await?;
        let mut tracks = ranges.pop().unwrap_or_default();
        for range in &ranges {
            let pairs = tracks.iter_mut().flatten().zip(range.iter().flatten());
            pairs.for_each(|(all, blocks)| all.add(blocks));
        }
        let earlier = self.read_gains(&renditions, turn).await?;
        self.finish(&find_gains(&renditions, &earlier, &tracks)).await
    }

    /// What so many measurements have found: a gain for each audio track, or none.
    pub async fn read_gains(
        &self,
        renditions: &Renditions,
        measurements: usize,
    ) -> Result<Vec<Gain>, Failure> {
        let turn = measurements.checked_sub(1).filter(|_| renditions.loudness_lufs.is_some());
        let Some(turn) = turn else { return Ok(Vec::new()) };
        self.transcoder.require(&keys::report(&self.plan.job, &gain_task(turn).name)).await
    }

    /// Makes all measurements of a whole file in the temporary directory. Returns the gain of each
    /// track, and the loudness that each audio rendition has with it.
    pub async fn measure_unchunked(
        &self,
        commands: &Commands<'_>,
        file: &str,
    ) -> Result<(Vec<Gain>, Vec<Blocks>), Failure> {
        let Commands { source, renditions, .. } = commands;
        if renditions.loudness_lufs.is_none() {
            return Ok(Default::default());
        }

        let mut gains = Vec::new();
        for _ in 0..MEASUREMENTS {
            self.tools
                .ffmpeg(commands.measure_unchunked(file, &gains), &Cell::default())
                .await?
                .check()?;
            let collector = Collector::new(source, renditions, self.tools.directory, self.name);
            gains = find_gains(renditions, &gains, &collector.loudness(None, &gains)?);
        }

        let arguments = |gains: &[Gain]| commands.whole_audio(file, gains);
        let loudness = self.encode_audio(commands, None, &mut gains, arguments).await?;
        Ok((gains, loudness))
    }

    /// Runs ffmpeg with `arguments`, and again with lower ceilings while true peaks are too high.
    /// Returns the loudness of each audio rendition. Without gains, nothing is measured.
    pub async fn encode_audio(
        &self,
        commands: &Commands<'_>,
        range: Option<&AudioChunk>,
        gains: &mut [Gain],
        arguments: impl Fn(&[Gain]) -> Vec<String>,
    ) -> Result<Vec<Blocks>, Failure> {
        let Commands { source, renditions, .. } = commands;
        let collector = Collector::new(source, renditions, self.tools.directory, self.name);
        loop {
            self.tools.ffmpeg(arguments(gains), &Cell::default()).await?.check()?;

            let mut loudness = Vec::new();
            let mut must_repeat = false;
            for (number, audio) in renditions.audios.iter().enumerate() {
                let Some(gain) = gains.get_mut(audio.audio_track) else { break };
                // ffmpeg fails if the track is empty here. Then it has no blocks and no peak.
                let measure =
                    command::measure_encoded(&source.audio_tracks[audio.audio_track], number);
                self.tools.ffmpeg(measure, &Cell::default()).await?;

                let (blocks, peak_db) = collector.read_meters(range, number)?;
                loudness.push(blocks);
                must_repeat |= gain.lower_ceiling(peak_db);
            }
            if !must_repeat {
                return Ok(loudness);
            }
        }
    }
}

fn find_gains(renditions: &Renditions, earlier: &[Gain], tracks: &[Vec<Blocks>]) -> Vec<Gain> {
    let find = |(audio_track, trials): (usize, &Vec<Blocks>)| {
        Some(Gain::find(earlier.get(audio_track), trials, renditions.loudness_lufs?))
    };
    tracks.iter().enumerate().filter_map(find).collect()
}
