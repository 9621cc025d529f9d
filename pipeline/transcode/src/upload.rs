//! Reads an upload: from the blocks that came through Kafka, or from the uploaded object.

use std::cell::Cell;
use std::fs::File;
use std::io::{self, Write};
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use tokio::runtime::Handle;
use vp_jobs::input::Upload;
use vp_jobs::{Plan, hash, keys};
use vp_media::container::{ReadAt, Slice};

use crate::failure::Failure;
use crate::scratch::Scratch;
use crate::store::{CONCURRENT_REQUESTS, Store};

/// A download asks for this much in each request.
pub const REQUEST_BYTES: u64 = 4 << 20;
/// The next box of an index is often near the one before.
const READ_AHEAD_BYTES: u64 = 64 << 10;
/// The parts of an index are small, so their time is all latency, and many can be read at once.
const CONCURRENT_INDEX_REQUESTS: usize = 64;

/// Reads the uploaded object, as long as that is unchanged.
#[derive(Clone)]
pub struct UploadReader {
    store: Arc<dyn Store>,
    upload: Upload,
}

impl UploadReader {
    pub fn new(store: &Arc<dyn Store>, upload: &Upload) -> Self {
        Self { store: Arc::clone(store), upload: upload.clone() }
    }

    pub async fn read(&self, range: Range<u64>) -> Result<Bytes, Failure> {
        if self.upload.is_joined() {
            return self.store.get_range(&self.upload.key, range).await;
        }
        self.store.read_upload(&self.upload, range).await?.ok_or_else(Failure::upload_gone)
    }

    /// The slice that covers the entire file.
    pub fn full_slice(&self) -> Slice {
        Slice { header: Vec::new(), ranges: std::iter::once(0..self.upload.size).collect() }
    }

    pub async fn download(&self, slice: &Slice, path: &Path) -> Result<(), Failure> {
        write_slice(slice, path, REQUEST_BYTES, |range| self.read(range)).await
    }

    /// Links the file into the scratch directory if it is on this machine. Returns whether it did.
    pub fn try_link(&self, scratch: &Scratch, name: &str) -> io::Result<bool> {
        match self.store.find_local_upload(&self.upload).filter(|_| !self.upload.is_joined()) {
            Some(path) => scratch.try_link_input(&path, name),
            None => Ok(false),
        }
    }

    /// Makes the entire file readable in the scratch directory, and returns its name there.
    pub async fn link_or_download(&self, scratch: &Scratch) -> Result<String, Failure> {
        let name = choose_file_name(&self.upload.key);
        if !self.try_link(scratch, &name)? {
            self.download(&self.full_slice(), &scratch.path(&name)).await?;
        }
        Ok(name)
    }
}

/// Names an upload in a scratch directory. The key is untrusted, so only its extension is kept,
/// by which ffmpeg recognizes some formats.
pub fn choose_file_name(key: &str) -> String {
    let extension = key.rsplit_once('.').map_or("", |(_, extension)| extension);
    let is_plain = (1..=5).contains(&extension.len())
        && extension.bytes().all(|byte| byte.is_ascii_alphanumeric());
    if is_plain { format!("source.{}", extension.to_ascii_lowercase()) } else { "source".into() }
}

/// Returns the numbers of the blocks that overlap a byte range.
pub fn find_blocks(range: &Range<u64>, block_bytes: u64) -> Range<u64> {
    if range.is_empty() { 0..0 } else { range.start / block_bytes..range.end.div_ceil(block_bytes) }
}

/// Writes a slice to a file. No range that `read` gets crosses a multiple of `block_bytes`.
pub async fn write_slice<F: Future<Output = Result<Bytes, Failure>>>(
    slice: &Slice,
    path: &Path,
    block_bytes: u64,
    read: impl Fn(Range<u64>) -> F,
) -> Result<(), Failure> {
    let mut requests = Vec::new();
    for range in &slice.ranges {
        for block in find_blocks(range, block_bytes) {
            let start = range.start.max(block * block_bytes);
            let end = range.end.min((block + 1) * block_bytes);
            requests.push(start..end);
        }
    }

    let mut file = File::create(path)?;
    file.write_all(&slice.header)?;
    let mut responses = stream::iter(requests).map(read).buffered(CONCURRENT_REQUESTS);
    while let Some(bytes) = responses.try_next().await? {
        file.write_all(&bytes)?;
    }
    Ok(())
}

/// Writes a slice of a job's upload to a file, from Kafka's blocks where they are intact. Returns
/// how many bytes came from the uploaded object instead.
pub async fn fetch_slice(
    store: &Arc<dyn Store>,
    plan: &Plan,
    slice: &Slice,
    path: &Path,
) -> Result<u64, Failure> {
    let upload = plan.upload()?;
    let reader = &UploadReader::new(store, &upload.object);
    if upload.block_sha256.is_empty() {
        reader.download(slice, path).await?;
        return Ok(slice.ranges.iter().map(|range| range.end - range.start).sum());
    }

    let bytes_from_object = &Cell::new(0);
    let read = |range: Range<u64>| async move {
        let number = range.start / upload.block_bytes;
        // Anybody in the cluster's network can write to Kafka, and Kafka can lose records.
        if let Some(block) = store.get(&keys::block(&plan.job, &number.to_string())).await?
            && upload.block_sha256.get(number as usize) == Some(&hash::digest(&block))
        {
            return Ok(block.slice(make_relative(&range, upload.block_range(number).start)));
        }
        bytes_from_object.update(|bytes| bytes + range.end - range.start);
        reader.read(range).await
    };
    write_slice(slice, path, upload.block_bytes, read).await?;
    Ok(bytes_from_object.get())
}

fn make_relative(range: &Range<u64>, origin: u64) -> Range<usize> {
    (range.start - origin) as usize..(range.end - origin) as usize
}

/// Lets the container parsers read an upload. It blocks, so it needs a thread outside the runtime.
pub struct BlockingReader {
    reader: UploadReader,
    runtime: Handle,
    buffer: Bytes,
    /// The position of `buffer` in the file.
    buffer_start: u64,
    remaining_requests: u32,
}

impl BlockingReader {
    /// After `max_requests`, reading fails as if the file were bad.
    pub fn new(reader: UploadReader, max_requests: u32) -> Self {
        let runtime = Handle::current();
        Self {
            reader,
            runtime,
            buffer: Bytes::new(),
            buffer_start: 0,
            remaining_requests: max_requests,
        }
    }

    fn fill_buffer(&mut self, range: &Range<u64>) -> Result<(), Failure> {
        if self.remaining_requests == 0 {
            return Err(Failure::bad_video("The index of the file has too many parts."));
        }
        self.remaining_requests -= 1;

        let end = range.end.max(range.start + READ_AHEAD_BYTES).min(self.size());
        self.buffer = self.runtime.block_on(self.reader.read(range.start..end))?;
        self.buffer_start = range.start;
        Ok(())
    }
}

impl ReadAt for BlockingReader {
    fn size(&self) -> u64 {
        self.reader.upload.size
    }

    fn read(&mut self, range: Range<u64>) -> io::Result<Vec<u8>> {
        if range.is_empty() {
            return Ok(Vec::new());
        }

        let buffer_end = self.buffer_start + self.buffer.len() as u64;
        if range.start < self.buffer_start || range.end > buffer_end {
            self.fill_buffer(&range).map_err(io::Error::other)?;
        }
        Ok(self.buffer[make_relative(&range, self.buffer_start)].to_vec())
    }

    fn read_many(&mut self, ranges: &[Range<u64>]) -> io::Result<Vec<Vec<u8>>> {
        let reader = &self.reader;
        let read = |range: Range<u64>| async move {
            if range.is_empty() {
                return Ok(Vec::new());
            }
            reader.read(range).await.map(Vec::from)
        };
        let responses = stream::iter(ranges.to_vec()).map(read).buffered(CONCURRENT_INDEX_REQUESTS);
        self.runtime.block_on(responses.try_collect()).map_err(io::Error::other)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_that_leads_out_of_its_directory_is_never_a_path() {
        assert_eq!(choose_file_name("up/../../a.MP4"), "source.mp4");
        assert_eq!(choose_file_name("a.mp4/../../b"), "source");
        assert_eq!(choose_file_name("a./b"), "source");
    }
}
