//! Prices and renders the estimate for a batch (docs/using/price.md).

use vp_deploy::WorkerPrice;
use vp_store::batches::{Estimate, SampleFailure, Workers};

use super::render::{describe_ignored, describe_subtitles};
use crate::terminal::Screen;
use crate::view::table::render_fields;
use crate::view::units::{format_cpu_time, format_seconds, format_size};

/// Above this relative margin, the operator is advised to take a larger sample.
const WIDE_MARGIN: f64 = 0.25;
/// The warning about archived files names this many of them.
const MAX_ARCHIVED_NAMES: usize = 20;

pub fn warn_about_archived(names: &[String]) -> Option<String> {
    if names.is_empty() {
        return None;
    }

    let count = names.len();
    let mut text = format!("warning: {count} of the files will fail unless restored from Glacier:");
    for name in names.iter().take(MAX_ARCHIVED_NAMES) {
        text += &format!("\n  {}", name.replace(char::is_control, " "));
    }
    if count > MAX_ARCHIVED_NAMES {
        text += "\n  and more, which `--dry-run -o json` lists";
    }
    Some(text)
}

pub fn add_price(mut estimate: Estimate) -> Estimate {
    if let Some(workers) = &estimate.workers
        && let Some(price) = WorkerPrice::find(&workers.instance_type)
    {
        estimate.set_price(price.dollars_per_vcpu_hour, f64::from(workers.max) * price.vcpus);
    }
    estimate
}

pub fn render(estimate: &Estimate, screen: &Screen) -> String {
    let mut rows = vec![("files", format!("{}, {}", estimate.total, format_size(estimate.bytes)))];
    if estimate.skipped > 0 {
        rows.push(("skipped", format!("{}, done earlier and unchanged", estimate.skipped)));
    }
    let subtitles = describe_subtitles(estimate.subtitles, estimate.unmatched_subtitles);
    rows.extend(subtitles.map(|text| ("subtitles", text)));
    if estimate.ignored > 0 {
        rows.push(("ignored", describe_ignored(estimate.ignored)));
    }
    if !estimate.archived.is_empty() {
        rows.push(("archived", format!("{}, which cannot be read", estimate.archived.len())));
    }
    let sample_time = format_cpu_time(estimate.sample_cpu_s);
    rows.push(("sample", format!("{}, which took {sample_time} of CPU time", estimate.sampled)));
    rows.push(("CPU time", describe_cpu_time(estimate)));
    rows.push(("price", describe_price(estimate)));
    if estimate.retrieval_dollars > 0.0 {
        let fee = format_dollars(estimate.retrieval_dollars);
        rows.push(("retrieval", format!("{fee} of the price, for reading from cold storage")));
    }
    let unpriced: usize = estimate.failures.iter().map(|failure| failure.represents).sum();
    if unpriced > 0 {
        rows.push(("unpriced", format!("{unpriced} of the files, which may cost extra")));
    }
    if let Some(duration_s) = estimate.min_duration_s
        && let Some(Workers { max, .. }) = &estimate.workers
    {
        let duration = format_seconds(duration_s);
        rows.push(("duration", format!("at least {duration}, with workers limited to {max}")));
    }

    let mut text = render_fields(&rows, screen);
    if estimate.dollars.is_some() {
        text +=
            "\nThe price is that of us-east-1, without idle time, storage, requests and Lambda.\n";
    }
    let title = "Not in the estimate, because they failed in the sample";
    text + &screen.render_section(title, &render_failures(estimate))
}

fn describe_cpu_time(estimate: &Estimate) -> String {
    if estimate.has_only_failures() {
        return "unknown".to_owned();
    }
    let mut text = format!("about {}", format_cpu_time(estimate.cpu_s));
    if estimate.margin_s > 0.0 {
        text += &format!(" ± {:.0} %", 100.0 * estimate.margin_s / estimate.cpu_s);
    }
    if estimate.margin_s > WIDE_MARGIN * estimate.cpu_s {
        text += " (a larger --sample narrows this)";
    }
    text
}

fn describe_price(estimate: &Estimate) -> String {
    let Some(Workers { instance_type, .. }) = &estimate.workers else {
        return "unknown, because the workers' type cannot be read".to_owned();
    };
    match estimate.dollars {
        Some(dollars) => format!("{} on {instance_type}, on demand", format_dollars(dollars)),
        None if estimate.has_only_failures() => "unknown".to_owned(),
        None => format!("unknown; see EC2's price list for {instance_type}"),
    }
}

fn format_dollars(dollars: f64) -> String {
    if dollars < 0.01 { "less than $0.01".to_owned() } else { format!("about ${dollars:.2}") }
}

fn render_failures(estimate: &Estimate) -> String {
    let mut text = String::new();
    for SampleFailure { name, reason, represents } in &estimate.failures {
        let [name, reason] = [name, reason].map(|text| text.replace(char::is_control, " "));
        text += &format!("  {name}");
        if *represents > 1 {
            text += &format!(", which stands for {represents} files of similar size");
        }
        text += &format!("\n    {reason}\n");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Renders the estimate for 1,000 equal files, from a sample of two.
    fn render_sample(failed: usize, instance_type: &str) -> String {
        let fail =
            |_| SampleFailure { name: "a\n.mp4".into(), reason: "Why.".into(), represents: 500 };
        let estimate = Estimate {
            total: 1000,
            bytes: 1000 << 20,
            sampled: 2,
            sample_cpu_s: 72.0,
            cpu_s: 1.8e6 * (2 - failed) as f64,
            margin_s: 3.6e6 * failed as f64,
            workers: Some(Workers { instance_type: instance_type.into(), max: 10 }),
            failures: (0..failed).map(fail).collect(),
            ..Estimate::default()
        };
        render(&add_price(estimate), &Screen::plain())
    }

    #[test]
    fn the_price_follows_from_the_cpu_time_and_the_workers() {
        let expected = "\
files     1000, 1.05 GB
sample    2, which took 1 min 12 s of CPU time
CPU time  about 1000.0 h
price     about $42.50 on c6i.xlarge, on demand
duration  at least 25 h 0 min, with workers limited to 10
";
        let text = render_sample(0, "c6i.xlarge");
        assert!(text.starts_with(expected), "{text}");
    }

    #[test]
    fn the_price_includes_the_retrieval_and_archived_files_are_named() {
        let estimate = Estimate {
            cpu_s: 3.6e6,
            retrieval_dollars: 10.0,
            archived: vec!["old.mp4".into(); 21],
            workers: Some(Workers { instance_type: "c6i.xlarge".into(), max: 10 }),
            ..Estimate::default()
        };
        let warning = warn_about_archived(&estimate.archived).unwrap();
        assert!(warning.contains("21 of the files") && warning.contains("old.mp4"), "{warning}");

        let text = render(&add_price(estimate), &Screen::plain());
        for expected in ["about $52.50 on", "retrieval  about $10.00", "archived   21"] {
            assert!(text.contains(expected), "{text}");
        }
    }

    #[test]
    fn an_estimate_says_what_it_does_not_know() {
        for (failed, instance_type, expected) in [
            (0, "g5.xlarge", "unknown; see EC2's price list for g5.xlarge"),
            (2, "c6i.large", "CPU time  unknown\nprice     unknown\n"),
            (1, "c6i.large", "about 500.0 h ± 200 % (a larger --sample"),
            (1, "c6i.large", "unpriced  500 of the files"),
            (1, "c6i.large", "a .mp4, which stands for 500 files"),
        ] {
            let text = render_sample(failed, instance_type);
            assert!(text.contains(expected), "{text}");
        }
    }
}
