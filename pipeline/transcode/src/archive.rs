//! Reads the archive of a broadcast. `web/service/live/archive.ts` does that for the web app, and
//! both follow `tests/cases/archive.json`.

use std::collections::BTreeMap;
use std::ops::Range;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use vp_jobs::archive::{
    ArchivePart, ArchivePosition, Series, format_part, parse_part, search_parts,
};
use vp_jobs::{JobId, keys};
use vp_media::model::live_chunk::LiveChunk;
use vp_media::model::task::{Extent, RenditionId};
use vp_media::package::report::Report;

use crate::failure::Failure;
use crate::store::Store;

/// So many adjacent indexes or segments can be lost without hiding the later ones.
pub(crate) const MAX_HOLE: u64 = 2;

/// All that is needed to assemble files from a part.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Contents {
    pub chunks: Vec<LiveChunk>,
    /// Video has one for each chunk, or none if the part is not recorded.
    pub reports: Vec<Report>,
}

/// One series of a broadcast's archive.
#[derive(Clone, Copy)]
pub struct Archive<'a> {
    pub store: &'a (dyn Store + 'static),
    pub job: &'a JobId,
    pub series: Series,
}

impl Archive<'_> {
    /// Returns the key of a part's index. `part` is empty, or from [`format_part`].
    pub fn index_key(self, part: &str) -> String {
        keys::archive_part(self.job, self.series.name(), part)
    }

    pub fn file_key(self, name: &str) -> String {
        match self.series {
            Series::Video => keys::archived_video(self.job, name),
            Series::Rows => keys::archived_rows(self.job, name),
        }
    }

    pub fn contents_key(self, stem: &str) -> String {
        self.file_key(&format!("{stem}.json"))
    }

    /// Returns `None` if the index is missing or damaged.
    ///
    /// # Errors
    /// The store is unavailable, as for all methods here.
    pub async fn read_part(self, number: u64) -> Result<Option<ArchivePart>, Failure> {
        self.store.read_intact(&self.index_key(&format_part(number))).await
    }

    /// Finds the first part that has not expired and for which `is_before` is false. That can be
    /// the one after the newest. Returns `None` if there are no parts.
    pub async fn find_part(
        self,
        is_before: impl Fn(&ArchivePart) -> bool,
    ) -> Result<Option<u64>, Failure> {
        let first_key = self.store.find_first(&self.index_key("")).await?;
        let Some(oldest) = first_key.as_deref().and_then(parse_part) else { return Ok(None) };
        let is_before = &is_before;
        let check = |number| async move {
            Ok::<_, Failure>(self.read_next(number).await?.as_ref().is_some_and(is_before))
        };
        Ok(Some(search_parts(oldest, check).await?))
    }

    /// Reads the part with this number or one of the next, so that a damaged index ends no reader.
    pub async fn read_next(self, first: u64) -> Result<Option<ArchivePart>, Failure> {
        for number in first..=first + MAX_HOLE {
            if let Some(part) = self.read_part(number).await? {
                return Ok(Some(part));
            }
        }
        Ok(None)
    }

    pub async fn find_oldest(self) -> Result<Option<ArchivePart>, Failure> {
        let Some(number) = self.find_part(|_| false).await? else { return Ok(None) };
        self.read_next(number).await
    }

    /// Finds where the newest part ends.
    pub async fn find_end(self) -> Result<ArchivePosition, Failure> {
        let Some(end) = self.find_part(|_| true).await? else { return Ok(Default::default()) };
        let newest = self.read_part(end.saturating_sub(1)).await?;
        Ok(newest.map(|part| part.end).unwrap_or_default())
    }

    /// Reads the parts that overlap an interval, and one more on each side. They have the keyframe
    /// and the audio that go with its first and last frames.
    pub(crate) async fn read_parts(
        self,
        unix_ms: &Range<u64>,
    ) -> Result<Vec<ArchivePart>, Failure> {
        let mut parts = Vec::new();
        let first = self.find_part(|part| part.end.unix_ms <= unix_ms.start).await?;
        let mut next_number = first.map(|number| number.saturating_sub(1));
        while let Some(number) = next_number
            && let Some(part) = self.read_next(number).await?
        {
            next_number = (part.start_unix_ms < unix_ms.end).then_some(part.end.part);
            parts.push(part);
        }
        Ok(parts)
    }

    /// Leaves out each chunk whose objects are missing or too short, and all if the record is.
    pub(crate) async fn read_contents(self, part: &ArchivePart) -> Result<Contents, Failure> {
        let contents = self.store.read_intact::<Contents>(&self.contents_key(&part.stem)).await?;
        let contents = contents.unwrap_or_default();
        if self.series == Series::Rows || contents.reports.is_empty() {
            return Ok(contents);
        }

        let mut intact = Contents::default();
        let mut checked = BTreeMap::new();
        for (chunk, mut report) in contents.chunks.into_iter().zip(contents.reports) {
            // Format version 0 also has the smaller renditions.
            report.encoded.retain(|encoded| !matches!(encoded.rendition, RenditionId::Video(1..)));
            let mut is_intact = true;
            for segment in report.encoded.iter().flat_map(|encoded| &encoded.segments) {
                let Extent { artifact, artifact_bytes, .. } = segment.extent();
                if !checked.contains_key(&artifact) {
                    let has_bytes = self.has_bytes(&artifact, artifact_bytes).await?;
                    checked.insert(artifact.clone(), has_bytes);
                }
                is_intact &= checked[&artifact];
            }
            if is_intact {
                intact.chunks.push(chunk);
                intact.reports.push(report);
            }
        }
        Ok(intact)
    }

    async fn has_bytes(self, key: &str, bytes: u64) -> Result<bool, Failure> {
        match self.store.get_range(key, bytes.saturating_sub(1)..bytes).await {
            Err(Failure::Broken(_)) => Ok(false),
            result => result.map(|_| true),
        }
    }
}

impl dyn Store {
    /// Reads a record that the caller can do without, so a damaged one counts as missing.
    pub(crate) async fn read_intact<T: DeserializeOwned>(
        &self,
        key: &str,
    ) -> Result<Option<T>, Failure> {
        Ok(self.get(key).await?.and_then(|json| serde_json::from_slice(&json).ok()))
    }
}
