//! `recipes` manages the recipes in the cluster bucket.

use std::path::Path;

use serde::Serialize;
use serde_json::json;
use vp_jobs::recipe::{self, RecipeSource, is_recipe_name};
use vp_store::recipes::{Catalog, CatalogEntry};
use vp_store::{ClusterStore, Store};

use crate::arguments::{Format, RecipesArguments, RecipesCommand};
use crate::context::Context;
use crate::failure::{Exit, Failure};
use crate::terminal::{Screen, confirm_deletion};
use crate::view::{self, table::Table};

/// One row of `recipes list`.
#[derive(Serialize)]
struct ListedRecipe<'a> {
    #[serde(flatten)]
    entry: &'a CatalogEntry,
    origin: &'static str,
}

pub async fn run(context: &Context, screen: &Screen, arguments: RecipesArguments) -> Exit {
    match arguments.command {
        RecipesCommand::List => list(&context.store().await?, screen).await,
        RecipesCommand::Show { name } => show(&context.store().await?, screen, &name).await,
        RecipesCommand::Add { file, replace } => {
            let source = read_file(&file)?;
            add(&context.store().await?, screen, &source, replace).await
        }
        RecipesCommand::Remove { name, yes } => {
            confirm_deletion(screen, &format!("This removes the recipe {name}."), yes).await?;
            remove(&context.store().await?, screen, &name).await
        }
        RecipesCommand::DeleteDamaged => delete_damaged(&context.store().await?, screen).await,
        RecipesCommand::Schema => {
            screen.print_data(&format!("{:#}", recipe::schema().as_value()));
            Ok(0)
        }
    }
}

/// Returns the current version of a recipe. A wrong name is a [`Failure::Usage`].
pub async fn find_version(store: &Store, name: &str) -> Result<String, Failure> {
    check_name(name).map_err(Failure::Usage)?;
    Ok(ClusterStore::open(store)?.find_current(name).await?.version)
}

/// Shortens a version for people, as Git does with a commit's hash.
pub fn abbreviate(version: &str) -> &str {
    version.get(..8).unwrap_or(version)
}

async fn list(store: &Store, screen: &Screen) -> Exit {
    let catalog = ClusterStore::open(store)?.read_catalog().await?;
    let rows: Vec<_> = catalog
        .list()
        .into_iter()
        .map(|entry| ListedRecipe { entry, origin: describe_origin(&catalog, &entry.name) })
        .collect();

    let table = Table::new(&rows)
        .column("RECIPE", |row| &row.entry.name)
        .column("ORIGIN", |row| row.origin)
        .column("VERSION", |row| abbreviate(&row.entry.version))
        .column("SUMMARY", |row| &row.entry.summary);
    view::show(screen, &rows, &table.render(screen))
}

fn describe_origin(catalog: &Catalog, name: &str) -> &'static str {
    if !catalog.is_added(name) {
        "shipped"
    } else if catalog.is_shipped(name) {
        "override"
    } else {
        "added"
    }
}

/// Does not parse the recipe, so that one which a rollback has made invalid can still be corrected.
async fn show(store: &Store, screen: &Screen, name: &str) -> Exit {
    let recipes = ClusterStore::open(store)?;
    let CatalogEntry { summary, version, .. } = recipes.find_current(name).await?;
    let yaml = recipes.read_recipe_source(name, &version).await?.yaml;
    if screen.format == Format::Json {
        let output = json!({"name": name, "summary": summary, "version": version, "yaml": yaml});
        return view::show(screen, &output, "");
    }

    // `view::show` would add options to a comment that mentions a command.
    screen.print_text(&view::render_lines("", yaml.lines()));
    Ok(0)
}

fn read_file(file: &Path) -> Result<RecipeSource, Failure> {
    let source = RecipeSource::read(file).map_err(|error| Failure::Usage(error.to_string()))?;
    check_name(&source.name)
        .map_err(|problem| Failure::Usage(format!("{problem}; rename {}", file.display())))?;
    Ok(source)
}

async fn add(store: &Store, screen: &Screen, source: &RecipeSource, may_replace: bool) -> Exit {
    let name = &source.name;
    let (version, outcome) = ClusterStore::open(store)?.add_recipe(source, may_replace).await?;
    let text = format!("recipe {name} is {outcome}; `vpctl submit FILE --recipe {name}` uses it\n");
    view::show(screen, &json!({"name": name, "version": version, "outcome": outcome}), &text)
}

async fn remove(store: &Store, screen: &Screen, name: &str) -> Exit {
    let is_shipped = ClusterStore::open(store)?.remove_recipe(name).await?;
    let state = if is_shipped { "the shipped one again" } else { "removed" };
    let text = format!("recipe {name} is {state}; jobs and batches that have begun keep theirs\n");
    view::show(screen, &json!({"name": name, "is_shipped": is_shipped}), &text)
}

async fn delete_damaged(store: &Store, screen: &Screen) -> Exit {
    let is_deleted = ClusterStore::open(store)?.delete_damaged_catalog().await?;
    let text = if is_deleted {
        "the damaged catalog is deleted; run `vpctl cloud up` or `vpctl dev up`, and add your \
         own functions and recipes again\n"
    } else {
        "the catalog is not damaged: nothing to delete\n"
    };
    view::show(screen, &json!({"is_deleted": is_deleted}), text)
}

fn check_name(name: &str) -> Result<(), String> {
    if is_recipe_name(name) {
        return Ok(());
    }
    Err(format!("recipe {name:?}: lower-case letters, digits and - are allowed; 40 at most"))
}
