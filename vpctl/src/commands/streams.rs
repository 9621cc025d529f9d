//! `streams` manages live streams.

use std::time::Duration;

use serde_json::json;
use vp_common::clock::unix_ms;
use vp_jobs::archive::Retention;
use vp_jobs::input::Interval;
use vp_store::archive::{self, Cursor, StreamRows};
use vp_store::jobs::RowsPage;
use vp_store::recipes::refuse_outdated;
use vp_store::web::quota::find_streams_share;
use vp_store::web::streams::{Notice, StreamOptions, StreamSummary, StreamWithKey};
use vp_store::{ClusterStore, Error, Listing, Store};

use super::jobs::{rows, wait_for_job};
use super::user::warn_of_unknown_owner;
use crate::arguments::{
    ExportArguments, StreamChanges, StreamRowsArguments, StreamsArguments, StreamsCommand,
};
use crate::context::Context;
use crate::failure::Exit;
use crate::terminal::{Screen, confirm_deletion};
use crate::view;
use crate::view::table::Table;
use crate::view::units::format_duration;

/// A usual camera of 1080p sends 4 Mbit/s.
const CAMERA_BYTES_PER_S: u64 = 500_000;
/// Looking for a new broadcast is a listing, which S3 bills like a write.
const OFF_AIR_POLL_INTERVAL: Duration = Duration::from_secs(2);

pub async fn run(context: &Context, screen: &Screen, arguments: StreamsArguments) -> Exit {
    let owner = arguments.owner.as_deref().unwrap_or(context.first_user());
    let web = context.cluster_store().await?;
    warn_of_unknown_owner(&web, screen, arguments.owner.as_deref()).await;

    match arguments.command {
        StreamsCommand::Create(options) => {
            check_recipe(context, options.recipe.as_deref()).await?;
            let stream = web.create_stream(owner, options).await?;
            let exit = show_key(screen, &stream);
            note_capacity(&web, screen, owner, stream.retention).await;
            exit
        }
        StreamsCommand::Set(changes) => {
            check_recipe(context, changes.recipe.as_deref()).await?;
            change(&web, screen, owner, changes).await
        }
        StreamsCommand::List => show_list(screen, web.list_streams(owner).await?),
        StreamsCommand::Rows(arguments) => {
            print_rows(&context.store().await?, screen, owner, arguments).await
        }
        StreamsCommand::Export(arguments) => {
            export(&context.store().await?, screen, owner, arguments).await
        }
        StreamsCommand::ReplaceKey { stream } => {
            let path = web.find_stream(owner, &stream).await?;
            show_key(screen, &web.replace_stream_key(&path).await?)
        }
        StreamsCommand::Delete { stream, yes } => {
            let path = web.find_stream(owner, &stream).await?;
            let question = format!("This deletes the stream {stream}, with its key and its link.");
            confirm_deletion(screen, &question, yes).await?;

            web.delete_stream(&path).await?;
            let text = format!(
                "stream {stream} is deleted; its recordings stay, and its archive stays as {}\n",
                path.id
            );
            view::show(screen, &json!({"id": path.id, "deleted": true}), &text)
        }
    }
}

async fn check_recipe(context: &Context, recipe: Option<&str>) -> Result<(), Error> {
    match (recipe, context.store().await) {
        (Some(recipe), Ok(store)) => refuse_outdated(&store, recipe).await,
        _ => Ok(()),
    }
}

async fn change(web: &ClusterStore, screen: &Screen, owner: &str, changes: StreamChanges) -> Exit {
    let StreamChanges { stream, recipe, default_recipe, keep, keep_rows, keep_all, yes } = changes;
    let path = web.find_stream(owner, &stream).await?;
    let old = web.read_stream_options(&path).await?;
    let new = StreamOptions {
        name: old.name.clone(),
        recipe: recipe.or(old.recipe.clone()).filter(|_| !default_recipe),
        keep_s: keep.or(old.keep_s).filter(|_| !keep_all),
        keep_rows_s: keep_rows.or(old.keep_rows_s).filter(|_| !keep_all),
    };
    if new.keep_rows_s.is_some() && new.keep_s.is_none() {
        return Err(Error::Invalid("--keep-rows needs a retention: add --keep".to_owned()).into());
    }

    let retention = new.retention();
    let is_shorter = |new_s: Option<u64>, old_s: Option<u64>| {
        new_s.unwrap_or(u64::MAX) < old_s.unwrap_or(u64::MAX)
    };
    if is_shorter(new.keep_s, old.keep_s)
        || is_shorter(retention.resolve_rows_s(), old.retention().resolve_rows_s())
    {
        let kept = describe_retention(retention);
        let question = format!("Stream {stream} then {kept}, and loses all that is older.");
        confirm_deletion(screen, &question, yes).await?;
    }

    web.change_stream(&path, &new).await?;
    let recipe = new
        .recipe
        .as_ref()
        .map_or("the default recipe".into(), |name| format!("the recipe {name}"));
    let text = format!("stream {stream} has {recipe}, and {}\n", describe_retention(retention));
    let record = json!({
        "id": path.id,
        "name": new.name,
        "recipe": new.recipe,
        "keep_s": new.keep_s,
        "keep_rows_s": new.keep_rows_s,
    });
    let exit = view::show(screen, &record, &text);
    if new.recipe != old.recipe || new.keep_s.is_some() != old.keep_s.is_some() {
        screen.note("a running broadcast ends, and the next begins at once");
    }
    note_capacity(web, screen, owner, retention).await;
    exit
}

/// The stream works without this note, so a failure is ignored.
async fn note_capacity(web: &ClusterStore, screen: &Screen, owner: &str, retention: Retention) {
    if let Some(keep_s) = retention.keep_s
        && let Ok(Some(bytes)) = find_streams_share(web, owner).await
    {
        screen.note(&describe_capacity(owner, bytes, keep_s));
    }
}

fn describe_capacity(owner: &str, bytes: u64, keep_s: u64) -> String {
    let capacity_s = bytes / CAMERA_BYTES_PER_S;
    let days = capacity_s as f64 / 86_400.0;
    let capacity = format!("the quota of {owner} holds {days:.1} days of one camera at 4 Mbit/s");
    if capacity_s >= keep_s {
        return capacity;
    }
    format!(
        "{capacity}, and older video then makes room; `vpctl user set {owner} --quota-gb` raises it"
    )
}

async fn print_rows(
    store: &Store,
    screen: &Screen,
    owner: &str,
    arguments: StreamRowsArguments,
) -> Exit {
    let StreamRowsArguments { stream, name, follow, since, until, after } = arguments;
    let since_unix_ms = since.unwrap_or(0);
    if until.is_some_and(|until_unix_ms| until_unix_ms <= since_unix_ms) {
        return Err(Error::Invalid("--until must be later than --since".to_owned()).into());
    }
    let start = after.unwrap_or(Cursor { since_unix_ms, ..Cursor::default() });
    let path = archive::find_stream(store, owner, &stream).await?;

    let mut reader = StreamRows::new(store, path, name, start, until);
    let read = async || match reader.read().await {
        Ok(RowsPage::End) if follow => {
            tokio::time::sleep(OFF_AIR_POLL_INTERVAL).await;
            Ok(RowsPage::Pending)
        }
        page => page,
    };
    rows::print_all(read, screen, follow).await
}

async fn export(store: &Store, screen: &Screen, owner: &str, arguments: ExportArguments) -> Exit {
    let ExportArguments { stream, from, to, recipe, wait } = arguments;
    if let Some(recipe) = &recipe {
        refuse_outdated(store, recipe).await?;
    }
    let interval = Interval { from_unix_ms: from, to_unix_ms: to.unwrap_or_else(unix_ms) };
    let path = archive::find_stream(store, owner, &stream).await?;
    let job = archive::export(store, &path, interval, recipe.as_deref()).await?;
    if wait {
        return wait_for_job(store, screen, &job, &stream).await;
    }

    screen.note(&format!("`vpctl jobs fetch {job}` downloads the video when it is done"));
    view::show(screen, &json!({"job": job}), &format!("{job}\n"))
}

fn describe_retention(retention: Retention) -> String {
    let format = |seconds: u64| format_duration(seconds.saturating_mul(1000));
    match (retention.keep_s, retention.resolve_rows_s()) {
        (Some(video_s), Some(rows_s)) if rows_s > video_s => {
            format!("keeps its video for {}, and its rows for {}", format(video_s), format(rows_s))
        }
        (Some(video_s), _) => format!("keeps its video and rows for {}", format(video_s)),
        (None, _) => "keeps everything until you delete it (--keep sets a retention)".to_owned(),
    }
}

/// Only the RTMP URL goes to standard output, so that a script can use it.
fn show_key(screen: &Screen, stream: &StreamWithKey) -> Exit {
    let StreamWithKey { id, name, retention, rtmp, srt } = stream;
    screen.note(&format!("stream {name} ({id}) {}", describe_retention(*retention)));
    screen.note(&format!("its key is shown only now. For SRT:\n{srt}"));
    view::show(screen, stream, &format!("{rtmp}\n"))
}

fn show_list(screen: &Screen, listing: Listing<StreamSummary>) -> Exit {
    screen.report_damaged(&listing.damaged);
    let streams = listing.records;
    if streams.is_empty() {
        return view::show(screen, &streams, "no streams yet: `vpctl streams create NAME`\n");
    }

    let age = |notice: &Notice| format_duration(unix_ms().saturating_sub(notice.unix_ms));
    let table = Table::new(&streams)
        .column("ID", |stream| &stream.id)
        .column("NAME", |stream| &stream.options.name)
        .optional("RECIPE", |stream| stream.options.recipe.as_ref())
        .optional("KEEPS", |stream| {
            stream.options.keep_s.map(|keep_s| format_duration(1000 * keep_s))
        })
        .optional("AGE", |stream| stream.notice.as_ref().map(age))
        .optional("LAST EVENT", |stream| stream.notice.as_ref().map(|notice| &notice.text));
    view::show(screen, &streams, &table.render(screen))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_retention_is_described_in_days() {
        let day_s = 86_400;
        let retention = Retention { keep_s: Some(7 * day_s), keep_rows_s: Some(90 * day_s) };

        let description = describe_retention(retention);
        assert_eq!(description, "keeps its video for 7 days, and its rows for 90 days");
    }
}
