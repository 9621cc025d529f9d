//! `recipes` manages the recipes in the cluster bucket, and `submit` and `batch` find them here.

use std::path::Path;

use serde::Serialize;
use serde_json::json;
use vp_deploy::recipes::RecipeStore;
use vp_jobs::catalog::{Catalog, CatalogEntry};
use vp_jobs::recipe::{self, RecipeSource, is_recipe_name};
use vp_jobs::{Recipe, keys};
use vp_store::Store;

use crate::arguments::{Format, RecipesArguments, RecipesCommand};
use crate::context::Context;
use crate::failure::{Exit, Failure};
use crate::terminal::Screen;
use crate::view::{self, table::Table};

/// The recipe that a new job gets under a name.
pub struct CurrentRecipe {
    pub version: String,
    pub recipe: Recipe,
}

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
        RecipesCommand::Remove { name } => remove(&context.store().await?, screen, &name).await,
        RecipesCommand::Schema => {
            screen.print_data(&format!("{:#}", recipe::schema().as_value()));
            Ok(0)
        }
    }
}

/// Returns the current version of a recipe. A wrong name is a [`Failure::Usage`].
pub async fn find_version(store: &Store, name: &str) -> Result<String, Failure> {
    Ok(find_entry(store, name).await?.version)
}

/// Fetches and parses the current version of a recipe.
pub async fn load(store: &Store, name: &str) -> Result<CurrentRecipe, Failure> {
    let entry = find_entry(store, name).await?;
    let recipe = fetch_source(store, &entry).await?.parse().map_err(|error| {
        let advice = "use the `vpctl` of the cluster's release, or replace the recipe";
        Failure::with_advice(error.to_string(), advice)
    })?;
    Ok(CurrentRecipe { version: entry.version, recipe })
}

async fn find_entry(store: &Store, name: &str) -> Result<CatalogEntry, Failure> {
    check_name(name).map_err(Failure::Usage)?;
    let catalog = read_catalog(store).await?;
    catalog.find(name).cloned().map_err(|error| Failure::Usage(error.to_string()))
}

async fn fetch_source(store: &Store, entry: &CatalogEntry) -> Result<RecipeSource, Failure> {
    let RecipeStore { store: objects, bucket } = open_store(store)?;
    objects.read(bucket, &keys::recipe(&entry.version)).await?.ok_or_else(|| {
        let problem = format!("recipe {} was deleted from the bucket {bucket}", entry.name);
        Failure::with_advice(problem, "store it again with `vpctl recipes add FILE`")
    })
}

/// Shortens a version for people, as Git does with a commit's hash.
pub fn abbreviate(version: &str) -> &str {
    version.get(..8).unwrap_or(version)
}

async fn list(store: &Store, screen: &Screen) -> Exit {
    let catalog = read_catalog(store).await?;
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
    let entry = find_entry(store, name).await?;
    let yaml = fetch_source(store, &entry).await?.yaml;
    if screen.format == Format::Json {
        let CatalogEntry { summary, version, .. } = entry;
        let output = json!({"name": name, "summary": summary, "version": version, "yaml": yaml});
        return view::show(screen, &output, "");
    }

    // `view::show` would add options to a comment that mentions a command.
    screen.print_text(&view::render_lines("", yaml.lines()));
    Ok(0)
}

fn read_file(file: &Path) -> Result<RecipeSource, Failure> {
    let source = RecipeSource::read(file).map_err(|error| Failure::Setting(error.to_string()))?;
    check_name(&source.name)
        .map_err(|problem| Failure::Setting(format!("{problem}; rename {}", file.display())))?;
    Ok(source)
}

async fn add(store: &Store, screen: &Screen, source: &RecipeSource, may_replace: bool) -> Exit {
    let name = &source.name;
    let catalog = read_catalog(store).await?;
    let pinned =
        catalog.pin_functions(source).map_err(|error| Failure::Setting(error.to_string()))?;
    let version = pinned.version();
    let outcome = match catalog.find(name) {
        Err(_) => "added",
        // Even an exact copy of a shipped recipe is a change, because upgrades no longer renew it.
        Ok(current) if current.version == version && catalog.is_added(name) => "unchanged",
        Ok(_) if may_replace => "replaced",
        Ok(_) => {
            let problem = format!("there already is a recipe {name}");
            return Err(Failure::with_advice(problem, "rename the file, or add --replace"));
        }
    };
    open_store(store)?.add(source).await?;

    let text = format!("recipe {name} is {outcome}; `vpctl submit FILE --recipe {name}` uses it\n");
    view::show(screen, &json!({"name": name, "version": version, "outcome": outcome}), &text)
}

async fn remove(store: &Store, screen: &Screen, name: &str) -> Exit {
    let catalog = read_catalog(store).await?;
    if catalog.find(name).is_err() {
        return Err(Failure::missing("recipe", name, "vpctl recipes list"));
    }
    if !catalog.is_added(name) {
        return Err(Failure::with_advice(
            format!("recipe {name} is shipped with vp, so it cannot be removed"),
            format!("`vpctl recipes add {name}.yaml --replace` overrides it"),
        ));
    }
    open_store(store)?.remove(name).await?;

    let is_shipped = catalog.is_shipped(name);
    let state = if is_shipped { "the shipped one again" } else { "removed" };
    let text = format!("recipe {name} is {state}; jobs and batches that have begun keep theirs\n");
    view::show(screen, &json!({"name": name, "is_shipped": is_shipped}), &text)
}

fn check_name(name: &str) -> Result<(), String> {
    if is_recipe_name(name) {
        return Ok(());
    }
    Err(format!("recipe {name:?}: lower-case letters, digits and - are allowed; 40 at most"))
}

pub async fn read_catalog(store: &Store) -> Result<Catalog, Failure> {
    let RecipeStore { store: objects, bucket } = open_store(store)?;
    objects.read(bucket, keys::RECIPE_CATALOG).await?.ok_or_else(|| {
        let advice = "`vpctl cloud up` or `vpctl dev up` stores the shipped ones";
        Failure::with_advice(format!("the bucket {bucket} has no recipes"), advice)
    })
}

pub fn open_store(store: &Store) -> Result<RecipeStore<'_>, Failure> {
    let Some(bucket) = &store.cluster else {
        return Err(Failure::NoCluster { reason: "VP_CLUSTER_BUCKET is not set".to_owned() });
    };
    Ok(RecipeStore { store: &store.objects, bucket })
}
