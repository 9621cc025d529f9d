//! A store whose objects are files.

use std::fs::{self, File, Metadata, Permissions};
use std::io::{self, ErrorKind, Write};
use std::ops::Range;
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};

use async_trait::async_trait;
use bytes::Bytes;
use tempfile::{NamedTempFile, TempDir};
use tokio::task::yield_now;
use vp_common::files::allow_missing;
use vp_jobs::input::Upload;
use vp_media::container::ReadAt;

use crate::failure::Failure;
use crate::store::Store;

/// Keeps each object in the file that its key names. Its calls block, because a write on another
/// thread could outlive a cancelled job, and recreate the directory after its removal.
#[derive(Debug)]
pub struct DirectoryStore {
    root: PathBuf,
}

impl DirectoryStore {
    /// `root` must exist, and the caller removes it in the end.
    pub fn new(root: &Path) -> Self {
        Self { root: root.to_owned() }
    }

    /// The file of an object.
    pub fn path(&self, key: &str) -> PathBuf {
        self.root.join(key)
    }

    /// The symbolic link to an upload.
    pub fn upload_path(&self, upload: &Upload) -> PathBuf {
        self.root.join(&upload.bucket).join(&upload.key)
    }

    /// Makes a file an upload without copying it. Each call gives another upload.
    pub(super) fn link_upload(&self, video: &Path, owner: &str) -> io::Result<Upload> {
        let metadata = video.metadata()?;
        let upload = Upload {
            bucket: self.create_unique_directory("uploads-")?,
            key: format!("{owner}/{}", video.file_name().unwrap_or_default().display()),
            etag: derive_etag(&metadata),
            size: metadata.len(),
        };

        self.link(&format!("{}/{}", upload.bucket, upload.key), video)?;
        Ok(upload)
    }

    /// Makes a file an object without copying it.
    pub(super) fn link(&self, key: &str, file: &Path) -> io::Result<()> {
        let path = self.path(key);
        create_parent(&path)?;
        // Two functions can have the same packages.
        if path.is_symlink() {
            fs::remove_file(&path)?;
        }
        symlink(fs::canonicalize(file)?, path)
    }

    /// Returns the name of the new directory.
    fn create_unique_directory(&self, prefix: &str) -> io::Result<String> {
        let path = TempDir::with_prefix_in(prefix, &self.root)?.keep();
        Ok(path.file_name().unwrap_or_default().display().to_string())
    }

    /// Writes a temporary file that can be renamed to the file of `key`.
    fn stage(&self, key: &str, body: &[u8]) -> io::Result<NamedTempFile> {
        create_parent(&self.path(key))?;
        // Outputs are handed to the user, so only the umask should restrict them.
        let permissions = Permissions::from_mode(0o666);
        let mut file = tempfile::Builder::new().permissions(permissions).tempfile_in(&self.root)?;
        file.write_all(body)?;
        Ok(file)
    }
}

#[async_trait]
impl Store for DirectoryStore {
    async fn get(&self, key: &str) -> Result<Option<Bytes>, Failure> {
        Ok(allow_missing(fs::read(self.path(key)))?.map(Bytes::from))
    }

    async fn get_range(&self, key: &str, range: Range<u64>) -> Result<Bytes, Failure> {
        let file = allow_missing(File::open(self.path(key)))?;
        let file = file.filter(|file| file.metadata().is_ok_and(|own| own.len() >= range.end));
        Ok(file.ok_or_else(|| Failure::missing(key))?.read(range)?.into())
    }

    async fn download(&self, key: &str, path: &Path) -> Result<bool, Failure> {
        Ok(allow_missing(fs::copy(self.path(key), path))?.is_some())
    }

    async fn put(&self, key: &str, body: Bytes, _content_type: &str) -> Result<(), Failure> {
        // Without this, a long series of writes would keep Ctrl-C from being noticed.
        yield_now().await;
        self.stage(key, &body)?.persist(self.path(key)).map_err(io::Error::from)?;
        Ok(())
    }

    async fn create(&self, key: &str, body: Bytes, _content_type: &str) -> Result<bool, Failure> {
        yield_now().await;
        match self.stage(key, &body)?.persist_noclobber(self.path(key)).map_err(io::Error::from) {
            Ok(_) => Ok(true),
            Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    async fn list(&self, prefix: &str) -> Result<Vec<String>, Failure> {
        let mut keys = Vec::new();
        let mut directories = vec![prefix.trim_end_matches(|char| char != '/').to_owned()];
        while let Some(directory) = directories.pop() {
            let Some(entries) = allow_missing(fs::read_dir(self.path(&directory)))? else {
                continue;
            };
            for entry in entries {
                let entry = entry?;
                let key = format!("{directory}{}", entry.file_name().display());
                if entry.file_type()?.is_dir() {
                    directories.push(key + "/");
                } else if key.starts_with(prefix) {
                    keys.push(key);
                }
            }
        }
        keys.sort();
        Ok(keys)
    }

    async fn delete_all(&self, prefix: &str) -> Result<(), Failure> {
        self.delete(&self.list(prefix).await?).await
    }

    async fn delete(&self, keys: &[String]) -> Result<(), Failure> {
        for key in keys {
            allow_missing(fs::remove_file(self.path(key)))?;
        }
        Ok(())
    }

    async fn begin_multipart(&self, _key: &str, _content_type: &str) -> Result<String, Failure> {
        Ok(self.create_unique_directory("parts-")?)
    }

    /// A part is an object of its own, and its key serves as its ETag.
    async fn put_part(
        &self,
        _key: &str,
        id: &str,
        index: u64,
        body: Bytes,
    ) -> Result<String, Failure> {
        let part_key = format!("{id}/{index}");
        self.put(&part_key, body, "").await?;
        Ok(part_key)
    }

    async fn complete_multipart(
        &self,
        key: &str,
        id: &str,
        etags: Vec<String>,
    ) -> Result<(), Failure> {
        if self.path(key).exists() && !self.path(id).exists() {
            return Ok(());
        }

        let mut joined = self.stage(key, &[])?;
        for part_key in etags {
            io::copy(&mut File::open(self.path(&part_key))?, joined.as_file_mut())?;
            yield_now().await;
        }
        joined.persist(self.path(key)).map_err(io::Error::from)?;
        Ok(fs::remove_dir_all(self.path(id))?)
    }

    async fn read_upload(
        &self,
        upload: &Upload,
        range: Range<u64>,
    ) -> Result<Option<Bytes>, Failure> {
        yield_now().await;
        let Some(path) = self.find_local_upload(upload) else { return Ok(None) };
        Ok(Some(File::open(path)?.read(range)?.into()))
    }

    fn find_local_upload(&self, upload: &Upload) -> Option<PathBuf> {
        let path = self.upload_path(upload);
        let is_unchanged = derive_etag(&path.metadata().ok()?) == upload.etag;
        is_unchanged.then_some(path)
    }
}

/// Like a web server, this trusts size and time, because a hash would have to read the entire file.
fn derive_etag(metadata: &Metadata) -> String {
    format!("{}-{}.{}", metadata.len(), metadata.mtime(), metadata.mtime_nsec())
}

fn create_parent(path: &Path) -> io::Result<()> {
    path.parent().map_or(Ok(()), fs::create_dir_all)
}
