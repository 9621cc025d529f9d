//! Generates the book's references from the types that parse command lines, recipes and
//! `config.yaml`. Each page has a handwritten introduction, which ends at [`MARKER`]. It also
//! generates the man pages, and the schemas that `dev/lint/interface/` compares.

mod cli;
mod man;
mod schema;

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use clap::Parser;
use schemars::schema_for;
use serde_json::{Value, json};
use vp_common::role::Role;
use vp_common::user_data::SpecFile;
use vp_store::web::settings::WebSettings;

const MARKER: &str = "<!-- `make reference` generates the rest of this page. -->";

/// Update the generated pages in docs/reference; run it in the root of the repository
#[derive(Parser)]
struct Arguments {
    /// Change nothing, and fail if a page is stale
    #[arg(long)]
    check: bool,
    /// Write the man pages to this directory instead
    #[arg(long, value_name = "DIR", conflicts_with = "check")]
    man: Option<PathBuf>,
    /// Print the JSON Schemas of the files that users write instead
    #[arg(long, conflicts_with_all = ["check", "man"])]
    schemas: bool,
}

fn main() -> Result<()> {
    let arguments = Arguments::parse();
    if let Some(directory) = &arguments.man {
        return man::write_all(directory)
            .with_context(|| format!("cannot write to {}", directory.display()));
    }

    if arguments.schemas {
        println!("{}", collect_schemas());
        return Ok(());
    }

    let recipes =
        render_shipped_recipes()? + &schema::render(vp_media::model::recipe::schema().as_value());
    let config = schema::render(vp_deploy::config::schema().as_value());
    let pages = [
        ("cli", cli::render_cluster_commands()),
        ("cli-videos", cli::render_video_commands()),
        ("recipes", recipes),
        ("config", config),
    ];

    for (name, generated) in pages {
        let path = format!("docs/reference/{name}.md");
        let current = fs::read_to_string(&path).with_context(|| format!("cannot read {path}"))?;
        let (introduction, _) =
            current.split_once(MARKER).with_context(|| format!("{path} lacks {MARKER}"))?;
        let expected = format!("{introduction}{MARKER}\n{generated}");

        if current != expected {
            ensure!(!arguments.check, "{path} is stale: run `make reference`");
            fs::write(&path, expected).with_context(|| format!("cannot write {path}"))?;
        }
    }
    Ok(())
}

fn collect_schemas() -> Value {
    json!({
        "a recipe": vp_media::model::recipe::schema(),
        "config.yaml": vp_deploy::config::schema(),
        "role.yaml": schema_for!(Role),
        "the spec": schema_for!(SpecFile),
        "the web settings": schema_for!(WebSettings),
    })
}

fn render_shipped_recipes() -> Result<String> {
    let directory = Path::new("pipeline/recipes");
    let mut page =
        "\n## Shipped recipes\n\n| Name | Summary | Outputs |\n|---|---|---|\n".to_owned();
    for name in vp_jobs::recipe::list_names(directory)? {
        let recipe = vp_jobs::recipe::load(directory, &name)?;
        let files: Vec<&str> = recipe.outputs.iter().map(|output| output.name.as_str()).collect();
        page += &format!("| `{name}` | {} | `{}` |\n", recipe.summary, files.join("`, `"));
    }
    Ok(page)
}
