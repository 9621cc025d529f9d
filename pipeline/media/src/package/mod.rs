//! Turns what ffmpeg has written into the output files of a job.
//!
//! After each encode, [`collect`] checks ffmpeg's files and cuts them into CMAF `segments`. The
//! task stores these as *artifacts*, with a [`report`] that describes them, unless [`corrections`]
//! asks for another encode. `copies` takes the samples of a copied track from the input instead.
//! [`coverage`] compares the results with the source, by what [`decoding`] reads in ffmpeg's log.
//!
//! When all tasks are done, [`assemble`] joins their reports into `tracks`, and lays out each
//! output [`mod@file`] with the help of `progressive`, [`hls`], `dash` and `text`. Before that,
//! [`padding`] fills the gaps of HLS renditions. [`stills`] chooses the poster, and [`captions`]
//! prepares the input and the output of speech-to-text. [`references`] serves deliveries.
//!
//! [`subtitle_files`] reads the files that come with a video, and [`repackage`] adds them to
//! outputs that are finished.

pub mod archive;
mod ass;
pub mod assemble;
pub mod attempts;
pub mod captions;
mod charset;
pub mod collect;
mod copies;
pub mod corrections;
pub mod coverage;
mod dash;
pub mod decoding;
mod embedded_subtitles;
pub mod file;
pub mod hls;
pub mod live;
pub mod padding;
pub mod presentation;
mod progressive;
pub mod references;
pub mod repackage;
pub mod report;
mod segments;
pub mod stills;
mod subrip;
pub mod subtitle_files;
mod telemetry;
mod text;
mod tracks;
pub mod warnings;
