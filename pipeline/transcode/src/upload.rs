//! Reads an upload: from the blocks that came through Kafka, or from the uploaded object.

use std::cell::Cell;
use std::fs::File;
use std::io::{self, Write};
use std::ops::Range;
use std::path::Path;

use bytes::Bytes;
use futures::{StreamExt, stream};
use tokio::runtime::Handle;
use vp_cloud::s3::{ObjectStore, StoreError};
use vp_jobs::{Plan, hash, keys};
use vp_media::probe::index::{ReadAt, Slice};

use crate::{AT_ONCE, Failure, Transcoder, bad};

/// Of the uploaded object.
const REQUEST_BYTES: u64 = 4 << 20;
/// The next box of an index is often near the one before.
const READ_AHEAD_BYTES: u64 = 64 << 10;
/// For one index. With more fragments than this, a download is faster.
const MAX_INDEX_REQUESTS: u32 = 10_000;

/// The uploaded object, as long as it is unchanged.
#[derive(Clone)]
pub struct Original {
    pub store: ObjectStore,
    pub bucket: String,
    pub key: String,
    pub etag: String,
    pub size: u64,
}

impl Original {
    pub fn of(transcoder: &Transcoder, plan: &Plan) -> Self {
        let bucket = plan.bucket.clone();
        let key = plan.key.clone();
        let etag = plan.etag.clone();
        Self { store: transcoder.store.clone(), bucket, key, etag, size: plan.size }
    }

    pub async fn read(&self, range: Range<u64>) -> Result<Bytes, Failure> {
        match self.store.get_range(&self.bucket, &self.key, Some(&self.etag), range).await {
            Err(StoreError::NotFound { .. } | StoreError::PreconditionFailed { .. }) => {
                bad("The uploaded file was deleted or replaced before it was transcoded.")
            }
            read => Ok(read?),
        }
    }

    /// All of it as a slice.
    pub fn whole(&self) -> Slice {
        Slice { header: Vec::new(), ranges: std::iter::once(0..self.size).collect() }
    }

    /// A name for a local copy. The key is untrusted. Only its ending is used, because ffmpeg
    /// recognises some formats by it.
    pub fn file_name(&self) -> String {
        format!("source{}", ending(&self.key))
    }

    pub async fn download(&self, slice: &Slice, path: &Path) -> Result<(), Failure> {
        write_slice(slice, path, REQUEST_BYTES, |range| self.read(range)).await
    }
}

fn ending(key: &str) -> String {
    let is_plain = |text: &&str| {
        (1..=5).contains(&text.len()) && text.bytes().all(|b| b.is_ascii_alphanumeric())
    };
    let ending = key.rsplit_once('.').map(|(_, ending)| ending).filter(is_plain);
    ending.map(|ending| format!(".{}", ending.to_ascii_lowercase())).unwrap_or_default()
}

/// Calls `read` for ranges that cross no multiple of `step`.
async fn write_slice<F: Future<Output = Result<Bytes, Failure>>>(
    slice: &Slice,
    path: &Path,
    step: u64,
    read: impl Fn(Range<u64>) -> F,
) -> Result<(), Failure> {
    let mut file = File::create(path)?;
    file.write_all(&slice.header)?;
    let ranges = slice.ranges.iter().flat_map(|range| {
        let part =
            move |number: u64| range.start.max(number * step)..range.end.min((number + 1) * step);
        blocks_of(range, step).map(part)
    });
    let mut parts = stream::iter(ranges).map(read).buffered(AT_ONCE);
    while let Some(bytes) = parts.next().await {
        file.write_all(&bytes?)?;
    }
    Ok(())
}

/// The numbers of the blocks that have some of these bytes.
pub fn blocks_of(range: &Range<u64>, block_bytes: u64) -> Range<u64> {
    if range.is_empty() { 0..0 } else { range.start / block_bytes..range.end.div_ceil(block_bytes) }
}

/// Writes a slice for a task. Returns how many bytes came from the original.
pub async fn fetch(
    transcoder: &Transcoder,
    plan: &Plan,
    slice: &Slice,
    path: &Path,
) -> Result<u64, Failure> {
    let original = &Original::of(transcoder, plan);
    if plan.block_sha256.is_empty() {
        original.download(slice, path).await?;
        return Ok(slice.ranges.iter().map(|range| range.end - range.start).sum());
    }
    let from_original = &Cell::new(0);
    let read = |range: Range<u64>| async move {
        let number = range.start / plan.block_bytes;
        let key = keys::block(&plan.job, &number.to_string());
        let stored = transcoder.store.find(&transcoder.results_bucket, &key).await?;
        // Anybody in the cluster's network can write to Kafka, and Kafka can lose records.
        let wanted = plan.block_sha256.get(number as usize);
        if let Some((block, _)) = stored.filter(|(block, _)| wanted == Some(&hash::of_bytes(block)))
        {
            let start = plan.block(number).start;
            return Ok(block.slice((range.start - start) as usize..(range.end - start) as usize));
        }
        from_original.set(from_original.get() + range.end - range.start);
        original.read(range).await
    };
    write_slice(slice, path, plan.block_bytes, read).await?;
    Ok(from_original.get())
}

/// The original for code that blocks, so only for a thread outside the runtime.
pub struct RemoteFile {
    original: Original,
    runtime: Handle,
    /// The last answer, and where it begins.
    buffer: (u64, Bytes),
    requests: u32,
}

impl RemoteFile {
    pub fn new(original: Original) -> Self {
        Self { original, runtime: Handle::current(), buffer: (0, Bytes::new()), requests: 0 }
    }
}

impl ReadAt for RemoteFile {
    fn size(&self) -> u64 {
        self.original.size
    }

    fn read(&mut self, range: Range<u64>) -> io::Result<Vec<u8>> {
        if range.is_empty() {
            return Ok(Vec::new());
        }
        if range.start < self.buffer.0 || range.end > self.buffer.0 + self.buffer.1.len() as u64 {
            self.requests += 1;
            let wanted =
                range.start..range.end.max(range.start + READ_AHEAD_BYTES).min(self.size());
            let answer = match self.requests > MAX_INDEX_REQUESTS {
                true => bad("The index of the file has too many parts."),
                false => self.runtime.block_on(self.original.read(wanted)),
            };
            self.buffer = (range.start, answer.map_err(io::Error::other)?);
        }
        let (start, bytes) = &self.buffer;
        Ok(bytes[(range.start - start) as usize..(range.end - start) as usize].to_vec())
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_key_that_leads_out_of_its_directory_is_never_a_path() {
        for (key, ending) in [("up/../../a.MP4", ".mp4"), ("a.mp4/../../b", ""), ("a./b", "")] {
            assert_eq!(super::ending(key), ending, "{key}");
        }
    }
}
