//! Finds the recordings in a file that consists of several.
//!
//! A recorder that appends to its file after an interruption writes a new header, and so does
//! `cat`. ffmpeg keeps to the first header, and loses what does not fit it. So vp cuts such a file
//! into *sections*, each of which is a valid file, and joins these with [`crate::encode::joining`].

use super::bytes::ReadAt;
use super::changes::Changes;
use super::matroska::Matroska;
use super::{flv, mp4, mpegts};
use crate::error::MediaError;

/// Reads the headers throughout a local file.
///
/// # Errors
/// Fails only if the storage does, because ffmpeg may still read a file whose headers are damaged.
pub fn find_changes(file: &mut dyn ReadAt) -> Result<Changes, MediaError> {
    match read_changes(file) {
        Err(MediaError::Bad(_)) => Ok(Changes::default()),
        result => result,
    }
}

fn read_changes(file: &mut dyn ReadAt) -> Result<Changes, MediaError> {
    let sections = if mp4::begins_as_mp4(file)? {
        mp4::find_sections(file)?
    } else if flv::begins_as_flv(file)? {
        flv::find_sections(file)?
    } else if let Some(matroska) = Matroska::read(file)? {
        matroska.find_sections(file)?
    } else {
        return Ok(mpegts::find_changes(file)?);
    };
    Ok(Changes { sections, media_ids: Vec::new() })
}
