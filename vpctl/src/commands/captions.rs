//! `captions` gives the workers the speech-to-text runtime and a model.

use serde_json::json;
use vp_store::Store;
use vp_store::recipes::{captions, list_outdated};
use vp_transcode::archives::{OutdatedPackages, pack_speech};

use super::archives::{follow_uploads, render_outdated};
use crate::arguments::{CaptionsArguments, CaptionsCommand};
use crate::context::Context;
use crate::failure::{Exit, Failure};
use crate::terminal::Screen;
use crate::view;

pub async fn run(context: &Context, screen: &Screen, arguments: CaptionsArguments) -> Exit {
    let store = &context.store().await?;
    match arguments.command {
        CaptionsCommand::Show => {
            let model = captions::read(store).await?.map(|record| record.model);
            let mut outdated = list_outdated(store).await.unwrap_or_default();
            outdated.retain(|packages| packages.function.is_none());
            show(screen, model.as_deref(), &outdated)
        }
        CaptionsCommand::Off => {
            captions::turn_off(store).await?;
            show(screen, None, &[])
        }
        CaptionsCommand::On { model } => {
            let work = Box::pin(turn_on(store, screen, &model));
            screen.run_interruptibly(work, "the setting has not changed").await
        }
    }
}

fn show(screen: &Screen, model: Option<&str>, outdated: &[OutdatedPackages]) -> Exit {
    let text = match model {
        Some(model) => format!("captions are on, with {model}; the recipe `captions` makes them\n"),
        None => "captions are off; `vpctl captions on` turns them on\n".to_owned(),
    };
    let text = text + &render_outdated(outdated, screen);
    view::show(screen, &json!({"is_on": model.is_some(), "model": model}), &text)
}

async fn turn_on(store: &Store, screen: &Screen, model: &str) -> Exit {
    // This reveals a wrong cluster before anything is downloaded.
    captions::are_on(store).await?;

    let archives = pack_speech(model).await.map_err(|error| {
        Failure::with_advice(error.to_string(), "`vpctl captions on --help` explains the model")
    })?;
    let record = archives.describe(model).map_err(Failure::file(&archives.model))?;
    captions::turn_on(store, &record, &archives, &follow_uploads()).await?;
    show(screen, Some(model), &[])
}
