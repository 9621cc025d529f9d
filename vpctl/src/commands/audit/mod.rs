//! `audit` reads the audit log from the archive in S3, so it needs no coordinator.

pub mod record;

use serde::Serialize;
use vp_aws::s3::ObjectStore;
use vp_common::clock::moment;
use vp_log_shipper::audit::{self, Entry};
use vp_store::ClusterStore;

use super::log_archive::{self, Query};
use crate::arguments::{AuditArguments, Format};
use crate::context::Context;
use crate::failure::{Exit, Failure};
use crate::terminal::{Screen, Style};
use crate::view::table::{Cell, Table};
use crate::view::to_json_line;

/// An entry with what the archive knows about it.
#[derive(Serialize)]
pub struct Row {
    unix_ms: u64,
    source: String,
    instance: String,
    #[serde(flatten)]
    pub entry: Entry,
}

pub async fn run(context: &Context, screen: &Screen, arguments: AuditArguments) -> Exit {
    let query = Query::for_audit(arguments.since, arguments.until)?;
    let ClusterStore { objects: store, bucket } = context.cluster_store().await?;

    let mut rows = Vec::new();
    let keep = |row: Row| {
        if matches(&row.entry, &arguments) {
            rows.push(row);
        }
    };
    // The entries that could be read are worth showing even if others are missing.
    let result = read(&store, &bucket, &query, screen, keep).await;

    if screen.format == Format::Json {
        for row in &rows {
            screen.print_data(&to_json_line(row)?);
        }
    } else {
        screen.print_text(&render(&rows, screen));
    }
    result?;

    if rows.is_empty() {
        screen.note("no entry matches; --since 14d searches the whole archive");
    }
    if arguments.until.is_none() {
        screen.note("the entries of the last minute may not be archived yet");
    }
    Ok(0)
}

/// Passes on the entries in the order of their times, and warns about gaps.
pub async fn read(
    store: &ObjectStore,
    bucket: &str,
    query: &Query,
    screen: &Screen,
    mut emit: impl FnMut(Row),
) -> Result<(), Failure> {
    let parse = |log_archive::Entry { instance, line }| {
        match serde_json::from_str(&line.text) {
            Ok(entry) => emit(Row { unix_ms: line.unix_ms, source: line.source, instance, entry }),
            Err(_) => screen.note(&format!(
                "warning: entries of {instance} may be missing at {}: {:?}",
                moment(line.unix_ms),
                line.text
            )),
        }
        Ok(())
    };
    log_archive::read(store, bucket, query, screen, parse).await.map(drop)
}

fn matches(entry: &Entry, arguments: &AuditArguments) -> bool {
    let Entry { user, address, action, outcome, details, .. } = entry;
    let has_text = arguments.text.as_ref().is_none_or(|text| {
        let mut values =
            user.iter().chain(address).chain([action, outcome]).chain(details.values());
        values.any(|value| value.to_lowercase().contains(&text.to_lowercase()))
    });
    let has_user = arguments.user.is_none() || arguments.user == *user;
    let has_outcome = !arguments.failed || outcome != audit::OK;
    has_text && has_user && has_outcome
}

fn render(rows: &[Row], screen: &Screen) -> String {
    let is_wide = screen.format == Format::Wide;
    Table::new(rows)
        .column("TIME (UTC)", |row| moment(row.unix_ms)[.."YYYY-MM-DD hh:mm:ss".len()].to_owned())
        .column("SOURCE", |row| &row.source)
        .optional("INSTANCE", |row| is_wide.then_some(&row.instance))
        .column("USER", |row| row.entry.user.as_deref().unwrap_or("-"))
        .column("FROM", |row| row.entry.address.as_deref().unwrap_or("-"))
        .optional("PROXY", |row| row.entry.proxy.as_ref().filter(|_| is_wide))
        .column("ACTION", |row| &row.entry.action)
        .column("OUTCOME", |row| {
            let style = if row.entry.outcome == audit::OK { Style::Plain } else { Style::Warn };
            Cell::new(style, &row.entry.outcome)
        })
        .column("DETAILS", |row| format_details(&row.entry))
        .render(screen)
}

/// Users choose some of the values, so any that could pose as something else is escaped.
fn format_details(entry: &Entry) -> String {
    let pairs = entry.details.iter().map(|(name, value)| {
        if value.chars().all(|character| character.is_ascii_graphic()) && !value.starts_with('"') {
            format!("{name}={value}")
        } else {
            format!("{name}={value:?}")
        }
    });
    pairs.collect::<Vec<_>>().join(" ")
}
