//! `usage` shows the CPU time, its price and the storage, by day and owner.

use vp_common::clock::unix_ms;
use vp_deploy::WorkerPrice;
use vp_store::usage::{Amounts, OwnerUsage, UsageReport};
use vp_store::{ClusterStore, Store};

use super::user::warn_of_unknown_owner;
use crate::arguments::UsageArguments;
use crate::failure::Exit;
use crate::terminal::Screen;
use crate::view;
use crate::view::table::Table;
use crate::view::units::{format_cpu_time, format_size};

pub async fn run(store: &Store, screen: &Screen, arguments: UsageArguments) -> Exit {
    let UsageArguments { since, until, owner } = arguments;
    warn_of_unknown_owner(&ClusterStore::open(store)?, screen, owner.as_deref()).await;

    let period_unix_ms = since..until.unwrap_or(u64::MAX).min(unix_ms() + 1);
    let mut report = Box::pin(UsageReport::read(store, period_unix_ms, owner.as_deref())).await?;
    screen.report_damaged(&report.damaged);
    if let Some(price) = report.instance_type.as_deref().and_then(WorkerPrice::find) {
        report.set_price(price.dollars_per_vcpu_hour);
    }
    view::show(screen, &report, &render(&report, screen))
}

fn render(report: &UsageReport, screen: &Screen) -> String {
    let period = format!("{} to {} (UTC)", report.first_day, report.last_day);
    if report.owners.is_empty() {
        return format!("nothing is stored, and no CPU time was used from {period}\n");
    }

    let days = Table::indented(&report.days)
        .column("DAY", |usage| &usage.day)
        .column("OWNER", |usage| &usage.owner);
    let days = add_amounts(days, |usage| usage.amounts);

    let total = sum_owners(&report.owners);
    let rows: Vec<_> = report.owners.iter().chain([&total]).collect();
    let owners = Table::indented(&rows).column("OWNER", |usage| &usage.owner);
    let owners = add_amounts(owners, |usage| usage.amounts)
        .column("STORED NOW", |usage| format_size(usage.stored_bytes));

    let text = screen.render_section("By day", &days.render(screen))
        + &screen.render_section(&format!("From {period}"), &owners.render(screen));
    format!("{}\n{}", text.trim_start(), explain(report))
}

fn add_amounts<'a, T>(table: Table<'a, T>, get_amounts: impl Fn(&T) -> Amounts) -> Table<'a, T> {
    table
        .column("CPU TIME", |row| format_cpu_time(get_amounts(row).cpu_s))
        .optional("PRICE", |row| get_amounts(row).dollars.map(|dollars| format!("${dollars:.4}")))
        .column("ADDED", |row| format_size(get_amounts(row).added_bytes))
}

fn sum_owners(owners: &[OwnerUsage]) -> OwnerUsage {
    let amounts = Amounts {
        cpu_s: owners.iter().map(|usage| usage.amounts.cpu_s).sum(),
        dollars: owners.iter().map(|usage| usage.amounts.dollars).sum(),
        added_bytes: owners.iter().map(|usage| usage.amounts.added_bytes).sum(),
    };
    let stored_bytes = owners.iter().map(|usage| usage.stored_bytes).sum();
    OwnerUsage { owner: "(all)".to_owned(), amounts, stored_bytes }
}

/// Says what the figures leave out.
fn explain(report: &UsageReport) -> String {
    let has_price = report.owners.iter().any(|usage| usage.amounts.dollars.is_some());
    let mut text = match &report.instance_type {
        Some(name) if has_price => format!(
            "The price is that of the CPU time on {name}, on demand in us-east-1,\n\
             without idle time, storage, requests and Lambda.\n"
        ),
        Some(name) => format!("The price is unknown; see EC2's price list for {name}.\n"),
        None => "The price is unknown, because the workers' type cannot be read.\n".to_owned(),
    };

    match (&report.counted_since_day, report.days.first()) {
        (Some(day), Some(first)) if first.day < *day => {
            text += &format!("CPU time has been counted only since {day}.\n");
        }
        (None, Some(_)) => text += "No CPU time has been counted yet.\n",
        _ => {}
    }
    text
}
