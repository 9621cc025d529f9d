//! `captions` gives the workers the speech-to-text runtime and a model.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use indicatif::MultiProgress;
use serde_json::json;
use tokio::process::Command;
use vp_cloud::s3::StoreError;
use vp_jobs::records::Captions;
use vp_jobs::{hash, keys};

use crate::arguments::{CaptionsArguments, CaptionsCommand};
use crate::context::{Context, Pipeline};
use crate::failure::{Exit, Failure};
use crate::terminal::{Screen, add_bytes_bar};
use crate::view;

/// The runtime is compiled for one version of Python, so it must match that of the machine image.
const IMAGE_PYTHON: &str = "3.13";
const SCRIPT_FILES: [(&str, &str); 3] = [
    ("prepare.py", include_str!("../../../pipeline/captions/prepare.py")),
    ("convert_model.py", include_str!("../../../pipeline/captions/convert_model.py")),
    ("requirements.txt", include_str!("../../../pipeline/captions/requirements.txt")),
];

struct Archives {
    runtime: PathBuf,
    model: PathBuf,
}

pub async fn run(context: &Context, screen: &Screen, arguments: CaptionsArguments) -> Exit {
    let pipeline = &context.pipeline().await?;
    let Pipeline { store, results, .. } = pipeline;
    // Reading this first also reveals a wrong cluster before anything is downloaded.
    let current = store.read::<Captions>(results, keys::CAPTIONS).await?;
    match arguments.command {
        CaptionsCommand::Show => show(screen, current.as_ref()),
        CaptionsCommand::Off => {
            store.delete(results, keys::CAPTIONS).await?;
            store.delete_all(results, &keys::archive("")).await?;
            show(screen, None)
        }
        CaptionsCommand::On { model } => {
            let has_image = context.cluster_region().map_or(true, |region| region.has_machines);
            let work = async { show(screen, Some(&turn_on(pipeline, model, has_image).await?)) };
            screen.run_interruptibly(work, "the setting has not changed").await
        }
    }
}

fn show(screen: &Screen, captions: Option<&Captions>) -> Exit {
    let model = captions.map(|captions| &captions.model);
    let text = match model {
        Some(model) => format!("captions are on, with {model}; the recipe `captions` makes them\n"),
        None => "captions are off; `vpctl captions on` turns them on\n".to_owned(),
    };
    view::show(screen, &json!({"is_on": model.is_some(), "model": model}), &text)
}

/// `has_image` says whether workers boot the machine image, or are processes of this computer.
async fn turn_on(pipeline: &Pipeline, model: String, has_image: bool) -> Result<Captions, Failure> {
    let archives = prepare(&model, has_image).await?;
    let (runtime_sha256, _) = upload(pipeline, &archives.runtime, "runtime").await?;
    let (model_sha256, model_bytes) = upload(pipeline, &archives.model, "model").await?;

    let captions = Captions { model, model_sha256, model_bytes, runtime_sha256 };
    let body = json!(captions).to_string().into();
    pipeline.store.put(&pipeline.results, keys::CAPTIONS, body, "application/json").await?;
    Ok(captions)
}

/// Runs `prepare.py`, which reports its progress and errors itself, and prints the paths of the two
/// archives.
async fn prepare(model: &str, has_image: bool) -> Result<Archives, Failure> {
    let directory = tempfile::tempdir().map_err(Failure::file(&std::env::temp_dir()))?;
    for (name, text) in SCRIPT_FILES {
        std::fs::write(directory.path().join(name), text)
            .map_err(Failure::file(directory.path()))?;
    }

    let mut python = Command::new("python3");
    python
        .arg(directory.path().join("prepare.py"))
        .arg(model)
        .args(has_image.then_some(IMAGE_PYTHON));
    let child = python.stdout(Stdio::piped()).kill_on_drop(true).spawn().map_err(|error| {
        Failure::with_advice(format!("python3 cannot be started: {error}"), "install python3-venv")
    })?;

    let stdout = child.wait_with_output().await.map(|output| output.stdout).unwrap_or_default();
    let stdout = String::from_utf8_lossy(&stdout);
    let Some((runtime, model)) = stdout.trim_end().split_once('\n') else {
        let advice = "the lines above say why; `vpctl captions on --help` explains the model";
        return Err(Failure::with_advice(
            "the speech-to-text runtime or the model cannot be prepared",
            advice,
        ));
    };
    Ok(Archives { runtime: runtime.into(), model: model.into() })
}

/// Uploads an archive unless S3 has it. Returns its hash and its size.
async fn upload(pipeline: &Pipeline, path: &Path, label: &str) -> Result<(String, u64), Failure> {
    let Pipeline { store, results, .. } = pipeline;
    let bytes = path.metadata().map_err(Failure::file(path))?.len();
    let sha256 = hash::digest_file(path, None).map_err(Failure::file(path))?;
    let key = keys::archive(&sha256);

    match store.head(results, &key).await {
        Err(StoreError::NotFound { .. }) => {
            let bar = add_bytes_bar(&MultiProgress::new(), label, bytes);
            bar.set_message("uploading");
            let content_type = "application/gzip";
            let mut progress = |sent| bar.set_position(sent);
            store
                .upload_file(results, &key, path, content_type, &BTreeMap::new(), &mut progress)
                .await?;
            bar.finish_and_clear();
        }
        Err(error) => return Err(error.into()),
        Ok(_) => {}
    }
    Ok((sha256, bytes))
}
