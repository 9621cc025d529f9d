//! Checks the edits that come with an upload, and finds the watermark that they name.

use std::fmt::Display;

use vp_jobs::records::Submitted;
use vp_jobs::{Edits, Recipe, hash, keys};
use vp_media::model::edits::check_image;

use crate::failure::Failure;
use crate::probe::Prober;
use crate::store::Store;

/// Adds the edits of a job to those of its recipe. Returns the watermark's PNG, if there is one.
pub async fn merge_into_recipe(
    store: &dyn Store,
    submitted: &Submitted,
    recipe: &mut Recipe,
    prober: &Prober<'_>,
) -> Result<Option<Vec<u8>>, Failure> {
    let json = submitted.edits.as_deref().unwrap_or("{}");
    let job_edits: Edits = serde_json::from_str(json).map_err(refuse)?;
    job_edits.check().map_err(refuse)?;

    let mut png = recipe.watermark_png.take();
    if let Some(watermark) = &job_edits.watermark {
        png = Some(fetch_watermark(store, submitted.input.owner(), &watermark.image).await?);
    }
    recipe.edits = job_edits.or(recipe.edits.clone());
    // The poster of one may lie outside the trim of the other.
    recipe.edits.check().map_err(refuse)?;

    let Some(png) = png else { return Ok(None) };
    let png = check_image(&png).map_err(refuse)?;
    // ffmpeg would silently leave out a watermark that it cannot decode.
    if !prober.can_decode_watermark(png).await? {
        return Err(refuse("the watermark is damaged"));
    }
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

fn refuse(problem: impl Display) -> Failure {
    Failure::bad_video(format!("The edits are not valid: {problem}."))
}
