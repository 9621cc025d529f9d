//! Finds the tracks and keyframes of a file: from its container's index, or from all its packets.

use tokio::task::spawn_blocking;
use vp_jobs::input::Upload;
use vp_media::MediaError;
use vp_media::container::{ReadAt, Slice};
use vp_media::encode::files::WATERMARK;
use vp_media::model::limits::Limits;
use vp_media::model::source::Source;
use vp_media::plan::job::Probe;
use vp_media::probe::ffprobe::{Header, Packets};
use vp_media::probe::index::Index;
use vp_media::probe::{ContainerIndex, check_late_tracks, describe, describe_truncation};

use crate::failure::Failure;
use crate::ffprobe::{Ffprobe, Query, Report, Request, run_query};
use crate::tools::Tools;
use crate::upload::{UploadReader, choose_file_name};

/// If a file has an index, ffprobe reads only a slice from its beginning, which has this name.
const BEGINNING: &str = "beginning";

/// What ffprobe finds when it reads all of a file.
pub struct Scan {
    pub source: Source,
    pub header: Header,
    pub packets: Packets,
}

impl Scan {
    pub fn from_report(report: Report) -> Result<Self, Failure> {
        let header = report.parse_header()?;
        let Report { packets, packet_errors, is_shortened, has_sections, media_ids, .. } = report;

        let mut source = describe(&header, &packets)?;
        let warning = describe_truncation(&header, &packets, &packet_errors, is_shortened);
        source.warnings.extend(warning);
        source.warnings.extend(check_late_tracks(&header, &media_ids));
        source.has_sections = has_sections;
        Ok(Self { source, header, packets })
    }

    /// Builds an index from the packets of `file`.
    pub fn build_index(self, mut file: impl ReadAt) -> Result<Probe, Failure> {
        let index = match Index::from_packets(&mut file, &self.header, self.packets, &self.source) {
            Ok(index) => Ok(index),
            Err(MediaError::Bad(reason)) => Err(reason.to_string()),
            Err(MediaError::Io(error)) => return Err(error.into()),
        };
        Ok(Probe::new(self.source, index))
    }
}

/// Reads all packets of a file in the scratch directory, which [`Query::Scan`] may shorten.
pub async fn scan(tools: &Tools, name: &str) -> Result<Scan, Failure> {
    Scan::from_report(run_query(tools, Query::Scan, name).await?)
}

/// Probes the files of one job while it is planned.
pub struct Prober<'a> {
    pub ffprobe: &'a dyn Ffprobe,
    pub upload: &'a Upload,
    pub limits: Limits,
}

impl Prober<'_> {
    /// Probes the upload by its index, which is read from `file`. Returns `None` if it has no
    /// usable one. [`ContainerIndex::read`] explains `is_small`.
    pub async fn read_index(
        &self,
        mut file: impl ReadAt + Send + 'static,
        is_small: bool,
    ) -> Result<Option<Probe>, Failure> {
        let probe = async {
            let index = spawn_blocking(move || ContainerIndex::read(&mut file, is_small)).await??;
            self.probe_beginning(index).await
        };

        match probe.await {
            // A bad index is no verdict on the file, because ffprobe may still read its packets.
            Err(Failure::Bad(reason)) => {
                tracing::debug!(%reason, "the index is not used");
                Ok(None)
            }
            result => result,
        }
    }

    async fn probe_beginning(&self, index: ContainerIndex) -> Result<Option<Probe>, Failure> {
        let query = if index.needs_packets() { Query::HeaderAndPackets } else { Query::Header };
        let report = self.run(query, BEGINNING, index.beginning.clone()).await?;
        let Some(report) = report else { return Ok(None) };

        let (source, index) = index.describe(report.parse_header()?, report.packets)?;
        Ok(Some(Probe::new(source, Ok(index))))
    }

    /// Lists all packets of the upload. Returns `None` if there are too many to be transferred.
    pub async fn scan(&self, reader: &UploadReader) -> Result<Option<Scan>, Failure> {
        let file_name = choose_file_name(&self.upload.key);
        let report = self.run(Query::Scan, &file_name, reader.full_slice()).await?;
        report.map(Scan::from_report).transpose()
    }

    pub async fn can_decode_watermark(&self, png: &[u8]) -> Result<bool, Failure> {
        let slice = Slice { header: png.to_vec(), ranges: Vec::new() };
        let report = self.run(Query::Watermark, WATERMARK, slice).await?;
        Ok(report.is_some_and(|report| !report.output.is_empty() && report.errors.is_empty()))
    }

    async fn run(&self, query: Query, name: &str, slice: Slice) -> Result<Option<Report>, Failure> {
        let request = Request { query, file_name: name.to_owned(), slice, limits: self.limits };
        self.ffprobe.run(self.upload, request).await
    }
}
