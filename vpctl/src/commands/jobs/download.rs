//! Downloads the outputs of a job, and verifies them.

use std::path::Path;

use vp_jobs::hash;
use vp_jobs::records::Output;
use vp_store::Store;
use vp_store::jobs::Job;

use crate::failure::Failure;

/// Downloads the outputs of a job into `directory`, and returns their paths.
///
/// # Errors
/// Fails if a SHA-256 differs, or if a file of the same name has other content, because that file
/// may be the source video.
pub async fn download(store: &Store, job: &Job, directory: &Path) -> Result<Vec<String>, Failure> {
    let Job { job: id, outputs, .. } = job;
    for output in outputs {
        let path = directory.join(check_file_name(&output.name)?);
        if path.exists() && hash_like(output, &path).await? != output.sha256 {
            let advice = format!("use another directory: `vpctl jobs fetch {id} --output DIR`");
            return Err(Failure::with_advice(format!("{} exists already", path.display()), advice));
        }
    }

    tokio::fs::create_dir_all(directory).await.map_err(Failure::file(directory))?;
    let mut paths = Vec::new();
    for output in outputs {
        let path = directory.join(check_file_name(&output.name)?);
        // The file gets its name after the verification, so an existing file is complete.
        let partial = directory.join(format!(".{}.partial", output.name));
        store.objects.get_to_file(&store.results, &output.key, None, &partial).await?;

        let sha256 = hash_like(output, &partial).await?;
        if sha256 != output.sha256 {
            tokio::fs::remove_file(&partial).await.map_err(Failure::file(&partial))?;
            let reason = format!("its SHA-256 is {sha256}, the job has recorded {}", output.sha256);
            let object = format!("s3://{}/{}", store.results, output.key);
            return Err(Failure::malformed(object, reason));
        }
        tokio::fs::rename(&partial, &path).await.map_err(Failure::file(&path))?;
        paths.push(path.display().to_string());
    }
    Ok(paths)
}

/// Hashes a file in the way in which `output` was hashed.
async fn hash_like(output: &Output, path: &Path) -> Result<String, Failure> {
    let file = path.to_owned();
    let part_bytes = output.part_bytes;
    let digest = tokio::task::spawn_blocking(move || hash::digest_file(&file, part_bytes)).await;
    digest.map_err(std::io::Error::other).flatten().map_err(Failure::file(path))
}

/// Refuses a name that would be outside the directory.
fn check_file_name(name: &str) -> Result<&str, Failure> {
    if name.is_empty() || name == "." || name == ".." || name.contains(['/', '\\', '\0']) {
        return Err(Failure::malformed(
            "the list of outputs",
            format!("{name:?} is not a file name"),
        ));
    }
    Ok(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_output_cannot_name_a_file_outside_the_directory() {
        for wrong in ["../x", "a/b", "..", ""] {
            assert!(check_file_name(wrong).is_err(), "{wrong}");
        }
        assert_eq!(check_file_name("360p.mp4").expect("a name"), "360p.mp4");
    }
}
