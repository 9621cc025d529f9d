//! `functions` manages the Python functions that recipes can name.

use std::path::Path;

use serde::Serialize;
use serde_json::json;
use vp_jobs::recipe::compute_function_version;
use vp_media::model::function::{FUNCTION_NAME_RULE, is_function_name};
use vp_store::recipes::{AddedFunction, add_function, list_outdated};
use vp_store::{ClusterStore, Store};
use vp_transcode::archives::{PackError, PackedFunction, pack_function};
use vp_transcode::function::derive_name;

use super::archives::{follow_uploads, render_outdated};
use super::recipes::abbreviate;
use crate::arguments::{FunctionsArguments, FunctionsCommand};
use crate::context::Context;
use crate::failure::{Exit, Failure};
use crate::terminal::{Screen, confirm_deletion};
use crate::view::units::format_size;
use crate::view::{self, table::Table};

/// One row of `functions list`.
#[derive(Serialize)]
struct ListedFunction<'a> {
    name: &'a str,
    version: String,
    has_rows: bool,
    has_transform: bool,
    recipes: Vec<String>,
    /// It is unknown to somebody who cannot read the results bucket.
    is_outdated: Option<bool>,
}

pub async fn run(context: &Context, screen: &Screen, arguments: FunctionsArguments) -> Exit {
    let store = &context.store().await?;
    match arguments.command {
        FunctionsCommand::List => list(store, screen).await,
        FunctionsCommand::Add { directory, name, replace } => {
            let name = choose_name(&directory, name)?;
            // This reveals a wrong cluster before anything is downloaded.
            ClusterStore::open(store)?.read_catalog().await?;
            let work = async {
                let packed = pack(&directory).await?;
                add(store, screen, &name, &packed, replace).await
            };
            screen.run_interruptibly(Box::pin(work), "the same command finishes the work").await
        }
        FunctionsCommand::Remove { name, yes } => {
            confirm_deletion(screen, &format!("This removes the function {name}."), yes).await?;
            remove(store, screen, &name).await
        }
    }
}

async fn list(store: &Store, screen: &Screen) -> Exit {
    let catalog = ClusterStore::open(store)?.read_catalog().await?;
    let outdated = list_outdated(store).await.ok();
    let mut rows = Vec::new();
    for (name, function) in &catalog.functions {
        rows.push(ListedFunction {
            name,
            version: compute_function_version(function),
            has_rows: function.interface.has_rows,
            has_transform: function.interface.has_transform,
            recipes: catalog.list_recipes_with(name),
            is_outdated: outdated.as_ref().map(|outdated| {
                outdated.iter().any(|packages| packages.function.as_ref() == Some(name))
            }),
        });
    }
    if rows.is_empty() {
        return view::show(screen, &rows, "no functions; `vpctl functions add DIR` adds one\n");
    }

    let table = Table::new(&rows)
        .column("FUNCTION", |row| row.name)
        .column("VERSION", |row| abbreviate(&row.version))
        .column("DEFINES", |row| match (row.has_rows, row.has_transform) {
            (true, true) => "rows, transform",
            (true, false) => "rows",
            (false, _) => "transform",
        })
        .column("RECIPES", |row| row.recipes.join(", "));
    let text = table.render(screen) + &render_outdated(&outdated.unwrap_or_default(), screen);
    view::show(screen, &rows, &text)
}

fn choose_name(directory: &Path, name: Option<String>) -> Result<String, Failure> {
    let default_name = derive_name(directory).map_err(Failure::file(directory))?;
    let name = name.unwrap_or(default_name);
    if is_function_name(&name) {
        return Ok(name);
    }
    Err(Failure::Usage(format!("function {name:?}: use --name with {FUNCTION_NAME_RULE}")))
}

async fn pack(directory: &Path) -> Result<PackedFunction, Failure> {
    pack_function(directory).await.map_err(|error| match error {
        PackError::Invalid(error) => Failure::Usage(error.to_string()),
        error => Failure::with_advice(error.to_string(), "correct that, and repeat the command"),
    })
}

async fn add(
    store: &Store,
    screen: &Screen,
    name: &str,
    packed: &PackedFunction,
    may_replace: bool,
) -> Exit {
    let added = add_function(store, name, packed, may_replace, &follow_uploads()).await?;
    let AddedFunction { outcome, files_bytes, packages_bytes, ref recipes, .. } = added;

    let usage = if recipes.is_empty() {
        "name it in a recipe, and store that with `vpctl recipes add FILE`".to_owned()
    } else {
        format!("new uploads and batches use it in these recipes: {}", recipes.join(", "))
    };
    let text = format!(
        "function {name} is {outcome}, with {} of files and {} of packages\n{usage}\n",
        format_size(files_bytes),
        format_size(packages_bytes)
    );
    view::show(screen, &added, &text)
}

async fn remove(store: &Store, screen: &Screen, name: &str) -> Exit {
    ClusterStore::open(store)?.remove_function(name).await?;

    let text =
        format!("function {name} is removed; running jobs and batches keep it, retries do not\n");
    view::show(screen, &json!({"name": name}), &text)
}
