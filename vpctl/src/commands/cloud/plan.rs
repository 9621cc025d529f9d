//! Renders what `cloud up` would change, and the cost.

use vp_common::clock::moment;
use vp_deploy::rollout::Plan;
use vp_deploy::{Change, Recovery, Restore, Usage};

use crate::terminal::Screen;
use crate::view::{self, table::Table};

pub fn render(plan: &Plan, screen: &Screen) -> String {
    let changes = Table::indented(&plan.changes)
        .column("WHAT", |change| &change.what)
        .optional("NOW", |change| change.from.as_ref())
        .column("AFTERWARDS", |change| &change.to);
    let mut text = match &plan.current {
        None => format!("{}: a new cluster\n\n{}", plan.title, changes.render(screen)),
        Some(_) if plan.changes.is_empty() => format!("{}: no changes\n", plan.title),
        Some(_) => format!("{}: changes\n\n{}", plan.title, changes.render(screen)),
    };
    if plan.current.is_none() {
        text += "\nIt needs a load balancer, which AWS Support must first allow in some new \
                 accounts.\n";
    }
    if plan.current.is_some() && plan.changes.iter().any(Change::replaces_instances) {
        text += "\nInstances are replaced one at a time. This also undoes `vpctl resize`.\n";
    }
    if plan.current.is_some() && plan.changes.iter().any(Change::scales) {
        text += "\nThis also undoes `vpctl scale` and `apply`. Write what should stay into \
                 config.yaml.\n";
    }
    let recovery = view::render_lines("  ", describe_recovery(&plan.recovery));
    text += &screen.render_section("Recovery", &recovery);

    let describe_usage = |when, Usage { instances, dollars_per_month, .. }| {
        let cost = match dollars_per_month {
            Some(dollars) => format!("about ${dollars:.0} a month"),
            None => "at an unknown price".to_owned(),
        };
        format!("{when:<18} {instances} instances, {cost}")
    };
    let usage = [
        describe_usage("at rest", plan.at_rest),
        describe_usage("with all workers", plan.largest),
        format!("{:<18} at most {} instances", "during repairs", plan.peak.instances),
    ];
    let disclaimer = "  At the prices of us-east-1; without S3, Lambda, traffic and CPU credits.\n";
    text + &screen.render_section("Cost", &(view::render_lines("  ", usage) + disclaimer))
        + &screen.render_section("Warnings", &view::render_lines("  ", &plan.warnings))
}

fn describe_recovery(recovery: &Recovery) -> Vec<String> {
    let mut lines = Vec::new();
    if let Some(Restore { lost, saved_unix_ms, .. }) = &recovery.restore {
        let saved = moment(*saved_unix_ms);
        lines.extend([
            format!("According to EC2, the coordinators on {} no longer run.", lost.join(", ")),
            format!("They will be restored from their snapshot of {saved} UTC."),
            "Data volumes, users, videos and open jobs are kept.".to_owned(),
        ]);
    }
    if !recovery.terminate.is_empty() {
        let stopped = recovery.terminate.join(", ");
        lines.push(format!("These stopped instances will be terminated and replaced: {stopped}."));
    }
    lines
}
