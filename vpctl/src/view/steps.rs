//! Shows the steps of a long operation: a spinner while one runs, and then its duration.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use indicatif::ProgressBar;
use vp_deploy::{Event, Reporter};

use super::units::{format_duration, to_millis};
use crate::terminal::{Screen, start_spinner};

pub fn report_to(screen: &Screen) -> Reporter {
    let screen = screen.clone();
    let spinner = Mutex::new(ProgressBar::hidden());
    Reporter::new(move |event| {
        let mut bar = spinner.lock().unwrap_or_else(PoisonError::into_inner);
        match event {
            Event::Started { step } => *bar = start_spinner(step),
            Event::Progress { step, text } => {
                screen.show_progress(&bar, &format!("  {step}: "), text)
            }
            Event::Resizing { step, text } => {
                screen.show_progress(&bar, &format!("{step}: "), text)
            }
            Event::Ended => *bar = ProgressBar::hidden(),
            Event::Succeeded { step, took } => bar.suspend(|| print_step(&screen, step, took, "")),
            Event::Note(text) => bar.suspend(|| screen.note(text)),
        }
    })
}

/// Prints the line for a finished step.
pub fn print_step(screen: &Screen, step: &str, duration: Duration, note: &str) {
    screen.report(&format!("  {step:<20} {:>9}{note}", format_duration(to_millis(duration))));
}
