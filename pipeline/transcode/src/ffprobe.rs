//! Runs ffprobe without interpreting its output, so that this can happen on another machine.
//!
//! Lambda has no sandbox, so there planning sends each [`Request`] to a Lambda without rights. A
//! [`Report`] holds only observations, and the caller makes all decisions.

use std::ops::Range;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;
use vp_jobs::input::Upload;
use vp_media::MediaError;
use vp_media::container::matroska::Matroska;
use vp_media::container::{Aperture, Changes, ReadAt, Slice, find_changes, mp4};
use vp_media::encode::ffprobe::{decode_watermark, show_header, show_packets};
use vp_media::model::limits::Limits;
use vp_media::probe::ffprobe::{Header, Packets};

use crate::failure::Failure;
use crate::store::Store;
use crate::tools::Tools;
use crate::upload::{REQUEST_BYTES, UploadReader, write_slice};

/// ffmpeg opens no file with more streams.
const MAX_APERTURES: usize = 1000;

/// What ffprobe is to print.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Query {
    Header,
    HeaderAndPackets,
    /// The header and the packets of an entire file. If an MP4 ends in an incomplete fragment, that
    /// is cut off first, because ffmpeg would not accept it.
    Scan,
    /// One line, if the file is a PNG that can be decoded.
    Watermark,
}

/// A query about a file, which consists of a slice of an upload.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Request {
    pub query: Query,
    pub file_name: String,
    pub slice: Slice,
    pub limits: Limits,
}

/// What ffprobe has printed. None of it can be trusted, because the file may have exploited it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Report {
    /// The header's JSON, or the line for a watermark.
    pub output: String,
    /// What ffprobe has logged while it printed `output`.
    pub errors: String,
    pub packets: Packets,
    pub packet_errors: String,
    pub begins_as_mp4: bool,
    pub apertures: Vec<Aperture>,
    /// An incomplete fragment was cut off.
    pub is_shortened: bool,
    /// The file consists of several recordings, of which ffprobe may have read only the first.
    #[serde(default)]
    pub has_sections: bool,
    /// See [`Changes::media_ids`].
    #[serde(default)]
    pub media_ids: Vec<u32>,
}

impl Report {
    pub(crate) fn parse_header(&self) -> Result<Header, Failure> {
        let mut header = Header::parse(&self.output, &self.errors, self.begins_as_mp4)?;
        header.add_apertures(&self.apertures);
        Ok(header)
    }
}

/// The place where planning runs ffprobe.
#[async_trait(?Send)]
pub trait Ffprobe {
    /// Returns `None` if the request or its report is too large to be transferred.
    async fn run(&self, upload: &Upload, request: Request) -> Result<Option<Report>, Failure>;
}

/// Runs ffprobe in this machine's sandbox, on the uploads of a store.
pub struct LocalFfprobe<'a>(pub &'a Arc<dyn Store>);

#[async_trait(?Send)]
impl Ffprobe for LocalFfprobe<'_> {
    async fn run(&self, upload: &Upload, request: Request) -> Result<Option<Report>, Failure> {
        let reader = UploadReader::new(self.0, upload);
        if request.slice == reader.full_slice() {
            let tools = Tools::new(request.limits)?;
            if reader.try_link(&tools.scratch, &request.file_name)? {
                return run_query(&tools, request.query, &request.file_name).await.map(Some);
            }
        }
        download_and_run(&request, |range| reader.read(range)).await.map(Some)
    }
}

/// Serves a request on this machine. `read` returns a byte range of the upload.
///
/// # Errors
/// The upload cannot be read, or ffprobe has crashed or exceeded a limit.
pub async fn download_and_run<F: Future<Output = Result<Bytes, Failure>>>(
    request: &Request,
    read: impl Fn(Range<u64>) -> F,
) -> Result<Report, Failure> {
    let tools = Tools::new(request.limits)?;
    let path = tools.scratch.path(&request.file_name);
    write_slice(&request.slice, &path, REQUEST_BYTES, read).await?;
    run_query(&tools, request.query, &request.file_name).await
}

/// Runs ffprobe on a file in the scratch directory.
pub(crate) async fn run_query(tools: &Tools, query: Query, name: &str) -> Result<Report, Failure> {
    let mut file = tools.scratch.open_file(name)?;
    let mut report = Report { begins_as_mp4: mp4::begins_as_mp4(&mut file)?, ..Report::default() };
    report.apertures = match read_apertures(&mut file) {
        Ok(apertures) => apertures.into_iter().take(MAX_APERTURES).collect(),
        // ffprobe may still read the file.
        Err(MediaError::Bad(_)) => Vec::new(),
        Err(error) => return Err(error.into()),
    };
    if query == Query::Scan
        && let Some(position) = mp4::find_incomplete_fragment(&mut file)?
    {
        tools.scratch.truncate(name, position)?;
        report.is_shortened = true;
    }

    let arguments = match query {
        Query::Watermark => decode_watermark(),
        _ => show_header(name, &tools.limits),
    };
    let print_output = tools.run_ffprobe(arguments, |line| report.output.push_str(line));
    if matches!(query, Query::Header | Query::Watermark) {
        report.errors = print_output.await?.errors();
        return Ok(report);
    }

    // Both run to their end, so that a bad file always fails in the same way.
    let arguments = show_packets(name, &tools.limits);
    let list_packets = tools.run_ffprobe(arguments, |line| report.packets.add_line(line));
    let (header_exit, packets_exit) = tokio::join!(print_output, list_packets);
    report.errors = header_exit?.errors();
    report.packet_errors = match packets_exit {
        Ok(exit) => {
            report.packets.mark_corrupt(&exit.decoding.corrupt_packets);
            exit.errors()
        }
        // A bad header explains the failure better, and the caller will refuse it.
        Err(_) if report.parse_header().is_err() => String::new(),
        Err(failure) => return Err(failure),
    };

    let Changes { sections, media_ids } = read_changes(tools, name).await?;
    Ok(Report { has_sections: !sections.is_empty(), media_ids, ..report })
}

/// Follows the headers throughout a file in the scratch directory.
pub(crate) async fn read_changes(tools: &Tools, name: &str) -> Result<Changes, Failure> {
    let mut file = tools.scratch.open_file(name)?;
    Ok(spawn_blocking(move || find_changes(&mut file)).await??)
}

fn read_apertures(file: &mut dyn ReadAt) -> Result<Vec<Aperture>, MediaError> {
    if mp4::begins_as_mp4(file)? {
        return mp4::read_apertures(file);
    }
    match Matroska::read(file)? {
        Some(matroska) => matroska.read_apertures(file),
        None => Ok(Vec::new()),
    }
}
