//! What edits need besides filters: the image of the watermark, and the gains for the loudness.

use std::cell::Cell;
use std::fs;

use vp_jobs::tasks::Tasks;
use vp_jobs::{Edits, Plan, hash, keys};
use vp_media::command::{self, Commands, WATERMARK};
use vp_media::edits::check_image;
use vp_media::limits::Limits;
use vp_media::loudness::Blocks;
use vp_media::plan::SoundRange;
use vp_media::renditions::Renditions;
use vp_media::report::Collector;

use crate::ffmpeg::Tools;
use crate::files::Scratch;
use crate::tasks::Attempt;
use crate::{Converter, Failure, bad};

/// The task that makes the gains from all measurements.
pub(crate) const GAIN: &str = "gain";

fn refuse<T>(problem: impl std::fmt::Display) -> Result<T, Failure> {
    bad(format!("The edits are not valid: {problem}."))
}

impl Converter {
    /// Adds the edits of an upload to the plan's recipe. Returns the image of the watermark.
    pub(crate) async fn add_edits(
        &self,
        plan: &mut Plan,
        json: Option<&str>,
    ) -> Result<Option<Vec<u8>>, Failure> {
        let own: Edits = serde_json::from_str(json.unwrap_or("{}")).or_else(refuse)?;
        own.check().or_else(refuse)?;
        let edits = &mut plan.conversion.recipe.edits;
        let image = match (&own.watermark, &edits.watermark) {
            (Some(own), _) => Some(self.read_watermark(&plan.owner, &own.image).await?),
            (None, Some(of_recipe)) => Some(fs::read(&of_recipe.image)?),
            (None, None) => None,
        };
        *edits = own.or(std::mem::take(edits));
        if let Some(image) = &image {
            check_decoding(image, &plan.conversion.limits).await?;
        }
        Ok(image)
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
    check_image(image).or_else(refuse)?;
    let (folder, mut has_frame) = (Scratch::new()?, false);
    fs::write(folder.path(WATERMARK), image)?;
    let tools = Tools { folder: &folder, limits, nice: 0 };
    let run = tools.ffprobe(command::watermark_frames(), |_| has_frame = true).await?;
    if has_frame && run.errors().is_empty() { Ok(()) } else { refuse("the watermark is damaged") }
}

impl Attempt<'_> {
    /// Puts the watermark into the temporary folder, if the job has one.
    pub async fn fetch_watermark(&self) -> Result<(), Failure> {
        if self.plan.conversion.recipe.edits.watermark.is_some() {
            let Converter { store, results_bucket, .. } = self.converter;
            let (key, path) =
                (keys::piece(&self.plan.job, WATERMARK), self.tools.folder.path(WATERMARK));
            store.get_to_file(results_bucket, &key, None, &path).await?;
        }
        Ok(())
    }

    pub async fn measure_range(&self, range: &SoundRange) -> Result<(), Failure> {
        let (source, renditions) = &self.examined()?;
        let commands = Commands { source, renditions, limits: self.tools.limits };
        self.convert(&range.input, commands.measure_range(range)).await?;
        let collector = Collector::new(source, renditions, self.tools.folder, self.name);
        self.finish(&collector.loudness(Some(range))?).await
    }

    pub async fn join_measurements(&self) -> Result<(), Failure> {
        let (source, renditions) = self.examined()?;
        let Tasks { measurements, .. } =
            self.converter.require(&keys::tasks(&self.plan.job)).await?;
        let names = measurements.into_iter().take(1).flatten().map(|task| task.name);
        let mut tracks = vec![Blocks::default(); source.sounds.len()];
        for of_range in self.read_reports::<Vec<Blocks>>(names).await? {
            tracks.iter_mut().zip(&of_range).for_each(|(all, blocks)| all.add(blocks));
        }
        self.finish(&gains_db(&renditions, &tracks)).await
    }

    /// One for each sound track, or none if the job keeps its loudness.
    pub async fn read_gains(&self, renditions: &Renditions) -> Result<Vec<f64>, Failure> {
        if renditions.loudness_lufs.is_none() {
            return Ok(Vec::new());
        }
        self.converter.require(&keys::report(&self.plan.job, GAIN)).await
    }

    /// The same for a whole file in the temporary folder.
    pub async fn measure_whole(
        &self,
        commands: &Commands<'_>,
        file: &str,
    ) -> Result<Vec<f64>, Failure> {
        let Commands { source, renditions, .. } = commands;
        if renditions.loudness_lufs.is_none() {
            return Ok(Vec::new());
        }
        self.tools.ffmpeg(commands.measure_whole(file), &Cell::default()).await?.check()?;
        let collector = Collector::new(source, renditions, self.tools.folder, self.name);
        Ok(gains_db(renditions, &collector.loudness(None)?))
    }
}

fn gains_db(renditions: &Renditions, tracks: &[Blocks]) -> Vec<f64> {
    tracks.iter().filter_map(|blocks| Some(blocks.gain_db(renditions.loudness_lufs?))).collect()
}
