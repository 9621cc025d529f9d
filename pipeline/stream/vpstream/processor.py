"""Finds open jobs, runs their tasks on the workers, and publishes the results.

All state is on S3, so a new driver continues where the old one stopped.
"""

import itertools
import math
import sys
import threading
import time
from collections import defaultdict, deque
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict, dataclass
from typing import Protocol

from . import fence, keys, stalls
from .broadcast import Broadcast
from .intake import Block
from .job import CANCELLED, SHORTEST_S, Attempt, Ending, Job, Stage
from .log import log
from .objects import Store, to_json
from .progress import Demand
from .records import Finished, JobResult, Outcome, Plan, Request, Task, Tasks
from .scheduler import Scheduler, Share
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
# When the Lambda's time is over, a plan is unlikely.
OVERDUE_EVERY_S = 60.0
# Lambda drops an event after six hours. Then no plan will come.
UNPLANNED_LIMIT_S = 6 * 3600
# How often it looks for the next segment of a broadcast, besides when blocks arrive.
SEGMENTS_EVERY_S = 1.0
# After an outage it reads so many in one pass.
SEGMENTS_AT_ONCE = 50
NEVER_PLANNED = Ending("failed", "The upload could not be examined within six hours. Try it again.")
UNREADABLE = Ending("failed", "The job's plan cannot be read. Delete the job, and try it again.")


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
        self.scheduler, self.serials = Scheduler(), itertools.count()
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
        for job in self.jobs.values():
            self._read_segments(job, now)
        self._launch(now)
        self._discover(now)
        for job in list(self.jobs.values()):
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
                # This much work keeps one core (docs/scaling.md).
                costs += [self.target_s] * job.live_cores or job.estimate_costs()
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

    # Tasks. Nothing here calls S3.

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
            job.running[attempt.task].remove(attempt)
            _log_outcome(attempt, outcome, all_s)
            if job.running[attempt.task] and outcome["state"] in ("interrupted", "exhausted"):
                continue  # the other attempt may be on a better machine
            self._cancel(job, attempt.task)
            job.settle(attempt.task, outcome, now)

    def _launch(self, now: float) -> None:
        live = [job for job in self.jobs.values() if job.stage is Stage.LIVE]
        jobs = [job for job in self.jobs.values() if job.stage is not Stage.LIVE]
        free = self.workers.cores - sum(job.busy_cores for job in self.jobs.values())
        # The broadcasts take turns. One that waits for a slow task is stopped, so copies are first.
        tasks = [[(it, t) for t in (*it.find_slow(now), *it.find_ready(now))] for it in live]
        in_turn = filter(None, itertools.chain(*itertools.zip_longest(*tasks)))
        for job, task in itertools.islice(in_turn, max(0, free)):
            self._start(job, task, now)
            free -= 1
        # Otherwise the next segment would wait for the task of a file.
        free -= sum(max(0, job.live_cores - job.busy_cores) for job in live)
        if free <= 0:
            return
        # Long whole files and captions leave one core to the other jobs.
        long_room = max(1, self.workers.cores - 1) - sum(j.busy_cores for j in jobs if j.is_long)

        def offer(job: Job) -> Iterator[tuple[Job, Task]]:
            nonlocal long_room
            for task in job.find_ready(now):
                long_room -= job.is_long
                if long_room >= 0 or not job.is_long:
                    yield job, task

        shares: dict[str, dict[str, Share[tuple[Job, Task]]]] = defaultdict(dict)
        for job in jobs:
            shares[job.owner][job.name] = Share(job.busy_cores, job.left, offer(job))
        # Copies get only the cores that no other task wants.
        copies = ((job, task) for job in jobs for task in job.find_slow(now))
        chosen = itertools.chain(self.scheduler.choose(shares), copies)
        for job, task in itertools.islice(chosen, free):
            self._start(job, task, now)

    def _start(self, job: Job, task: Task, now: float) -> None:
        name = task["name"]
        if name in job.running:
            job.copied.add(name)
            log("task duplicated", job=job.name, task=name)
        if not job.running and not job.failures_in_a_row:
            job.idle_since = now
        attempt = Attempt(job.name, name, f"{job.name} {name} {next(self.serials)}", now)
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
            self._look(self.unread[0], now)
            self.unread.popleft()
            self._launch(now)
            self.wake.set()

    def _list(self, now: float) -> None:
        listed = self.store.list_names(keys.OPEN) | self.jobs.keys()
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
        if self.markers[name].is_over and keys.result(name) not in records:
            self.markers[name] = Marker(now)  # it was deleted, and submitted again
        marker = self.markers[name]
        if marker.is_over:
            is_overdue = Stall.UNCLOSED.is_alarm(now - marker.seen_at)
            marker.alarm = Stall.UNCLOSED if is_overdue else None
            marker.look_at = now + (OVERDUE_EVERY_S if is_overdue else CHECK_EVERY_S)
        elif keys.cancel(name) in records:
            self._finish(name, CANCELLED.add_to(self._read_ready(name)), now)
        elif keys.plan(name) in records:
            self._open(name, now)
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

    def _open(self, name: str, now: float) -> None:
        plan, _ = self.store.get_json(keys.plan(name))
        tasks, _ = self.store.get_json(keys.tasks(name))
        try:
            job = self._load(name, plan, tasks, now)
            self._read_segments(job, now)
            # Before the claim, which would otherwise take back the progress of the last driver.
            self._read_progress(job, now)
        except (AttributeError, KeyError, TypeError):
            self._finish(name, UNREADABLE, now)
            return
        if self._write(job.to_claim(self.generation, None), now):
            marker = self.markers[name]
            marker.checked_at = marker.reported_at = now
            self.jobs[name] = job
            log("job opened", job=name, ranges=len(job.ranges), todo=len(job.todo))

    def _load(self, name: str, plan: Plan, tasks: Tasks, now: float) -> Job:
        if plan.get("live_sizes"):
            claim, _ = self.store.get_json(keys.result(name))
            return Broadcast(plan, tasks, claim and claim.get("live"), now)
        done = self.store.list_names(keys.report(name, ""))
        job = Job(plan, tasks, done, self.store.exists(keys.fallback(name)), now)
        if tasks["assemble"]["name"] in done:
            job.ready = self._read_ready(name)
        return job

    def _read_ready(self, name: str) -> Finished | None:
        """The outputs that the last driver has published before the captions."""
        claim, _ = self.store.get_json(keys.result(name))
        if not isinstance(claim, dict) or not claim.get("outputs"):
            return None
        outputs, video, audio = claim["outputs"], claim.get("video"), claim.get("audio")
        return Finished(outputs=outputs, video=video, audio=audio, reason=claim.get("reason"))

    # Running jobs.

    def _read_segments(self, job: Job, now: float) -> None:
        marker = self.markers[job.name]
        if not isinstance(job, Broadcast) or now - marker.segments_read_at < SEGMENTS_EVERY_S:
            return
        for _ in range(SEGMENTS_AT_ONCE):
            key = keys.segment(job.name, str(job.next_number))
            if not job.expects_segments or not (segment := self.store.get_json(key)[0]):
                marker.segments_read_at = now
                job.end_if_silent(now)
                break
            try:
                job.add(segment)
                skipped = job.skip()
            except (KeyError, TypeError):
                job.ending = UNREADABLE
                return
            if skipped:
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
            log("converting the job as a whole", job=job.name, **asdict(job.fallback))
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
            found, _ = self.store.get_json(keys.progress(job.name))
            share = found.get("progress") if isinstance(found, dict) else None
            if isinstance(share, float) and share != job.progress:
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
        if result != marker.claim:
            marker.etag, marker.claim = fence.write(self.store, result, marker.etag), result
        if not marker.etag or result["state"] != "processing":
            self.jobs.pop(name, None)
            self.markers[name] = Marker(now, look_at=now + CHECK_EVERY_S, is_over=True)
        return marker.etag is not None


def _log_outcome(attempt: Attempt, outcome: Outcome, all_s: float) -> None:
    names = {"job": attempt.job, "task": attempt.task}
    if outcome["state"] == "done":
        times = {"spent_s": round(outcome["spent_s"], 3), "all_s": round(all_s, 3)}
        log("task done", **names, **times, upload_bytes=outcome["upload_bytes"])
    elif outcome["state"] != "cancelled":
        log("task failed", **names, state=outcome["state"], cause=outcome.get("reason"))
