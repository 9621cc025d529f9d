//! `captions` gives the workers the speech-to-text runtime and a model.

use serde_json::json;
use vp_jobs::records::Captions;
use vp_jobs::{hash, keys};
use vp_store::Store;
use vp_transcode::archives::pack_speech;

use super::archives::{find_python_version, upload};
use crate::arguments::{CaptionsArguments, CaptionsCommand};
use crate::context::Context;
use crate::failure::{Exit, Failure};
use crate::terminal::Screen;
use crate::view;

pub async fn run(context: &Context, screen: &Screen, arguments: CaptionsArguments) -> Exit {
    let store = &context.store().await?;
    let Store { objects, results, .. } = store;
    // Reading this first also reveals a wrong cluster before anything is downloaded.
    let current = objects.read::<Captions>(results, keys::CAPTIONS).await?;
    match arguments.command {
        CaptionsCommand::Show => show(screen, current.as_ref()),
        CaptionsCommand::Off => {
            objects.delete(results, keys::CAPTIONS).await?;
            objects.delete_all(results, &keys::speech_archive("")).await?;
            show(screen, None)
        }
        CaptionsCommand::On { model } => {
            let work = async { show(screen, Some(&turn_on(context, store, model).await?)) };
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

async fn turn_on(context: &Context, store: &Store, model: String) -> Result<Captions, Failure> {
    let archives = pack_speech(&model, find_python_version(context)).await.map_err(|error| {
        Failure::with_advice(error.to_string(), "`vpctl captions on --help` explains the model")
    })?;
    let digest = |path| hash::digest_file(path, None).map_err(Failure::file(path));
    let runtime_sha256 = digest(&archives.runtime)?;
    let model_sha256 = digest(&archives.model)?;
    upload(store, &archives.runtime, &keys::speech_archive(&runtime_sha256), "runtime").await?;
    let model_bytes =
        upload(store, &archives.model, &keys::speech_archive(&model_sha256), "model").await?;

    let captions = Captions { model, model_sha256, model_bytes, runtime_sha256 };
    let body = json!(captions).to_string().into();
    store.objects.put(&store.results, keys::CAPTIONS, body, "application/json").await?;
    Ok(captions)
}
