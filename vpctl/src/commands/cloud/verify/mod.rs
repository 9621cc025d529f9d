//! `cloud verify` checks on a deployed cluster what the emulator cannot show.
//!
//! To add a check, give it a variant of [`Check`], an arm in [`Verification::run_check`] and a row
//! in docs/operating/aws.md. A check that changes something notes that in `Undo` first, because
//! it can be cancelled at any `await`.

mod audit;
mod backups;
mod instances;
mod lambdas;
mod network;
mod report;
mod verification;
mod web;

use std::time::Duration;

use clap::ValueEnum;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::Instant;
use vp_common::with_causes;
use vp_deploy::rollout::Cloud;
use vp_deploy::{Release, find_hourly_price};
use vp_store::jobs;

use self::report::{Outcome, Report};
use self::verification::{CheckResult, GRACE_PERIOD, Verification, fail};
use crate::arguments::{Check, VerifyArguments};
use crate::failure::{EXIT_FAILED, EXIT_INTERRUPTED, Exit, Failure};
use crate::terminal::{Screen, confirm};
use crate::view;

/// Asks, runs the checks and writes the report. Returns 0 if they have passed.
pub async fn run(
    cloud: &Cloud,
    release: &Release,
    screen: &Screen,
    options: VerifyArguments,
) -> Exit {
    let mut stop = std::pin::pin!(listen_for_stop()?);
    let mut checks = Check::value_variants().to_vec();
    checks.retain(|check| options.only.is_empty() || options.only.contains(check));

    screen.note(&describe_plan(cloud, &checks));
    let ask_and_connect = async {
        if !options.yes {
            confirm(screen, "Run these checks?", "yes").await?;
        }
        Ok::<_, Failure>(Verification::connect(cloud, release, screen, &options).await)
    };
    let connection = tokio::select! {
        () = &mut stop => return Ok(EXIT_INTERRUPTED),
        confirmed = ask_and_connect => confirmed?,
    };

    let mut report = Report::new(cloud);
    match connection {
        Ok(verification) => verification.run_checks(&checks, &mut report, stop).await?,
        Err(failure) => {
            let mut reasons = vec![with_causes(&failure)];
            reasons.extend(cloud.deployment.stack.read_failures().await.unwrap_or_default());
            report.add(screen, Check::Stack, Outcome::Failed, reasons.join("; "), Duration::ZERO);
        }
    }

    view::show(screen, &report.save(cloud)?, &report.render_summary(cloud))?;
    if report.count(Outcome::Interrupted) > 0 {
        return Ok(EXIT_INTERRUPTED);
    }
    Ok(if report.passed { 0 } else { EXIT_FAILED })
}

impl Verification<'_> {
    async fn run_checks(
        &self,
        checks: &[Check],
        report: &mut Report,
        mut stop: impl Future<Output = ()> + Unpin,
    ) -> Result<(), Failure> {
        for &check in checks {
            // This leaves a report even if the process is killed.
            report.save(self.cloud)?;
            let skip_reason = find_skip_reason(check, report, self.has_live);
            let started = Instant::now();
            let mut record = |outcome, detail| {
                report.add(&self.screen, check, outcome, detail, started.elapsed())
            };
            if let Some(reason) = skip_reason {
                record(Outcome::Skipped, reason.to_owned());
                continue;
            }

            tokio::select! {
                biased;
                () = &mut stop => record(Outcome::Interrupted, "undoing its changes".to_owned()),
                result = self.run_check(check) => match result {
                    Ok(detail) => record(Outcome::Passed, detail),
                    Err(failure) => record(Outcome::Failed, with_causes(&failure)),
                },
            }
            report.not_undone.extend(self.undo_changes().await);
        }
        report.finish(&self.cluster).await;
        Ok(())
    }

    async fn run_check(&self, check: Check) -> CheckResult {
        match check {
            Check::Stack => instances::check_stack(self).await,
            Check::Health => instances::check_health(self).await,
            Check::Ports => network::check_ports(self).await,
            Check::Live => network::check_live(self).await,
            Check::Probe => lambdas::check_probe(self).await,
            Check::Backups => backups::check_backups(self).await,
            Check::Video | Check::VideoAgain => web::check_video(self).await,
            Check::Audit => audit::check_audit(self).await,
            Check::Node => instances::check_node(self).await,
            Check::Coordinator => instances::check_coordinator(self).await,
            Check::Scaling => instances::check_scaling(self).await,
        }
    }

    /// Returns the commands with which the operator must undo what this could not.
    async fn undo_changes(&self) -> Vec<String> {
        let mut commands = Vec::new();
        if let Some(bounds) = self.undo.original_workers.take() {
            let restore = async || bounds.apply(&self.cluster).await;
            if self.retry("restoring the workers", GRACE_PERIOD, restore).await.is_err() {
                commands.push(bounds.to_command());
            }
        }

        // An open job would keep a worker running.
        let deployment = &self.cloud.deployment;
        let buckets = deployment.names.buckets();
        if let Some(job) = self.undo.open_job.take()
            && jobs::cancel(&deployment.store, &buckets.results, &job).await.is_err()
        {
            commands.push(format!("vpctl jobs cancel {job}"));
        }
        if self.undo.has_user.take()
            && self.cloud.deployment.cluster_store().remove_user(web::USER, true).await.is_err()
        {
            commands.push(format!("vpctl user remove --delete-videos {}", web::USER));
        }
        commands
    }
}

fn find_skip_reason(check: Check, report: &Report, has_live: bool) -> Option<&'static str> {
    if report.count(Outcome::Interrupted) > 0 {
        return Some("the run was interrupted");
    }
    if check.is_disruptive() && report.has_failure() {
        return Some("the cluster is not disturbed after a failure");
    }
    (check == Check::Live && !has_live).then_some("this cluster takes no live streams")
}

/// Returns a future that ends at Ctrl-C, at `docker stop` or when the terminal closes. These
/// signals no longer end the process, so a second one cannot cut the clean-up short.
fn listen_for_stop() -> Result<impl Future<Output = ()>, Failure> {
    let listen = |kind| signal(kind).or_else(|error| fail(format!("no signal handler: {error}")));
    let mut interrupt = listen(SignalKind::interrupt())?;
    let mut terminate = listen(SignalKind::terminate())?;
    let mut hangup = listen(SignalKind::hangup())?;
    Ok(async move {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
            _ = hangup.recv() => {}
        }
    })
}

fn describe_plan(cloud: &Cloud, checks: &[Check]) -> String {
    let mut text = format!("Checks of {} in {}:\n", cloud.config.name, cloud.config.region);
    for value in checks.iter().filter_map(Check::to_possible_value) {
        let help = value.get_help().unwrap_or_default();
        text += &format!("  {:<12} {help}\n", value.get_name());
    }

    if checks.contains(&Check::Node) || checks.contains(&Check::Coordinator) {
        text += "\nUntil a terminated instance is replaced, a second failure can stop a service.\n\
                 Jobs and the web app may pause, and broadcasts may be disconnected.\n";
    }

    let [.., worker_types] = cloud.config.instance_types();
    let cost = match worker_types.split(',').filter_map(find_hourly_price).reduce(f64::max) {
        Some(dollars) => format!("about ${dollars:.2} an hour each"),
        None => format!("the price of {worker_types}"),
    };
    text += &format!(
        "\nA full run should take about 30 minutes on an idle cluster.\n\
         It adds up to two workers for that time, at {cost}.\n"
    );
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_stops_only_the_disruptive_checks_and_an_interruption_stops_all() {
        for (earlier, check, has_live, runs) in [
            (Outcome::Passed, Check::Node, false, true),
            (Outcome::Skipped, Check::Node, false, true),
            (Outcome::Failed, Check::Node, false, false),
            (Outcome::Failed, Check::Scaling, false, false),
            (Outcome::Failed, Check::Video, false, true),
            (Outcome::Interrupted, Check::Video, false, false),
            (Outcome::Passed, Check::Live, false, false),
            (Outcome::Passed, Check::Live, true, true),
        ] {
            let mut report = Report::default();
            report.add(&Screen::plain(), Check::Stack, earlier, String::new(), Duration::ZERO);
            let reason = find_skip_reason(check, &report, has_live);
            assert_eq!(reason.is_none(), runs, "{check} after {earlier:?}");
        }
    }

    #[test]
    fn the_table_of_untested_things_names_every_check() {
        let page = include_str!("../../../../../docs/operating/aws.md");
        let (_, table) = page.split_once("## What the tests do not check").unwrap();
        for check in Check::value_variants() {
            assert!(table.contains(&format!("`{check}`")), "{check}");
        }
    }
}
