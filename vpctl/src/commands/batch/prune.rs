//! `batch prune` deletes the delivered files that newer ones have superseded.

use std::time::Duration;

use vp_common::clock::unix_ms;
use vp_jobs::location::Location;
use vp_store::Store;
use vp_store::batches;

use crate::failure::Exit;
use crate::terminal::{Screen, start_spinner};
use crate::view;
use crate::view::units::{format_size, to_millis};

pub async fn run(
    store: &Store,
    screen: &Screen,
    destination: &Location,
    min_age: Duration,
    is_dry_run: bool,
) -> Exit {
    let spinner = start_spinner("pruning");
    screen.show_progress(&spinner, "reading ", &destination.to_string());
    let cutoff_unix_ms = unix_ms().saturating_sub(to_millis(min_age));
    let pruned = batches::prune(store, destination, cutoff_unix_ms, is_dry_run).await?;
    spinner.finish_and_clear();

    let verb = if is_dry_run { "would delete" } else { "deleted" };
    let mut text = if is_dry_run { view::render_lines("", &pruned.keys) } else { String::new() };
    text += &format!(
        "{verb} superseded files: {} ({})\n",
        pruned.keys.len(),
        format_size(pruned.bytes)
    );
    if pruned.recent_directories > 0 {
        text += &format!(
            "videos that have changed too recently for --older-than: {}\n",
            pruned.recent_directories
        );
    }
    view::show(screen, &pruned, &text)
}
