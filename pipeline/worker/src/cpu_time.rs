//! Measures the CPU time of tasks. The counters belong to the process, which runs one at a time.

use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike;
use vp_jobs::tasks::Outcome;
use vp_transcode::measure_living_children;

/// Runs a task, and adds the CPU time of this process and its children to the outcome.
pub async fn measure(task: impl Future<Output = Outcome>) -> nix::Result<Outcome> {
    let before_s = read_total_s()?;
    let outcome = task.await;
    Ok(Outcome { cpu_s: Some(read_total_s()? - before_s), ..outcome })
}

/// This includes a function's process, which outlives its task, and children that were killed but
/// are not reaped yet.
fn read_total_s() -> nix::Result<f64> {
    let mut total_us = 0;
    for who in [UsageWho::RUSAGE_SELF, UsageWho::RUSAGE_CHILDREN] {
        let usage = getrusage(who)?;
        total_us += (usage.user_time() + usage.system_time()).num_microseconds();
    }
    Ok(total_us as f64 / 1e6 + measure_living_children().as_secs_f64())
}

#[cfg(test)]
mod tests {
    use std::process::Stdio;

    use tokio::io::AsyncReadExt;
    use tokio::process::Command;
    use vp_jobs::tasks::TaskState;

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
