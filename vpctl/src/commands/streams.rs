//! `streams` manages live streams.

use serde_json::json;
use vp_common::clock::unix_ms;
use vp_store::Listing;
use vp_store::web::streams::{Notice, StreamSummary, StreamWithKey};

use crate::arguments::{StreamsArguments, StreamsCommand};
use crate::context::Context;
use crate::failure::Exit;
use crate::terminal::Screen;
use crate::view;
use crate::view::table::Table;
use crate::view::units::format_duration;

pub async fn run(context: &Context, screen: &Screen, arguments: StreamsArguments) -> Exit {
    let owner = arguments.owner.as_deref().unwrap_or(context.first_user());
    let web = context.cluster_store().await?;
    match arguments.command {
        StreamsCommand::Create(options) => {
            show_key(screen, &web.create_stream(owner, options).await?)
        }
        StreamsCommand::List => show_list(screen, web.list_streams(owner).await?),
        StreamsCommand::ReplaceKey { stream } => {
            let path = web.find_stream(owner, &stream).await?;
            show_key(screen, &web.replace_stream_key(&path).await?)
        }
        StreamsCommand::Delete { stream } => {
            let path = web.find_stream(owner, &stream).await?;
            web.delete_stream(&path).await?;
            let text = format!("stream {stream} is deleted; its recordings stay\n");
            view::show(screen, &json!({"id": path.id, "deleted": true}), &text)
        }
    }
}

/// Only the RTMP URL goes to standard output, so that a script can use it.
fn show_key(screen: &Screen, stream: &StreamWithKey) -> Exit {
    let StreamWithKey { id, name, rtmp, srt } = stream;
    screen.note(&format!("stream {name} ({id}); its key is shown only now. For SRT:\n{srt}"));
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
        .optional("AGE", |stream| stream.notice.as_ref().map(age))
        .optional("LAST EVENT", |stream| stream.notice.as_ref().map(|notice| &notice.text));
    view::show(screen, &streams, &table.render(screen))
}
