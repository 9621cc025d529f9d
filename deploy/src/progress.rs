//! Tells the caller how a long operation is getting on. This crate prints nothing itself.

use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::error::DeployError;

/// A callback that repeatedly receives one line about the current step.
pub type Progress<'a> = &'a mut (dyn FnMut(&str) + Send);

/// Something that the operator should see. Only one step runs at a time.
#[derive(Debug)]
pub enum Event<'a> {
    Started {
        step: &'a str,
    },
    /// The same text may come many times.
    Progress {
        step: &'a str,
        text: &'a str,
    },
    /// This is the progress of a resize, which is also a command of its own.
    Resizing {
        step: &'a str,
        text: &'a str,
    },
    /// The step is over, even if it has failed or was cancelled.
    Ended,
    Succeeded {
        step: &'a str,
        took: Duration,
    },
    Note(&'a str),
}

/// The callback that receives each [`Event`].
#[derive(Clone)]
pub struct Reporter(Arc<dyn Fn(Event<'_>) + Send + Sync>);

impl Reporter {
    pub fn new(callback: impl Fn(Event<'_>) + Send + Sync + 'static) -> Self {
        Self(Arc::new(callback))
    }

    pub(crate) fn send(&self, event: Event<'_>) {
        (self.0)(event);
    }

    pub(crate) fn note(&self, text: &str) {
        self.send(Event::Note(text));
    }

    /// Starts a step, which ends when the returned value is dropped.
    pub(crate) fn start(&self, step: &str) -> RunningStep<'_> {
        self.send(Event::Started { step });
        RunningStep(self)
    }

    /// Reports the progress of `work`, and then its duration.
    pub async fn run_step<T>(
        &self,
        step: &str,
        work: impl AsyncFnOnce(Progress<'_>) -> Result<T, DeployError>,
    ) -> Result<T, DeployError> {
        let started = Instant::now();
        let _running = self.start(step);
        let value = work(&mut |text| self.send(Event::Progress { step, text })).await?;
        self.send(Event::Succeeded { step, took: started.elapsed() });
        Ok(value)
    }
}

pub(crate) struct RunningStep<'a>(&'a Reporter);

impl Drop for RunningStep<'_> {
    fn drop(&mut self) {
        self.0.send(Event::Ended);
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn a_step_that_fails_or_is_cancelled_ends_without_succeeding() {
        let (sender, events) = std::sync::mpsc::channel();
        let reporter = Reporter::new(move |event| sender.send(format!("{event:?}")).unwrap());

        reporter.run_step::<()>("a", async |_| Err(DeployError::PlanOutdated)).now_or_never();
        reporter.run_step::<()>("a", async |_| std::future::pending().await).now_or_never();

        let events: Vec<String> = events.try_iter().collect();
        assert_eq!(events, [r#"Started { step: "a" }"#, "Ended"].repeat(2));
    }
}
