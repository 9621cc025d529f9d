"""Finds open jobs, runs their tasks on the workers, and publishes the results.

All state is on S3, so a new driver continues where the old one stopped.
"""

import contextlib
import itertools
import math
import sys
import threading
import time
import traceback
from collections import deque
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict, dataclass, field
from typing import Protocol

from . import events, fence, keys, stalls, validation
from .allocator import Allocator
from .broadcast import Broadcast
from .errors import Damaged, Fenced, Interrupted
from .intake import Block
from .job import CANCELLED, SHORTEST_S, Attempt, Ending, Job, Stage
from .log import log
from .objects import Store, to_json
from .progress import Demand
from .records import (
    FailedAttempt,
    Finished,
    JobResult,
    Outcome,
    Plan,
    Progress,
    Request,
    Segment,
    Task,
    Tasks,
)
from .stalls import Stall

# The idle periods keep a driver without open jobs at 10 requests a minute.
LIST_EVERY_S, IDLE_LIST_EVERY_S = 1.0, 8.0
FENCE_EVERY_S, IDLE_FENCE_EVERY_S = 2.0, 30.0
REPORT_EVERY_S = 1.0
# How often it looks for a job's cancellation, its blocks and the progress of `whole`.
CHECK_EVERY_S = 5.0
# After each listing it looks again at so many markers, so that a large batch of uploads without
# plans does not delay the tasks.
MARKERS_AT_ONCE = 10
# How often it looks at a job that is an alarm, and runs no tasks.
OVERDUE_EVERY_S = 60.0
# SQS keeps the event of an upload so long (`IngestQueue` in deploy/cluster.yaml).
UNPLANNED_LIMIT_S = 14 * 24 * 3600
# How often it looks for the next segment of a broadcast, besides when blocks arrive.
SEGMENTS_EVERY_S = 1.0
# After an outage it reads so many in one pass.
SEGMENTS_AT_ONCE = 50
# result.json is written every second, so it has only the newest failures, with short reasons.
MAX_FAILED_ATTEMPTS = 10
MAX_REASON_LENGTH = 300
NEVER_PLANNED = Ending("failed", "The upload could not be probed within 14 days. Try it again.")
DAMAGED = "The job's record {} is damaged. Send the video again."
# These two tasks need only the plan, so they can replace a damaged tasks.json.
UNCHUNKED = Tasks(
    ranges=[],
    whole=Task(name="whole", work="whole", start_s=0, cost_s=0, blocks=[]),
    assemble=Task(name="assemble", work="assemble", start_s=0, cost_s=0, blocks=[]),
    has_preview=False,
)


class Workers(Protocol):
    """See `Executors`."""

    cores: int

    def run(self, group: str, request: Request) -> Outcome: ...
    def cancel(self, group: str) -> None: ...


@dataclass
class Marker:
    """What the driver knows of `open/JOB`, and what it has written into the job's result.json."""

    seen_at: float
    # When to look for a plan again, or whether a job that is over has been closed.
    look_at: float = -math.inf
    is_over: bool = False
    claim: JobResult | None = None
    etag: str | None = None
    reported_at: float = -math.inf
    checked_at: float = -math.inf
    segments_read_at: float = -math.inf
    alarm: Stall | None = None
    failed_attempts: list[FailedAttempt] = field(default_factory=list)


class Processor:
    """One thread calls `step`. Each attempt waits for its Spark job in a thread of its own.

    No core is reserved for the intake. Its tasks wait inside Spark and those of the jobs wait here,
    so the intake gets the next core that becomes free.
    """

    def __init__(
        self, workers: Workers, store: Store, generation: int, timeout_s: float, target_s: float
    ) -> None:
        self.workers, self.store = workers, store
        self.generation, self.timeout_s, self.target_s = generation, timeout_s, target_s
        self.markers: dict[str, Marker] = {}
        # Those of them that have a plan and are not over.
        self.jobs: dict[str, Job] = {}
        # Those that it will look at, one in each pass, so that tasks start in between.
        self.unread: deque[str] = deque()
        self.allocator = Allocator()
        self.serials = itertools.count()
        # It starts a thread only if none is idle.
        self.pool = ThreadPoolExecutor(max_workers=sys.maxsize, thread_name_prefix="task")
        # Other threads write these four.
        self.outcomes: deque[tuple[Attempt, Outcome, float]] = deque()
        self.arrivals: deque[Block] = deque()
        self.announced, self.wake = threading.Event(), threading.Event()
        self.listed_at = self.fenced_at = -math.inf
        # Whether it has read all open jobs since its start, and since S3 last failed.
        self.knows_all = False
        self.has_workers, self.workers_changed_at = False, -math.inf

    def announce(self) -> None:
        """Called when a batch begins: there may be a new job."""
        self.announced.set()
        self.wake.set()

    def deliver(self, blocks: list[Block]) -> None:
        """Called when a batch has stored these blocks."""
        self.arrivals.extend(blocks)
        self.wake.set()

    def step(self, now: float) -> None:
        """Makes one pass. `now` is in monotonic seconds. Raises Fenced, or Interrupted if S3 fails:
        then call it again.
        """
        knew_all, self.knows_all = self.knows_all, False
        if bool(self.workers.cores) != self.has_workers:
            self.has_workers, self.workers_changed_at = not self.has_workers, now
        if now - self.fenced_at >= (FENCE_EVERY_S if self.markers else IDLE_FENCE_EVERY_S):
            fence.check(self.store, self.generation)
            self.fenced_at = now
        self._collect(now)
        for job in list(self.jobs.values()):
            with self._contain_errors(job.name, now):
                self._read_segments(job, now)
        self._launch(now)
        self._discover(now)
        for job in list(self.jobs.values()):
            with self._contain_errors(job.name, now):
                self._maintain(job, now)
        self.knows_all = knew_all or not self.unread

    def estimate_demand(self, now: float) -> Demand | None:
        """The work that waits, or None if it is unknown."""
        if not self.knows_all:
            return None
        stuck = {name for name, job in self.jobs.items() if self._is_stuck(job, now)}
        costs: list[float] = []
        for name, marker in self.markers.items():
            job = self.jobs.get(name)
            if job and not job.ending and name not in stuck:
                # This much work keeps one core (docs/operating/scaling.md).
                live_costs = [self.target_s] * job.estimate_live_cores(now)
                # A paused broadcast has no task, but keeps a worker for its next segment.
                costs += live_costs or job.estimate_costs() or [SHORTEST_S]
            elif not marker.is_over:
                costs.append(SHORTEST_S)
        return Demand(round(sum(costs)), len(costs), min(stuck, default=""))

    def describe_alarm(self) -> str:
        """One line about the jobs that have made no progress for too long, or ""."""
        return stalls.describe({name: it.alarm for name, it in self.markers.items() if it.alarm})

    def _is_stuck(self, job: Job, now: float) -> bool:
        # A job that only waits for its turn needs more workers.
        has_tried = bool(job.running or job.failures_in_a_row)
        return self.has_workers and has_tried and self._measure_wait(job, now) >= self.timeout_s

    def _measure_wait(self, job: Job, now: float) -> float:
        return now - max(job.idle_since, self.workers_changed_at)

    @contextlib.contextmanager
    def _contain_errors(self, name: str, now: float) -> Iterator[None]:
        """Keeps a damaged record or a bug that concerns one job from stopping the others."""
        try:
            yield
        except (Fenced, Interrupted):
            raise
        except Damaged as damage:
            events.record("job ended by a damaged record", damage.key, damage.fault)
            ending = Ending("failed", DAMAGED.format(damage.key))
            if job := self.jobs.get(name):
                job.ending = ending
            else:
                self._finish(name, ending.add_to(_find_ready(self._read_claim(name))), now)
        except Exception as error:
            trace = traceback.format_exc()
            events.record("job suspended by a bug", name, repr(error), traceback=trace)
            self._suspend(name, now)

    def _suspend(self, name: str, now: float) -> None:
        """Forgets a job's state in memory. It is opened again later, as by a new driver."""
        if job := self.jobs.pop(name, None):
            self._cancel(job, *job.running)
        marker = self.markers[name]
        marker.alarm = Stall.BUG
        marker.look_at = now + OVERDUE_EVERY_S

        ours = JobResult(job=name, state="processing", generation=self.generation)
        claim = self._read_claim(name) or ours
        # Beside outputs, the reason is a warning about them, which must stay.
        if not claim.get("outputs"):
            self._write({**claim, **ours, "reason": Stall.BUG.value.sentence}, now)

    # Tasks. They cause no requests to S3.

    def _collect(self, now: float) -> None:
        while self.arrivals:
            block = self.arrivals.popleft()
            if job := self.jobs.get(block.job):
                job.add_blocks({block.number}, now)
                self.markers[job.name].segments_read_at = -math.inf
            elif block.job in self.markers and block.job not in self.unread:
                self.unread.appendleft(block.job)  # blocks are sent after the plan
        while self.outcomes:
            attempt, outcome, all_s = self.outcomes.popleft()
            job = self.jobs.get(attempt.job)
            if not job or attempt not in job.running.get(attempt.task, ()):
                continue  # the driver has cancelled it
            with self._contain_errors(job.name, now):
                self._settle(job, attempt, outcome, all_s, now)

    def _settle(
        self, job: Job, attempt: Attempt, outcome: Outcome, all_s: float, now: float
    ) -> None:
        job.running[attempt.task].remove(attempt)
        _log_outcome(attempt, outcome, all_s)
        if outcome["state"] not in ("done", "cancelled"):
            failure = FailedAttempt(
                task=attempt.task,
                attempt=attempt.number,
                worker=outcome.get("worker"),
                reason=(outcome.get("reason") or outcome["state"])[:MAX_REASON_LENGTH],
            )
            marker = self.markers[job.name]
            marker.failed_attempts = [*marker.failed_attempts, failure][-MAX_FAILED_ATTEMPTS:]

        if job.running[attempt.task] and outcome["state"] in ("interrupted", "exhausted"):
            return  # the other attempt may be on a better machine
        self._cancel(job, attempt.task)
        job.settle(attempt.task, outcome, now)

    def _launch(self, now: float) -> None:
        for job, task in self.allocator.choose(self.jobs.values(), self.workers.cores, now):
            self._start(job, task, now)

    def _start(self, job: Job, task: Task, now: float) -> None:
        name = task["name"]
        if name in job.running:
            job.copied.add(name)
            log("task duplicated", job=job.name, task=name)
        if not job.running and not job.failures_in_a_row:
            job.idle_since = now
        job.attempt_numbers[name] += 1
        group = f"{job.name} {name} {next(self.serials)}"
        attempt = Attempt(job.name, name, group, now, job.attempt_numbers[name])
        job.running.setdefault(name, []).append(attempt)
        dropped = job.dropped if isinstance(job, Broadcast) and job.stage is Stage.LIVE else 0
        request = Request(plan=job.plan, task=task, nice=job.nice, dropped=dropped)
        self.pool.submit(self._run, attempt, request)

    def _run(self, attempt: Attempt, request: Request) -> None:
        begun = time.monotonic()
        outcome = self.workers.run(attempt.group, request)
        self.outcomes.append((attempt, outcome, time.monotonic() - begun))
        self.wake.set()

    def _cancel(self, job: Job, *tasks: str) -> None:
        for task in tasks:
            for attempt in job.running.pop(task):
                self.workers.cancel(attempt.group)

    # New jobs.

    def _discover(self, now: float) -> None:
        every_s = LIST_EVERY_S if self.markers else IDLE_LIST_EVERY_S
        if self.announced.is_set() or now - self.listed_at >= every_s:
            self.announced.clear()
            self.listed_at = -math.inf  # so that a listing that fails is repeated
            self._list(now)
            self.listed_at = now
        if self.unread:
            with self._contain_errors(self.unread[0], now):
                self._look(self.unread[0], now)
            self.unread.popleft()
            self._launch(now)
            self.wake.set()

    def _list(self, now: float) -> None:
        # S3 may refuse a key that is made from the name of a foreign object.
        listed = set(filter(str.isalnum, self.store.list_names(keys.OPEN))) | self.jobs.keys()
        new = sorted(listed - self.markers.keys())
        self.markers = {name: self.markers.get(name) or Marker(now) for name in listed}
        self.unread = deque(new + [name for name in self.unread if name in listed])
        if len(self.unread) == len(new):  # the turn of the last listing is over
            others = listed.difference(self.jobs, new)
            due = sorted((self.markers[name].look_at, name) for name in others)
            self.unread.extend(name for at, name in due[:MARKERS_AT_ONCE] if at <= now)

    def _look(self, name: str, now: float) -> None:
        """Looks at a marker that has no running job."""
        records = {keys.records(name) + it for it in self.store.list_names(keys.records(name))}
        if keys.closed(name) in records or keys.submitted(name) not in records:
            # A late duplicate of the upload's event has written the marker again.
            self.store.delete(keys.open(name))
            del self.markers[name]
            return

        claim = self._read_claim(name) if keys.result(name) in records else None
        if self.markers[name].is_over and not claim:
            # Its result is damaged, or it was deleted and submitted again.
            self.markers[name] = Marker(now)
        marker = self.markers[name]
        if claim:
            marker.failed_attempts = claim.get("failed_attempts", [])
        else:
            marker.claim = None

        if marker.is_over:
            is_overdue = Stall.UNCLOSED.is_alarm(now - marker.seen_at)
            marker.alarm = Stall.UNCLOSED if is_overdue else None
            marker.look_at = now + (OVERDUE_EVERY_S if is_overdue else CHECK_EVERY_S)
        elif keys.cancel(name) in records:
            self._finish(name, CANCELLED.add_to(_find_ready(claim)), now)
        elif keys.plan(name) in records:
            self._open(name, claim, now)
        else:
            self._await_plan(name, now)

    def _await_plan(self, name: str, now: float) -> None:
        marker = self.markers[name]
        waited_s = now - marker.seen_at
        marker.alarm = Stall.UNPLANNED if Stall.UNPLANNED.is_alarm(waited_s) else None
        marker.look_at = now + (OVERDUE_EVERY_S if marker.alarm else 0)
        if waited_s >= UNPLANNED_LIMIT_S:
            self._finish(name, NEVER_PLANNED, now)
        elif reason := Stall.UNPLANNED.explain(waited_s):
            claim = JobResult(job=name, state="processing", generation=self.generation)
            self._write({**claim, "reason": reason}, now)

    def _open(self, name: str, claim: JobResult | None, now: float) -> None:
        job = self._load(name, claim, now)
        for failure in self.markers[name].failed_attempts:
            job.attempt_numbers[failure["task"]] = failure["attempt"]

        self._read_segments(job, now)
        # Before the claim, which would otherwise take back the progress of the last driver.
        self._read_progress(job, now)
        if self._write(job.to_claim(self.generation, None), now):
            marker = self.markers[name]
            marker.checked_at = marker.reported_at = now
            self.jobs[name] = job
            log("job opened", job=name, ranges=len(job.ranges), todo=len(job.todo))

    def _load(self, name: str, claim: JobResult | None, now: float) -> Job:
        plan = validation.read(self.store, keys.plan(name), Plan)
        if not plan or plan["job"] != name:
            raise Damaged(keys.plan(name), "it is not the plan of this job")
        tasks = self._read_tasks(name)

        if plan.get("live_sizes"):
            return Broadcast(plan, tasks, claim.get("live") if claim else None, now)
        done = self.store.list_names(keys.report(name, ""))
        job = Job(plan, tasks, done, self.store.exists(keys.fallback(name)), now)
        if tasks["assemble"]["name"] in done:
            job.ready = _find_ready(claim)
        return job

    def _read_tasks(self, name: str) -> Tasks:
        key = keys.tasks(name)
        try:
            if tasks := validation.read(self.store, key, Tasks):
                return tasks
            fault = "it is missing"
        except Damaged as damage:
            fault = damage.fault
        validation.report_discarded(key, fault)
        return UNCHUNKED

    def _read_claim(self, name: str) -> JobResult | None:
        return validation.read_derivable(self.store, keys.result(name), JobResult)

    # Running jobs.

    def _read_segments(self, job: Job, now: float) -> None:
        marker = self.markers[job.name]
        if not isinstance(job, Broadcast) or now - marker.segments_read_at < SEGMENTS_EVERY_S:
            return
        for _ in range(SEGMENTS_AT_ONCE):
            key = keys.segment(job.name, str(job.next_number))
            is_expected = job.expects_segments and not job.ending
            segment = validation.read(self.store, key, Segment) if is_expected else None
            if not segment:
                marker.segments_read_at = now
                job.end_if_silent(now)
                break
            job.add(segment)
            if skipped := job.skip():
                log("segments skipped", job=job.name, count=len(skipped))
                self._cancel(job, *(name for name in skipped if name in job.running))

    def _maintain(self, job: Job, now: float) -> None:
        marker = self.markers[job.name]
        if not job.ending and now - marker.checked_at >= CHECK_EVERY_S:
            if self.store.exists(keys.cancel(job.name)):
                job.ending = CANCELLED
            self._read_progress(job, now)
            marker.checked_at = now
        if job.ending:
            # Running tasks end soon by themselves. What they wrote after the end would stay on S3.
            if not job.running or not self.has_workers:
                self._cancel(job, *job.running)
                self._finish(job.name, job.ending.add_to(job.ready), now)
            return
        if job.fallback:
            self.store.put_if_absent(keys.fallback(job.name), to_json(asdict(job.fallback)))
            log("transcoding the job as a whole", job=job.name, **asdict(job.fallback))
            if job.fallback.state == "broken":
                events.record("chunks discarded", job.name, str(job.fallback.cause))
            self._cancel(job, *job.running)
            job.fall_back()
            self.wake.set()
        begins_to_play = job.playable_s and not (marker.claim and marker.claim.get("playable_s"))
        shown = marker.claim and marker.claim.get("live")
        has_grown = isinstance(job, Broadcast) and job.has_grown(shown or None)
        is_ready = job.ready and not (marker.claim and "outputs" in marker.claim)
        if begins_to_play or has_grown or is_ready or now - marker.reported_at >= REPORT_EVERY_S:
            self._report(job, now)
            marker.reported_at = now

    def _read_progress(self, job: Job, now: float) -> None:
        """Reads which blocks have arrived, and how far `whole` is."""
        if job.stage is Stage.LIVE:
            # A listing would grow with the broadcast.
            missing = {block for task in job.todo.values() for block in task["blocks"]} - job.blocks
            job.add_blocks({it for it in missing if self._has_block(job, it)}, now)
        elif job.waits_for_blocks:
            names = self.store.list_names(keys.block(job.name, ""))
            job.add_blocks({int(name) for name in names if name.isdecimal()}, now)
        # The workers read from Kafka, so nothing can arrive without one.
        if not job.waits_for_blocks or not self.has_workers:
            job.no_block_since = now
        elif now - job.no_block_since >= job.block_wait_s:
            job.give_up_blocks()
            log("blocks are missing, starting without them", job=job.name)
        if job.stage is Stage.WHOLE and (job.running or job.name not in self.jobs):
            found = validation.read_derivable(self.store, keys.progress(job.name), Progress)
            share = found["progress"] if found else None
            if share is not None and 0 <= share <= 1 and share != job.progress:
                job.progress, job.idle_since, job.failures_in_a_row = share, now, 0

    def _has_block(self, job: Job, number: int) -> bool:
        return self.store.exists(keys.block(job.name, str(number)))

    def _report(self, job: Job, now: float) -> None:
        """Writes into the claim how far the job is, and why it is stalled."""
        stall = stalls.find_cause(self.has_workers, job.failures_in_a_row, bool(job.running))
        waited_s = self._measure_wait(job, now)
        lacks_workers = stall is Stall.NO_WORKER and waited_s >= self.timeout_s
        self.markers[job.name].alarm = stall if lacks_workers or stall.is_alarm(waited_s) else None
        # A job that waits for its blocks does not wait for other jobs.
        is_held_up = stall is not Stall.QUEUED or any(job.find_ready(now))
        reason = stall.explain(waited_s) if is_held_up else None
        if not self._write(job.to_claim(self.generation, reason), now):
            self._cancel(job, *job.running)

    def _finish(self, name: str, ending: Ending, now: float) -> None:
        if self._write(ending.to_result(name, self.generation), now):
            log("job ended", job=name, state=ending.state, reason=ending.reason)

    def _write(self, result: JobResult, now: float) -> bool:
        """Writes result.json if it changes. False if the job was over before."""
        name = result["job"]
        marker = self.markers[name]
        if marker.failed_attempts:
            result = {**result, "failed_attempts": marker.failed_attempts}
        if result != marker.claim:
            marker.etag, marker.claim = fence.write(self.store, result, marker.etag), result
        if not marker.etag or result["state"] != "processing":
            self.jobs.pop(name, None)
            self.markers[name] = Marker(now, look_at=now + CHECK_EVERY_S, is_over=True)
        return marker.etag is not None


def _find_ready(claim: JobResult | None) -> Finished | None:
    """The outputs that the last driver has published before the captions."""
    if not claim or not claim.get("outputs"):
        return None
    return Finished(
        outputs=claim["outputs"],
        video=claim.get("video"),
        audio=claim.get("audio"),
        reason=claim.get("reason"),
    )


def _log_outcome(attempt: Attempt, outcome: Outcome, all_s: float) -> None:
    names = {
        "job": attempt.job,
        "task": attempt.task,
        "attempt": attempt.number,
        "worker": outcome.get("worker"),
    }
    if outcome["state"] == "done":
        times = {"spent_s": round(outcome["spent_s"], 3), "all_s": round(all_s, 3)}
        log("task done", **names, **times, upload_bytes=outcome["upload_bytes"])
    elif outcome["state"] != "cancelled":
        log("task failed", **names, state=outcome["state"], cause=outcome.get("reason"))
