//! `captions` gives the workers the speech-to-text runtime and a model.

use std::collections::BTreeMap;
use std::path::Path;

use indicatif::MultiProgress;
use serde_json::json;
use vp_cloud::s3::StoreError;
use vp_jobs::records::Captions;
use vp_jobs::{hash, keys};
use vp_transcode::speech_model;

use crate::arguments::{CaptionsArguments, CaptionsCommand};
use crate::context::{Context, Pipeline};
use crate::failure::{Exit, Failure};
use crate::terminal::{Screen, add_bytes_bar};
use crate::view;

/// The runtime is compiled for one version of Python, so it must match that of the machine image.
const IMAGE_PYTHON: &str = "3.13";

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
    let python_version = has_image.then_some(IMAGE_PYTHON);
    let archives = speech_model::prepare(&model, python_version).await.map_err(|error| {
        Failure::with_advice(error.to_string(), "`vpctl captions on --help` explains the model")
    })?;
    let (runtime_sha256, _) = upload(pipeline, &archives.runtime, "runtime").await?;
    let (model_sha256, model_bytes) = upload(pipeline, &archives.model, "model").await?;

    let captions = Captions { model, model_sha256, model_bytes, runtime_sha256 };
    let body = json!(captions).to_string().into();
    pipeline.store.put(&pipeline.results, keys::CAPTIONS, body, "application/json").await?;
    Ok(captions)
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
