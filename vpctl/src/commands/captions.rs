//! `captions`: gives the workers the recognizer and a model (docs/using/captions.md).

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
use crate::terminal::{Screen, bytes_bar};
use crate::view;

/// The version of Python in the image. The recognizer is compiled for one version.
const IMAGE_PYTHON: &str = "3.13";
const FILES: [(&str, &str); 3] = [
    ("prepare.py", include_str!("../../../pipeline/captions/prepare.py")),
    ("convert_model.py", include_str!("../../../pipeline/captions/convert_model.py")),
    ("requirements.txt", include_str!("../../../pipeline/captions/requirements.txt")),
];

struct Archives {
    recognizer: PathBuf,
    model: PathBuf,
}

pub async fn captions(context: &Context, screen: &Screen, arguments: CaptionsArguments) -> Exit {
    let pipeline = &context.pipeline().await?;
    let Pipeline { store, results, .. } = pipeline;
    // Also finds a wrong cluster before anything is downloaded.
    let current = store.read::<Captions>(results, keys::CAPTIONS).await?;
    match arguments.command {
        CaptionsCommand::Show => show(screen, current.as_ref()),
        CaptionsCommand::Off => {
            store.delete(results, keys::CAPTIONS).await?;
            store.delete_all(results, &keys::archive("")).await?;
            show(screen, None)
        }
        CaptionsCommand::On { model } => {
            let region = context.region_of_cluster().map(|region| region.record());
            let has_image = region.ok().is_none_or(|region| region.machines);
            let work = async { show(screen, Some(&turn_on(pipeline, model, has_image).await?)) };
            screen.interruptible(work, "the setting has not changed").await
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

/// `has_image`: the workers boot the image. Otherwise they are processes of this machine.
async fn turn_on(pipeline: &Pipeline, model: String, has_image: bool) -> Result<Captions, Failure> {
    let archives = prepare(&model, has_image).await?;
    let (runtime_sha256, _) = upload(pipeline, &archives.recognizer, "recognizer").await?;
    let (model_sha256, model_bytes) = upload(pipeline, &archives.model, "model").await?;
    let captions = Captions { model, model_sha256, model_bytes, runtime_sha256 };
    let body = json!(captions).to_string().into();
    pipeline.store.put(&pipeline.results, keys::CAPTIONS, body, "application/json").await?;
    Ok(captions)
}

/// The script prints its progress and its errors itself.
async fn prepare(model: &str, has_image: bool) -> Result<Archives, Failure> {
    let directory = tempfile::tempdir().map_err(Failure::file(&std::env::temp_dir()))?;
    for (name, text) in FILES {
        std::fs::write(directory.path().join(name), text)
            .map_err(Failure::file(directory.path()))?;
    }
    let mut python = Command::new("python3");
    python
        .arg(directory.path().join(FILES[0].0))
        .arg(model)
        .args(has_image.then_some(IMAGE_PYTHON));
    let started = python.stdout(Stdio::piped()).kill_on_drop(true).spawn().map_err(|error| {
        Failure::not_now(format!("python3 cannot be started: {error}"), "install python3-venv")
    })?;
    let printed = started.wait_with_output().await.map(|ended| ended.stdout).unwrap_or_default();
    let printed = String::from_utf8_lossy(&printed);
    let Some((recognizer, model)) = printed.trim_end().split_once('\n') else {
        let next = "the lines above say why; `vpctl captions on --help` explains the model";
        return Err(Failure::not_now("the recognizer or the model cannot be prepared", next));
    };
    Ok(Archives { recognizer: recognizer.into(), model: model.into() })
}

/// Uploads an archive unless S3 has it. Returns its hash and its size.
async fn upload(pipeline: &Pipeline, path: &Path, label: &str) -> Result<(String, u64), Failure> {
    let Pipeline { store, results, .. } = pipeline;
    let bytes = path.metadata().map_err(Failure::file(path))?.len();
    let sha256 = hash::of_file(path, None).map_err(Failure::file(path))?;
    let key = keys::archive(&sha256);
    match store.head(results, &key).await {
        Err(StoreError::NotFound { .. }) => {
            let bar = bytes_bar(&MultiProgress::new(), label, bytes);
            bar.set_message("uploading");
            let kind = "application/gzip";
            let mut progress = |sent| bar.set_position(sent);
            store.upload_file(results, &key, path, kind, &BTreeMap::new(), &mut progress).await?;
            bar.finish_and_clear();
        }
        found => drop(found?),
    }
    Ok((sha256, bytes))
}
