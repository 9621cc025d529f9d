//! Shows on the standard error how far a job is: as a bar on a terminal, and otherwise as lines.

use std::time::Duration;

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressFinish, ProgressStyle};
use vp_jobs::tasks::Task;
use vp_media::model::task::{LOUDNESS_PASSES, Work};
use vp_transcode::local::Event;

use crate::print::write_stderr;

const STEPS: u64 = 1000;
const TICK_INTERVAL: Duration = Duration::from_millis(100);
const TEMPLATE: &str = "{spinner:.cyan} {msg:23} {wide_bar:.cyan/dim} {percent:>3}%  {elapsed:>3}";

/// The bar disappears when the last copy of this is dropped.
#[derive(Clone)]
pub struct Progress(ProgressBar);

impl Progress {
    pub fn start() -> Self {
        let style = ProgressStyle::with_template(TEMPLATE).expect("the template is valid");
        let bar = ProgressBar::new(STEPS)
            .with_style(style.progress_chars("━╸─"))
            .with_finish(ProgressFinish::AndClear)
            .with_message("Probing");
        bar.enable_steady_tick(TICK_INTERVAL);
        Self(bar)
    }

    pub fn show(&self, event: Event<'_>) {
        let bar = &self.0;
        match event {
            Event::StageStarted(tasks) => {
                let title = describe_stage(tasks);
                if bar.is_hidden() && title != bar.message() {
                    write_stderr(&title);
                }
                bar.set_position(0);
                bar.set_message(title);
            }
            Event::Progress(share) => bar.set_position((share * STEPS as f64).round() as u64),
            Event::Retry(failure) => self.show_note(&format!("retrying {failure}")),
            Event::Fallback(failure) => {
                self.show_note(&format!("starting over without chunks, because of {failure}"));
            }
        }
    }

    /// Leaves the terminal to another process, which prints its own progress.
    pub async fn hide_during<T>(&self, work: impl Future<Output = T>) -> T {
        self.0.finish_and_clear();
        self.0.set_draw_target(ProgressDrawTarget::hidden());
        let result = work.await;
        self.0.set_draw_target(ProgressDrawTarget::stderr());
        self.0.reset();
        self.0.enable_steady_tick(TICK_INTERVAL);
        result
    }

    fn show_note(&self, note: &str) {
        self.0.suspend(|| write_stderr(&format!("note: {note}")));
    }
}

fn describe_stage(tasks: &[Task]) -> String {
    match tasks.first().map(|task| &task.work) {
        Some(Work::Index(_) | Work::Plan { .. }) => "Probing".to_owned(),
        Some(Work::Measure { pass, .. } | Work::Gain { pass }) => {
            format!("Measuring loudness {}/{LOUDNESS_PASSES}", pass + 1)
        }
        Some(Work::Video(_) | Work::Audio(_)) if tasks.len() > 1 => {
            format!("Encoding {} chunks", tasks.len())
        }
        Some(Work::Video(_) | Work::Audio(_) | Work::Unchunked) => "Encoding".to_owned(),
        Some(Work::Captions(_)) => "Transcribing".to_owned(),
        _ => "Packaging".to_owned(),
    }
}
