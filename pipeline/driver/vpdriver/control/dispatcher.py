"""Starts and cancels attempts on the workers, and applies their outcomes. It never calls S3."""

import itertools
import sys
import threading
import time
from collections import Counter, deque
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager
from dataclasses import dataclass

from vpdriver.common.log import log
from vpdriver.jobs.job import Attempt, Job, Stage
from vpdriver.scheduling import retries
from vpdriver.scheduling.fleet import Fleet, Workers
from vpdriver.scheduling.health import name_symptom
from vpdriver.scheduling.retries import Candidates, Decision, Failure
from vpdriver.storage.records import FailedAttempt, Outcome, Request, Task

from .allocator import Allocator
from .registry import Registry
from .tracing import MAX_REASON_LENGTH

# result.json is written every second, so it has only the newest failures, with short reasons.
MAX_FAILED_ATTEMPTS = 10
# Workers are not trusted, and an absurd sum would make result.json invalid.
MAX_ATTEMPT_CPU_S = 30 * 24 * 3600
# The log archive takes only 1 MiB a minute, and many jobs of a batch can fail in that time.
MAX_TRACEBACK_LENGTH = 3000

# An attempt that takes this many times as long as it should makes its worker suspect.
SLOW_FACTOR = 5
# Requests to S3 alone can make a shorter attempt that slow.
MIN_SLOW_S = 2.0
# Until an attempt has ended, only a rough estimate says how long it should take.
MIN_OVERDUE_S = 60.0
# A worker ends an attempt that hangs sooner than this, so one that still runs is advancing.
ADVANCING_AFTER_S = 45.0
# A worker keeps a function's idle process this long (pipeline/transcode/src/runner.rs).
KEPT_PROCESS_S = 60.0


@dataclass(frozen=True)
class Completion:
    attempt: Attempt
    # This is None if the attempt has not started, because its worker has left.
    outcome: Outcome | None
    # Unlike the outcome's `spent_s`, this includes the time that Spark has taken.
    elapsed_s: float


class Dispatcher:
    """Each attempt waits for its Spark job in a thread of its own.

    No core is reserved for the Kafka intake. Its tasks queue inside Spark while those of the jobs
    queue here, so the intake always gets the next core that becomes free.
    """

    def __init__(
        self,
        workers: Workers,
        registry: Registry,
        wake: threading.Event,
        contain_bugs: Callable[[str], AbstractContextManager[None]],
    ) -> None:
        """`wake` is set whenever an attempt's thread has added to `completions`.

        `contain_bugs` suspends the job with the given id if its block raises.
        """
        self.workers = workers
        self.registry = registry
        self.wake = wake
        self.contain_bugs = contain_bugs
        self.completions: deque[Completion] = deque()
        self.fleet = Fleet(workers, wake)
        self.allocator = Allocator()
        self.serial_numbers = itertools.count()
        # The pool needs no limit, because it starts a thread only if none is idle.
        self.pool = ThreadPoolExecutor(max_workers=sys.maxsize, thread_name_prefix="task")

    def fill_free_cores(self, now: float) -> None:
        jobs = self.registry.active_jobs.values()
        self.fleet.reserved.clear()
        for attempt in self._list_running():
            if job := self.registry.active_jobs.get(attempt.job_id):
                with self.contain_bugs(job.id):
                    self._watch(job, attempt, now)
        if preempted := self.allocator.choose_preempted(jobs, self.fleet.count_cores(), now):
            with self.contain_bugs(preempted.job.id):
                self._preempt(preempted.job, preempted.task, now)

        # This starts the canaries, so that they get a free core before any task.
        self.fleet.update(Counter(attempt.worker.address for attempt in self._list_running()), now)

        candidates = self._list_candidates()
        failing_jobs = [job for job in jobs if job.failures or job.held]
        for job in failing_jobs:
            with self.contain_bugs(job.id):
                self._decide_retries(job, candidates, now)

        choices = self.allocator.choose(jobs, self.fleet.count_cores(), now)
        while self.fleet.list_free() and (choice := next(choices, None)):
            job, task = choice
            with self.contain_bugs(job.id):
                # An earlier choice may have taken the only core that suited this retry.
                if task["name"] in job.failures:
                    self._decide_retries(job, self._list_candidates(), now)
                if task["name"] not in job.held and self.fleet.list_free():
                    self._start(job, task, now)
            if not self.registry.is_active(job):
                # The remaining choices may name the suspended job.
                break

    def _list_candidates(self) -> Candidates:
        return Candidates(self.fleet.list_usable(), self.fleet.list_free(), self.fleet.list_idle())

    def _decide_retries(self, job: Job, workers: Candidates, now: float) -> None:
        job.held.clear()
        for name, failures in list(job.failures.items()):
            if job.is_halted or name in job.running:
                continue
            decision = retries.decide(failures, workers, job.retry_patience_s, now)
            if decision is Decision.GIVE_UP:
                job.give_up_task(name, failures[-1].state, failures[-1].reason)
            elif decision is not Decision.RETRY:
                job.held.add(name)
            if decision is Decision.CLEAR_WORKER:
                self.fleet.reserved.add(failures[-1].address)

        # The other parts of a file probably kill executors too, so one task decides for all.
        suspects = (name for name in job.failures if retries.plan_isolation_s(job.failures[name]))
        if job.stage is not Stage.LIVE and (suspect := next(suspects, None)):
            job.held |= job.pending.keys() - {suspect}

    def find_oldest_jobs(self) -> dict[str, str]:
        """Returns the job of the oldest attempt on each worker, by the worker's address."""
        newest_first = sorted(self._list_running(), key=lambda attempt: -attempt.started_at)
        return {attempt.worker.address: attempt.job_id for attempt in newest_first}

    def _list_running(self) -> list[Attempt]:
        jobs = self.registry.active_jobs.values()
        return [attempt for job in jobs for twins in job.running.values() for attempt in twins]

    def _watch(self, job: Job, attempt: Attempt, now: float) -> None:
        """The worker itself ends an attempt that hangs, so this handles only what it cannot."""
        if job.runs_function:
            attempt.worker.function_ran_at = now

        failures = job.failures.get(attempt.task, ())
        if _is_advancing(attempt, failures, now):
            self.registry.note_advance()
        if now - attempt.started_at < retries.plan_isolation_s(failures):
            self.fleet.reserved.add(attempt.worker.address)

        overdue_s = max(MIN_OVERDUE_S, SLOW_FACTOR * attempt.expected_s)
        if attempt.worker.is_quarantined:
            log("task evicted", job=job.id, task=attempt.task)
            job.was_evicted = True
            self._cancel_attempt(job, attempt, now)
        elif self.fleet.is_lost(attempt.worker.address, now):
            # Its thread then completes it, with Spark's reason.
            self.workers.cancel(attempt.group)
        elif now - attempt.started_at > overdue_s and not job.was_evicted:
            # A task that leaves no memory for the canary would otherwise be evicted for ever.
            attempt.worker.note_slow_task(now)

    def _preempt(self, job: Job, task: Task, now: float) -> None:
        """The task stays pending, and this does not count as a failure."""
        log("task preempted", job=job.id, task=task["name"])
        self.cancel(job, [task["name"]], now)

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

        failures = job.failures.get(name, ())
        failed_on = [failure.address for failure in failures]
        running_on = [twin.worker.address for twin in job.running.get(name, ())]
        is_isolated = retries.plan_isolation_s(failures) > 0
        loaded_on = _list_loaded_workers(job, now) if job.calls_function(name) else set()
        worker = self.fleet.take_core(failed_on + running_on, loaded_on, is_isolated, now)
        if job.calls_function(name):
            job.function_started_at[worker.address] = now
        if job.runs_function:
            worker.function_ran_at = now

        job.attempt_counts[name] += 1
        group = f"{job.id} {name} {next(self.serial_numbers)}"
        expected_s = job.estimate_cost_s(task)
        attempt = Attempt(job.id, name, group, now, job.attempt_counts[name], expected_s, worker)
        job.running.setdefault(name, []).append(attempt)
        tracer = self.registry.entries[job.id].tracer
        tracer.begin_attempt(
            attempt, self.workers.name_worker(worker.address), is_routine=job.stage is Stage.LIVE
        )

        request = Request(
            plan=job.plan,
            task=task,
            nice=job.choose_niceness(name),
            first_rendition=job.choose_first_rendition(name),
            is_given_up=name in job.given_up,
            needs_all_tracks=not retries.may_degrade(failures),
        )
        if pack_range := job.find_pack_range(name):
            request["pack"] = pack_range
        self.pool.submit(self._run, attempt, request)

    def _run(self, attempt: Attempt, request: Request) -> None:
        started_at = time.monotonic()
        address = attempt.worker.address
        if outcome := self.workers.run(attempt.group, address, request):
            outcome = {**outcome, "worker": self.workers.name_worker(address)}
        self.completions.append(Completion(attempt, outcome, time.monotonic() - started_at))
        self.wake.set()

    def cancel(self, job: Job, task_names: Iterable[str], now: float) -> None:
        """Cancels the running attempts of these tasks. Their outcomes will be ignored."""
        for name in task_names:
            for attempt in list(job.running.get(name, ())):
                self._cancel_attempt(job, attempt, now)

    def _cancel_attempt(self, job: Job, attempt: Attempt, now: float) -> None:
        self.workers.cancel(attempt.group)
        self._remove_attempt(job, attempt, now)
        self.registry.entries[job.id].tracer.cancel_attempt(attempt)
        self._count_cpu_time(job, attempt, None, now)

    def _remove_attempt(self, job: Job, attempt: Attempt, now: float) -> None:
        job.running[attempt.task].remove(attempt)
        if not job.running[attempt.task]:
            del job.running[attempt.task]
        self.registry.entries[job.id].changed_at = now

    def cancel_all(self, job: Job, now: float) -> None:
        self.cancel(job, list(job.running), now)

    def apply(self, completion: Completion, now: float) -> None:
        """Passes an outcome to its job, unless the attempt was cancelled."""
        attempt = completion.attempt
        outcome = completion.outcome
        job = self.registry.active_jobs.get(attempt.job_id)
        if not job or attempt not in job.running.get(attempt.task, []):
            return

        if outcome is None:
            self._cancel_attempt(job, attempt, now)
            return

        self._remove_attempt(job, attempt, now)
        self.registry.entries[job.id].tracer.end_attempt(attempt, outcome, completion.elapsed_s)
        self._count_cpu_time(job, attempt, outcome.get("cpu_s"), now)
        _log_outcome(attempt, outcome, completion.elapsed_s)

        state = outcome["state"]
        if state not in ("done", "cancelled"):
            # If the task has another attempt, that goes on, because its worker may be healthier.
            self._record_failure(attempt, outcome)
            job.add_failure(attempt.task, self._build_failure(job, attempt, outcome, now))
            return

        if state == "done":
            self.registry.totals["attempts_done"] += 1
            self.registry.note_advance()
            _compare_workers(job, attempt, outcome, now)
        self.cancel(job, [attempt.task], now)
        job.apply_outcome(attempt.task, outcome, now)

    def _build_failure(self, job: Job, attempt: Attempt, outcome: Outcome, now: float) -> Failure:
        worker = attempt.worker
        neighbours = (other for other in self._list_running() if other.worker is worker)
        if outcome["state"] == "lost" and any(other.job_id != job.id for other in neighbours):
            worker.shared_loss_at = now

        earlier = job.failures.get(attempt.task)
        return Failure(
            state=outcome["state"],
            reason=outcome.get("reason"),
            started_at=attempt.started_at,
            ended_at=now,
            check=worker.request_check(),
            first_ended_at=earlier[0].first_ended_at if earlier else now,
            was_alone=worker.shared_loss_at <= attempt.started_at,
        )

    def _count_cpu_time(
        self, job: Job, attempt: Attempt, reported_s: float | None, now: float
    ) -> None:
        claimed_s = attempt.estimate_cpu_s(now) if reported_s is None else reported_s
        cpu_s = min(max(claimed_s, 0), MAX_ATTEMPT_CPU_S)
        self.registry.usage.add(job.owner, cpu_s, now)
        if job.counts_cpu_time:
            self.registry.entries[job.id].cpu_s += cpu_s

    def _record_failure(self, attempt: Attempt, outcome: Outcome) -> None:
        self.registry.totals["attempts_failed"] += 1
        reason = outcome.get("reason") or outcome["state"]
        failure = FailedAttempt(
            task=attempt.task,
            attempt=attempt.number,
            worker=outcome.get("worker"),
            reason=reason[:MAX_REASON_LENGTH],
        )
        entry = self.registry.entries[attempt.job_id]
        entry.failed_attempts = [*entry.failed_attempts, failure][-MAX_FAILED_ATTEMPTS:]


def _list_loaded_workers(job: Job, now: float) -> set[str]:
    """Lists the workers that still have a process with the job's function and its model."""
    times = job.function_started_at.items()
    job.function_started_at = {address: at for address, at in times if now - at < KEPT_PROCESS_S}
    return set(job.function_started_at)


def _is_advancing(attempt: Attempt, failures: Sequence[Failure], now: float) -> bool:
    """A retry advances only once it has got further than before, unless it has merely lost one
    worker, as a long task on spot instances often does.
    """
    durations_s = [failure.ended_at - failure.started_at for failure in failures]
    is_excused = [failure.state for failure in failures] == ["lost"]
    repeated_s = 0 if is_excused else max(durations_s, default=0)
    return now - attempt.started_at > ADVANCING_AFTER_S + repeated_s


def _compare_workers(job: Job, success: Attempt, outcome: Outcome, now: float) -> None:
    """Draws conclusions from a finished task about all workers that have attempted it."""
    success.worker.note_success()
    cpu_s = outcome.get("cpu_s")
    if cpu_s is not None and outcome["spent_s"] > max(MIN_SLOW_S, SLOW_FACTOR * cpu_s):
        success.worker.note_slow_task(now)

    for failure in job.failures.get(success.task, ()):
        # Another job's task may have killed the executor.
        is_explained = outcome.get("is_degraded") or (
            failure.state == "lost" and not failure.was_alone
        )
        if failure.check.worker is not success.worker and not is_explained:
            symptom = name_symptom(failure.state)
            failure.check.worker.add_strike(job.id, failure.started_at, symptom, now)
            # If workers finish each other's failed tasks, the cause is not one of them.
            success.worker.forgive_strikes()

    for twin in job.running.get(success.task, ()):
        is_outrun = now - twin.started_at > SLOW_FACTOR * (now - success.started_at)
        if is_outrun and twin.worker is not success.worker:
            twin.worker.add_strike(job.id, twin.started_at, "crawls", now)
        if twin.started_at < success.started_at:
            twin.worker.note_slow_task(now)


def _log_outcome(attempt: Attempt, outcome: Outcome, elapsed_s: float) -> None:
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
            elapsed_s=round(elapsed_s, 3),
            upload_bytes=outcome["upload_bytes"],
        )
    elif outcome["state"] != "cancelled":
        log("task failed", **identity, state=outcome["state"], cause=outcome.get("reason"))

    # Each line names the job, so that `vpctl logs --job` finds it.
    traceback = outcome.get("traceback") or ""
    for line in traceback[-MAX_TRACEBACK_LENGTH:].splitlines():
        log("traceback", job=attempt.job_id, line=line)
