//! Every recipe of `pipeline/recipes/`, on a video that is transcoded as a whole and on one that is
//! transcoded in chunks. The results are decoded and compared with the source.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context, bail, ensure};
use sha2::{Digest, Sha256};
use vp_jobs::recipe::{Codec, Effect, Excerpt, Grid, Kind};
use vp_system_tests::{Region, jobs::Hashes};

use crate::{JOB_LIMIT, run_scenario};

const RECIPES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../pipeline/recipes");
/// A frame has 16 × 9 blocks of 10 × 10 pixels.
const BLOCKS: usize = 16 * 9;
const FRAMES_A_SECOND: usize = 6;
const TONE_HZ: usize = 500;
const LONG_S: usize = 40;

/// What ffmpeg prints. `options` are separated by spaces.
fn ffmpeg(before: &str, input: &Path, options: &str) -> anyhow::Result<Vec<u8>> {
    let mut command = Command::new("ffmpeg");
    command.args(["-nostdin", "-v", "error", "-y"]).args(before.split_whitespace());
    command.arg("-i").arg(input).args(options.split_whitespace());
    let output = command.current_dir(input.parent().context("no directory")?).output()?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success() && errors.is_empty(), "{}: {errors}", input.display());
    Ok(output.stdout)
}

/// Whether each block is bright in this second of a clip.
fn pattern(second: usize) -> Vec<bool> {
    let bits = Sha256::digest(second.to_string());
    (0..BLOCKS).map(|block| bits[block / 8] >> (block % 8) & 1 == 1).collect()
}

/// A reddish video with a tone. It shows another pattern of blocks in each second.
struct Clip {
    path: PathBuf,
    seconds: usize,
}

impl Clip {
    fn make(directory: &Path, seconds: usize) -> anyhow::Result<Self> {
        let path = directory.join(format!("blocks-{seconds}.mp4"));
        if path.exists() {
            return Ok(Self { path, seconds });
        }

        let blocks = (0..seconds).flat_map(pattern).map(|bright| if bright { 230 } else { 25 });
        let raw = directory.join("blocks.raw");
        fs::write(&raw, blocks.collect::<Vec<u8>>())?;
        let options = format!(
            "-f lavfi -i sine={TONE_HZ}:duration={seconds} -vf scale=160:90:flags=neighbor,\
             format=yuv420p,lutyuv=v=140,fps={FRAMES_A_SECOND} -g 12 blocks-{seconds}.mp4"
        );
        ffmpeg("-f rawvideo -pix_fmt gray -video_size 16x9 -framerate 1", &raw, &options)?;
        Ok(Self { path, seconds })
    }

    /// For each frame of a file after these filters: the second of the clip that it shows.
    fn seconds_shown(&self, file: &Path, filters: &str) -> anyhow::Result<Vec<usize>> {
        let options = format!(
            "-map 0:v:0 -vf {filters},scale=16:9:flags=area,format=gray -fps_mode passthrough \
             -f rawvideo -"
        );
        let second_of = |frame: &[u8]| {
            // A rectangle that is off by a few pixels has gray blocks.
            let is = |(value, bright): (&u8, bool)| if bright { *value > 190 } else { *value < 65 };
            let found = (0..self.seconds).find(|at| frame.iter().zip(pattern(*at)).all(is));
            found.with_context(|| format!("a frame after {filters} is not of the source"))
        };
        ffmpeg("", file, &options)?.chunks(BLOCKS).map(second_of).collect()
    }

    fn check_audio(&self, file: &Path) -> anyhow::Result<()> {
        let samples = ffmpeg("", file, "-map 0:a:0 -ac 1 -ar 8000 -f s8 -")?;
        let length_s = samples.len() as f64 / 8000.0;
        ensure!((length_s - self.seconds as f64).abs() < 0.1, "the audio lasts {length_s} s");
        let signs: Vec<bool> = samples.iter().map(|sample| sample.cast_signed() > 4).collect();
        let pitch_hz =
            signs.windows(2).filter(|pair| pair == &[false, true]).count() / self.seconds;
        ensure!(pitch_hz.abs_diff(TONE_HZ) < 10, "the audio has {pitch_hz} Hz");
        Ok(())
    }

    fn check_video(
        &self,
        file: &Path,
        effect: Effect,
        excerpt: Option<Excerpt>,
    ) -> anyhow::Result<()> {
        let length_s = excerpt.map_or(self.seconds, |excerpt| excerpt.seconds as usize);
        let start = self.seconds
            * FRAMES_A_SECOND
            * excerpt.map_or(0, |excerpt| excerpt.start_percent) as usize
            / 100;
        let frames = start..start + length_s * FRAMES_A_SECOND;
        let wanted: Vec<usize> = frames.map(|frame| frame / FRAMES_A_SECOND).collect();
        if effect == Effect::Edges {
            return check_edges(file, &wanted);
        }
        let shown = self.seconds_shown(file, "null")?;
        ensure!(shown == wanted, "its frames show the seconds {shown:?}");
        // Four values of brightness, then blue and red.
        let red = ffmpeg("", file, "-frames:v 1 -vf scale=2:2,format=yuv420p -f rawvideo -")?[5];
        ensure!((red.abs_diff(128) <= 1) == (effect == Effect::Grayscale), "its red is {red}");
        Ok(())
    }

    fn check_contact_sheet(
        &self,
        file: &Path,
        Grid { columns, rows, .. }: Grid,
    ) -> anyhow::Result<()> {
        for tile in 0..columns * rows {
            let left = 4 + tile % columns * 164;
            let top = 4 + tile / columns * 94;
            let shown = self.seconds_shown(file, &format!("crop=160:90:{left}:{top}"))?;
            let wanted = self.seconds * (2 * tile + 1) as usize / (2 * columns * rows) as usize;
            ensure!(shown == [wanted], "tile {tile} shows the second {shown:?}, not {wanted}");
        }
        Ok(())
    }

    fn check_thumbnails(&self, file: &Path, every_s: u32) -> anyhow::Result<()> {
        let text = fs::read_to_string(file)?;
        let cues: Vec<&str> = text.trim().split("\n\n").skip(1).collect();
        let starts = (0..self.seconds).step_by(every_s as usize);
        ensure!(cues.len() == starts.len(), "{text}");
        for (cue, start) in cues.iter().zip(starts) {
            ensure!(cue.starts_with(&format!("00:00:{start:02}.000 --> ")), "{cue}");
            let thumbnail = cue.lines().nth(1).and_then(|line| line.split_once("#xywh="));
            let (sheet, rectangle) = thumbnail.with_context(|| cue.to_string())?;
            let numbers: Vec<&str> = rectangle.split(',').collect();
            let [left, top, width, height] = numbers[..] else { bail!("{cue}") };
            let crop = format!("crop={width}:{height}:{left}:{top}");
            let shown = self.seconds_shown(&file.with_file_name(sheet), &crop)?;
            ensure!(shown == [start], "{cue} shows the second {shown:?}");
        }
        Ok(())
    }

    fn check(&self, file: &Path, kind: &Kind) -> anyhow::Result<()> {
        if let Kind::Transcode { audio: Some(_), .. }
        | Kind::Hls { audio: Some(_), .. }
        | Kind::Audio { .. } = kind
        {
            self.check_audio(file)?;
        }
        match kind {
            Kind::Transcode { video, excerpt, .. } => {
                self.check_video(file, video.effect, *excerpt)?
            }
            Kind::Hls { videos, .. } => {
                self.check_video(file, videos[0].effect, None)?;
                for video in videos.iter().filter(|video| video.codec == Codec::Av1) {
                    self.check_video(&file.with_file_name("hls-av1-90p.m3u8"), video.effect, None)?;
                }
            }
            Kind::Audio { .. } => {
                ensure!(self.seconds_shown(file, "null").is_err(), "it has video")
            }
            Kind::Poster { .. } => {
                ensure!(self.seconds_shown(file, "null")? == [self.seconds / 10])
            }
            Kind::ContactSheet { grid } => self.check_contact_sheet(file, *grid)?,
            Kind::Thumbnails { every_s, .. } => self.check_thumbnails(file, *every_s)?,
            Kind::Captions { .. } => ensure!(!file.exists(), "a tone has captions"),
            Kind::Rows { .. } => ensure!(file.exists(), "there are no rows"),
        }
        Ok(())
    }
}

/// In the rows through the middle of the blocks, only borders between a bright and a dark block are
/// bright. The filter misses many of them: it drops an edge that lies exactly between two pixels.
fn check_edges(file: &Path, seconds: &[usize]) -> anyhow::Result<()> {
    let frames = ffmpeg("", file, "-map 0:v:0 -vf format=gray -f rawvideo -")?;
    ensure!(frames.len() == 160 * 90 * seconds.len(), "{} frames", frames.len() / (160 * 90));
    for (frame, second) in frames.chunks(160 * 90).zip(seconds) {
        let has_edge = |block: &usize| {
            let left = (block / 16 * 10 + 5) * 160 + block % 16 * 10;
            frame[left - 2..left + 2].iter().any(|value| *value > 128)
        };
        let edges: Vec<_> = (0..BLOCKS).filter(|block| block % 16 > 0).filter(has_edge).collect();
        let blocks = pattern(*second);
        let are_borders = edges.iter().all(|block| blocks[*block] != blocks[block - 1]);
        ensure!(edges.len() >= 5 && are_borders, "second {second} has edges left of {edges:?}");
    }
    Ok(())
}

/// The result of an undisturbed job.
pub struct Reference {
    pub clip: String,
    pub recipe: String,
    pub hashes: Hashes,
}

/// Transcodes a video that is split into chunks, unless an earlier test has done so.
pub fn transcode_with_every_recipe(region: &Region) -> anyhow::Result<Vec<Reference>> {
    let clip = Clip::make(region.scratch(), LONG_S)?.path.display().to_string();
    let mut jobs = Vec::new();
    for recipe in vp_jobs::recipe::list_names(Path::new(RECIPES))? {
        jobs.push((region.submit_once(&clip, &recipe)?, recipe));
    }

    let mut references = Vec::new();
    for (job, recipe) in jobs {
        let hashes = region.wait_job(&job, JOB_LIMIT)?;
        references.push(Reference { clip: clip.clone(), recipe, hashes });
    }
    Ok(references)
}

#[test]
#[ignore = "needs a region: run make e2e"]
fn every_shipped_recipe_shows_the_video() -> anyhow::Result<()> {
    run_scenario(|region| {
        let clips = [Clip::make(region.scratch(), 10)?, Clip::make(region.scratch(), LONG_S)?];
        let mut jobs = Vec::new();
        for name in vp_jobs::recipe::list_names(Path::new(RECIPES))? {
            for clip in &clips {
                let job = region.submit_once(&clip.path.to_string_lossy(), &name)?;
                jobs.push((job, clip, vp_jobs::recipe::load(Path::new(RECIPES), &name)?));
            }
        }
        ensure!(!jobs.is_empty(), "there are no recipes");
        let mut wrong = Vec::new();
        for (job, clip, recipe) in jobs {
            region.wait_job(&job, JOB_LIMIT)?;
            let directory = region.scratch().join(&job);
            region.json(&["jobs", "fetch", &job, "--output", &directory.to_string_lossy()])?;
            for output in &recipe.outputs {
                if let Err(error) = clip.check(&directory.join(&output.name), &output.kind) {
                    wrong.push(format!(
                        "{} of {}, {} s: {error}",
                        output.name, recipe.name, clip.seconds
                    ));
                }
            }
        }
        ensure!(wrong.is_empty(), "{}", wrong.join("\n"));
        Ok(())
    })
}
