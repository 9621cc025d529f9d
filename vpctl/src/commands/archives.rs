//! What `captions` and `functions` share to give the workers Python packages and files.

use std::collections::BTreeMap;
use std::path::Path;

use indicatif::MultiProgress;
use vp_aws::s3::StoreError;
use vp_store::Store;

use crate::context::Context;
use crate::failure::Failure;
use crate::terminal::add_bytes_bar;

/// Packages are compiled for one version of Python, so this must match that of the machine image.
const IMAGE_PYTHON: &str = "3.13";

/// Returns the workers' version of Python, or `None` if they are processes of this computer.
pub fn find_python_version(context: &Context) -> Option<&'static str> {
    let has_image = context.cluster_region().map_or(true, |region| region.has_machines);
    has_image.then_some(IMAGE_PYTHON)
}

/// Uploads an archive unless S3 has it, and returns its size. `key` must contain its hash.
pub async fn upload(store: &Store, path: &Path, key: &str, label: &str) -> Result<u64, Failure> {
    let Store { objects, results, .. } = store;
    let bytes = path.metadata().map_err(Failure::file(path))?.len();
    match objects.head(results, key).await {
        Ok(_) => return Ok(bytes),
        Err(StoreError::NotFound { .. }) => {}
        Err(error) => return Err(error.into()),
    }

    let bar = add_bytes_bar(&MultiProgress::new(), label, bytes);
    bar.set_message("uploading");
    let content_type = "application/octet-stream";
    let mut progress = |sent| bar.set_position(sent);
    objects.upload_file(results, key, path, content_type, &BTreeMap::new(), &mut progress).await?;
    bar.finish_and_clear();
    Ok(bytes)
}
