//! Measures the CPU time of tasks. The counters belong to the process, which runs one at a time.

use std::time::Duration;

use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike;
use nix::sys::wait::{WaitPidFlag, waitpid};
use tokio::time::{sleep, timeout};
use vp_jobs::tasks::{Outcome, TaskState};

/// A child that this process has inherited from a wrapper script may never end.
const REAP_TIMEOUT: Duration = Duration::from_secs(1);
const REAP_INTERVAL: Duration = Duration::from_millis(5);

/// Runs a task, and adds the CPU time of this process and its children to the outcome.
pub async fn measure(task: impl Future<Output = Outcome>) -> nix::Result<Outcome> {
    let before_s = read_total_s()?;
    let outcome = task.await;

    // A task that ends early kills its children without waiting for them. The kernel counts a child
    // only once it is reaped, so its time would otherwise go to the next task.
    if outcome.state != TaskState::Done {
        let _ = timeout(REAP_TIMEOUT, reap_children()).await;
    }
    Ok(Outcome { cpu_s: Some(read_total_s()? - before_s), ..outcome })
}

/// Returns when this process has no child left.
async fn reap_children() {
    while waitpid(None, Some(WaitPidFlag::WNOHANG)).is_ok() {
        sleep(REAP_INTERVAL).await;
    }
}

fn read_total_s() -> nix::Result<f64> {
    let mut total_us = 0;
    for who in [UsageWho::RUSAGE_SELF, UsageWho::RUSAGE_CHILDREN] {
        let usage = getrusage(who)?;
        total_us += (usage.user_time() + usage.system_time()).num_microseconds();
    }
    Ok(total_us as f64 / 1e6)
}

#[cfg(test)]
mod tests {
    use std::process::Stdio;

    use tokio::io::AsyncReadExt;
    use tokio::process::Command;

    use super::*;

    /// No other test may run in this binary, because its time and its children would count too.
    #[tokio::test]
    async fn a_killed_child_counts_for_its_own_task_and_waiting_does_not_count() {
        // This child outlives the tasks, and must not hold up their outcomes.
        let mut bystander = Command::new("sleep").arg("60").kill_on_drop(true).spawn().unwrap();

        let cancelled = measure(async {
            // The shell prints a line once it has used a second of CPU time.
            let script = "trap echo XCPU; ulimit -S -t 1; while :; do :; done";
            let mut command = Command::new("sh");
            command.args(["-c", script]).stdout(Stdio::piped()).kill_on_drop(true);
            let mut child = command.spawn().unwrap();
            child.stdout.take().unwrap().read_u8().await.unwrap();
            Outcome { state: TaskState::Cancelled, ..Outcome::default() }
        });
        assert!(cancelled.await.unwrap().cpu_s.unwrap() > 0.5);

        let idle = measure(async {
            Command::new("sleep").arg("0.5").status().await.unwrap();
            Outcome::default()
        });
        assert!(idle.await.unwrap().cpu_s.unwrap() < 0.5);
        assert_eq!(bystander.try_wait().unwrap(), None);
    }
}
