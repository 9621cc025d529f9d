//! `functions` manages the Python functions that recipes can name.

use std::path::Path;

use serde::Serialize;
use serde_json::json;
use vp_jobs::keys;
use vp_jobs::recipe::compute_function_version;
use vp_media::model::function::{FUNCTION_NAME_RULE, is_function_name};
use vp_store::Store;
use vp_transcode::archives::{PackError, PackedFunction, pack_function};
use vp_transcode::function::derive_name;

use super::archives::{find_python_version, upload};
use super::recipes::{abbreviate, open_store, read_catalog};
use crate::arguments::{FunctionsArguments, FunctionsCommand};
use crate::context::Context;
use crate::failure::{Exit, Failure};
use crate::terminal::Screen;
use crate::view::units::format_size;
use crate::view::{self, table::Table};

/// One row of `functions list`.
#[derive(Serialize)]
struct ListedFunction<'a> {
    name: &'a str,
    version: String,
    has_rows: bool,
    has_transform: bool,
    recipes: Vec<&'a str>,
}

pub async fn run(context: &Context, screen: &Screen, arguments: FunctionsArguments) -> Exit {
    let store = &context.store().await?;
    match arguments.command {
        FunctionsCommand::List => list(store, screen).await,
        FunctionsCommand::Add { directory, name, replace } => {
            let name = choose_name(&directory, name)?;
            // This reveals a wrong cluster before anything is downloaded.
            read_catalog(store).await?;
            let work = async {
                let packed = pack(context, &directory).await?;
                add(store, screen, &name, &packed, replace).await
            };
            screen.run_interruptibly(Box::pin(work), "the same command finishes the work").await
        }
        FunctionsCommand::Remove { name } => remove(store, screen, &name).await,
    }
}

async fn list(store: &Store, screen: &Screen) -> Exit {
    let catalog = read_catalog(store).await?;
    let mut rows = Vec::new();
    for (name, function) in &catalog.functions {
        rows.push(ListedFunction {
            name,
            version: compute_function_version(function),
            has_rows: function.interface.has_rows,
            has_transform: function.interface.has_transform,
            recipes: catalog.list_recipes_with(name),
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
    view::show(screen, &rows, &table.render(screen))
}

fn choose_name(directory: &Path, name: Option<String>) -> Result<String, Failure> {
    let default_name = derive_name(directory).map_err(Failure::file(directory))?;
    let name = name.unwrap_or(default_name);
    if is_function_name(&name) {
        return Ok(name);
    }
    Err(Failure::Setting(format!("function {name:?}: use --name with {FUNCTION_NAME_RULE}")))
}

async fn pack(context: &Context, directory: &Path) -> Result<PackedFunction, Failure> {
    pack_function(directory, find_python_version(context)).await.map_err(|error| match error {
        PackError::Invalid(error) => Failure::Setting(error.to_string()),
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
    let function = &packed.function;
    let catalog = read_catalog(store).await?;
    let outcome = match catalog.functions.get(name) {
        None => "added",
        Some(current) if current == function => "unchanged",
        Some(_) if may_replace => "replaced",
        Some(_) => {
            let problem = format!("there already is a function {name}");
            return Err(Failure::with_advice(problem, "add --replace, or choose another --name"));
        }
    };

    // The archives come first, so that no job can get a version whose files are missing.
    let packages_key = keys::function_archive(&function.packages_sha256);
    let packages_bytes = upload(store, &packed.packages, &packages_key, "packages").await?;
    let files_key = keys::function_archive(&function.code_sha256);
    let files_bytes = upload(store, &packed.code, &files_key, "files").await?;
    open_store(store)?.add_function(name, function).await?;

    let recipes = catalog.list_recipes_with(name);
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
    let output = json!({
        "name": name,
        "version": compute_function_version(function),
        "outcome": outcome,
        "files_bytes": files_bytes,
        "packages_bytes": packages_bytes,
        "recipes": recipes,
    });
    view::show(screen, &output, &text)
}

async fn remove(store: &Store, screen: &Screen, name: &str) -> Exit {
    if !read_catalog(store).await?.functions.contains_key(name) {
        return Err(Failure::missing("function", name, "vpctl functions list"));
    }
    open_store(store)?.remove_function(name).await?;

    let text = format!("function {name} is removed; jobs and batches that have begun keep it\n");
    view::show(screen, &json!({"name": name}), &text)
}
