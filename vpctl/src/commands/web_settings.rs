//! `web-settings` shows or replaces the web app's settings.

use std::path::Path;

use vp_input::file::{MAX_SETTINGS_BYTES, read_text};
use vp_store::{Error, Listing};

use crate::context::Context;
use crate::failure::{Exit, Failure};
use crate::terminal::Screen;

/// Prints the settings, or replaces them with those in `file`.
pub async fn run(context: &Context, screen: &Screen, file: Option<&Path>) -> Exit {
    let web = context.cluster_store().await?;
    let Some(file) = file else {
        screen.print_text(&String::from_utf8_lossy(&web.read_settings_file().await?));
        let settings = Listing::from_reads([web.read_settings().await.map(Some)])?;
        screen.report_damaged(&settings.damaged);
        return Ok(0);
    };

    let json = read_text(file, MAX_SETTINGS_BYTES).map_err(Failure::file(file))?;
    web.replace_settings(json.into_bytes()).await.map_err(|error| match error {
        Error::Invalid(problem) => Error::Invalid(format!("{}: {problem}", file.display())),
        other => other,
    })?;
    screen.print_text("the web app uses the new settings within 30 s\n");
    Ok(0)
}
