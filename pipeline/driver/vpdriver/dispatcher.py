"""Starts and cancels attempts on the workers, and applies their outcomes. It never calls S3."""

import itertools
import sys
import threading
import time
from collections import deque
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from typing import Protocol

from .allocator import Allocator
from .job import Attempt, Job
from .log import log
from .records import FailedAttempt, Outcome, Request, Task
from .registry import Registry
from .tracing import MAX_REASON_LENGTH

# result.json is written every second, so it has only the newest failures, with short reasons.
MAX_FAILED_ATTEMPTS = 10
# Workers are not trusted, and an absurd sum would make result.json invalid.
MAX_ATTEMPT_CPU_S = 30 * 24 * 3600
# The log archive takes only 1 MiB a minute, and many jobs of a batch can fail in that time.
MAX_TRACEBACK_LENGTH = 3000


class Workers(Protocol):
    """`Executors` implements this with Spark, and tests simulate it."""

    cores: int

    def run(self, group: str, request: Request) -> Outcome: ...
    def cancel(self, group: str) -> None: ...
    def find_worker(self, group: str) -> str | None: ...


@dataclass(frozen=True)
class Completion:
    attempt: Attempt
    outcome: Outcome
    # Unlike the outcome's `spent_s`, this includes the time that Spark has taken.
    elapsed_s: float


class Dispatcher:
    """Each attempt waits for its Spark job in a thread of its own.

    No core is reserved for the Kafka intake. Its tasks queue inside Spark while those of the jobs
    queue here, so the intake always gets the next core that becomes free.
    """

    def __init__(self, workers: Workers, registry: Registry, wake: threading.Event) -> None:
        """`wake` is set whenever an attempt's thread has added to `completions`."""
        self.workers = workers
        self.registry = registry
        self.wake = wake
        self.completions: deque[Completion] = deque()
        self.allocator = Allocator()
        self.serial_numbers = itertools.count()
        # The pool needs no limit, because it starts a thread only if none is idle.
        self.pool = ThreadPoolExecutor(max_workers=sys.maxsize, thread_name_prefix="task")

    def fill_free_cores(self, now: float) -> None:
        jobs = self.registry.active_jobs.values()
        if preempted := self.allocator.choose_preempted(jobs, self.workers.cores, now):
            self._preempt(preempted.job, preempted.task, now)
        for job, task in self.allocator.choose(jobs, self.workers.cores, now):
            self._start(job, task, now)

    def _preempt(self, job: Job, task: Task, now: float) -> None:
        """The task stays pending, and this does not count as a failure."""
        log("task preempted", job=job.id, task=task["name"])
        self.cancel(job, [task["name"]], now)
        self.registry.entries[job.id].changed_at = now

    def _start(self, job: Job, task: Task, now: float) -> None:
        name = task["name"]
        if name in job.running:
            job.duplicated.add(name)
            log("task duplicated", job=job.id, task=name)
        if not job.running and not job.consecutive_failures:
            # The time that the job has spent in the queue must not make this task look slow.
            job.no_progress_since = now
        if job.is_batch and not job.attempt_counts:
            # A short clip then ends before anything is read or written about its progress.
            self.registry.entries[job.id].restart_timers(now)

        job.attempt_counts[name] += 1
        group = f"{job.id} {name} {next(self.serial_numbers)}"
        expected_s = job.estimate_cost_s(task)
        attempt = Attempt(job.id, name, group, now, job.attempt_counts[name], expected_s)
        job.running.setdefault(name, []).append(attempt)
        self.registry.entries[job.id].tracer.begin_attempt(attempt)

        request = Request(
            plan=job.plan, task=task, nice=job.niceness, dropped_renditions=job.renditions_to_drop
        )
        self.pool.submit(self._run, attempt, request)

    def _run(self, attempt: Attempt, request: Request) -> None:
        started_at = time.monotonic()
        outcome = self.workers.run(attempt.group, request)
        self.completions.append(Completion(attempt, outcome, time.monotonic() - started_at))
        self.wake.set()

    def cancel(self, job: Job, task_names: Iterable[str], now: float) -> None:
        """Cancels the running attempts of these tasks. Their outcomes will be ignored."""
        for name in task_names:
            for attempt in job.running.pop(name, []):
                self.workers.cancel(attempt.group)
                self.registry.entries[job.id].tracer.cancel_attempt(attempt)
                self._count_cpu_time(attempt, None, now)

    def cancel_all(self, job: Job, now: float) -> None:
        self.cancel(job, list(job.running), now)

    def apply(self, completion: Completion, now: float) -> None:
        """Passes an outcome to its job, unless the attempt was cancelled."""
        attempt = completion.attempt
        outcome = completion.outcome
        job = self.registry.active_jobs.get(attempt.job_id)
        if not job or attempt not in job.running.get(attempt.task, []):
            return

        job.running[attempt.task].remove(attempt)
        self.registry.entries[job.id].changed_at = now
        self.registry.entries[job.id].tracer.end_attempt(attempt, outcome, completion.elapsed_s)
        self._count_cpu_time(attempt, outcome.get("cpu_s"), now)
        _log_completion(completion)
        if outcome["state"] == "done":
            self.registry.totals["attempts_done"] += 1
        elif outcome["state"] != "cancelled":
            self.registry.totals["attempts_failed"] += 1
            self._record_failure(attempt, outcome)

        if job.running[attempt.task] and outcome["state"] in ("interrupted", "exhausted"):
            # The task's other attempt may be on a healthier machine.
            return
        self.cancel(job, [attempt.task], now)
        job.apply_outcome(attempt.task, outcome, now)

    def _count_cpu_time(self, attempt: Attempt, reported_s: float | None, now: float) -> None:
        cpu_s = attempt.estimate_cpu_s(now) if reported_s is None else reported_s
        self.registry.entries[attempt.job_id].cpu_s += min(max(cpu_s, 0), MAX_ATTEMPT_CPU_S)

    def _record_failure(self, attempt: Attempt, outcome: Outcome) -> None:
        reason = outcome.get("reason") or outcome["state"]
        failure = FailedAttempt(
            task=attempt.task,
            attempt=attempt.number,
            worker=outcome.get("worker"),
            reason=reason[:MAX_REASON_LENGTH],
        )
        entry = self.registry.entries[attempt.job_id]
        entry.failed_attempts = [*entry.failed_attempts, failure][-MAX_FAILED_ATTEMPTS:]


def _log_completion(completion: Completion) -> None:
    attempt = completion.attempt
    outcome = completion.outcome
    identity = {
        "job": attempt.job_id,
        "task": attempt.task,
        "attempt": attempt.number,
        "worker": outcome.get("worker"),
    }
    if outcome["state"] == "done":
        log(
            "task done",
            **identity,
            spent_s=round(outcome["spent_s"], 3),
            elapsed_s=round(completion.elapsed_s, 3),
            upload_bytes=outcome["upload_bytes"],
        )
    elif outcome["state"] != "cancelled":
        log("task failed", **identity, state=outcome["state"], cause=outcome.get("reason"))

    # Each line names the job, so that `vpctl logs --job` finds it.
    traceback = outcome.get("traceback") or ""
    for line in traceback[-MAX_TRACEBACK_LENGTH:].splitlines():
        log("traceback", job=attempt.job_id, line=line)
