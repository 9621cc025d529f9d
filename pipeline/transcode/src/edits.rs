//! Checks the edits that come with an upload, and finds the watermark that they name.

use std::fmt::Display;
use std::fs;

use vp_jobs::records::Submitted;
use vp_jobs::{Edits, Recipe, hash, keys};
use vp_media::encode::ffprobe::decode_watermark;
use vp_media::encode::files::WATERMARK;
use vp_media::model::edits::check_image;
use vp_media::model::limits::Limits;

use crate::failure::Failure;
use crate::store::Store;
use crate::tools::Tools;

/// Adds the edits of a job to those of its recipe. Returns the watermark's PNG, if there is one.
pub async fn merge_into_recipe(
    store: &dyn Store,
    submitted: &Submitted,
    recipe: &mut Recipe,
    limits: Limits,
) -> Result<Option<Vec<u8>>, Failure> {
    let json = submitted.edits.as_deref().unwrap_or("{}");
    let job_edits: Edits = serde_json::from_str(json).map_err(refuse)?;
    job_edits.check().map_err(refuse)?;

    let png = if let Some(watermark) = &job_edits.watermark {
        Some(fetch_watermark(store, submitted.input.owner(), &watermark.image).await?)
    } else if let Some(watermark) = &recipe.edits.watermark {
        Some(fs::read(&watermark.image)?)
    } else {
        None
    };
    recipe.edits = job_edits.or(recipe.edits.clone());

    let Some(png) = png else { return Ok(None) };
    let png = check_image(&png).map_err(refuse)?;
    check_decoding(png, limits).await?;
    Ok(Some(png.to_vec()))
}

async fn fetch_watermark(store: &dyn Store, owner: &str, sha256: &str) -> Result<Vec<u8>, Failure> {
    if !hash::is_hash(sha256) || !keys::is_owner(owner) {
        return Err(refuse("the watermark's image must be a SHA-256"));
    }
    match store.get(&keys::watermark(owner, sha256)).await? {
        Some(png) if hash::digest(&png) == sha256 => Ok(png.into()),
        _ => Err(Failure::bad_video(
            "The watermark is no longer stored. Upload the video with it again.",
        )),
    }
}

/// Refuses a PNG that cannot be decoded, because ffmpeg would silently leave it out.
async fn check_decoding(png: &[u8], limits: Limits) -> Result<(), Failure> {
    let tools = Tools::new(limits)?;
    fs::write(tools.scratch.path(WATERMARK), png)?;

    let mut has_frame = false;
    let exit = tools.run_ffprobe(decode_watermark(), |_| has_frame = true).await?;
    if !has_frame || !exit.errors().is_empty() {
        return Err(refuse("the watermark is damaged"));
    }
    Ok(())
}

fn refuse(problem: impl Display) -> Failure {
    Failure::bad_video(format!("The edits are not valid: {problem}."))
}
