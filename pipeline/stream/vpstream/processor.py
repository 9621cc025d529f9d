"""Finds open jobs, runs their tasks on the workers, and publishes the results.

    open jobs ──claim──┬─> segments and sound, one Spark job each ──all done──> join ──> result.json
                       └─> whole file, one Spark job ──────────────────────────────────> result.json

All state is on S3, so a new driver continues where the old one stopped.
"""

import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from . import demand, fence, stalls
from .errors import BadVideo, Fenced, Interrupted
from .objects import to_json
from .plan import read
from .scheduler import choose
from .segments import in_key
from .stalls import Stall
from .work import (
    CUT,
    JOIN,
    SOUND,
    WHOLE,
    attempt,
    convert_whole,
    cut_again,
    join_job,
    missing,
    process_segment,
    process_sound,
)

# Workers read the `end` record that announces a plan. There may be none, or none with a free core,
# so the driver also looks on S3: once a second, less often if the list has several pages.
LIST_EVERY_S = 1.0
PAGE = 1000
# How often it looks for cancellations and reports progress.
CHECK_EVERY_S = 5.0
# An upload has no plan until `ingest` has read it. At each listing the driver looks for so many
# plans, so that a large batch of uploads does not delay the tasks.
UNPLANNED_AT_ONCE = 10
# When the Lambda's time is over, a plan is unlikely.
OVERDUE_EVERY_S = 60.0
# Lambda drops an event after six hours. Then no plan will come.
UNPLANNED_LIMIT_S = 6 * 3600
# Kafka has all segments before the plan is written. If none of the missing ones arrives for this
# time, it has deleted them or is unavailable, and they are cut from the original again.
# The first batch of a new driver has taken over a minute on a busy machine.
SEGMENT_WAIT_S = 120.0
FENCE_EVERY_S = 2.0
# After so many failures of a task, the video is converted as a whole, or the job fails.
TRIES = {"failed": 1, "crashed": 2, "broken": 3, "exhausted": 6}
# Whole files up to this length are converted fast, so they may take the last free worker.
SHORT_S = 60
CANCELLED = ("cancelled", "The job was cancelled.")
NEVER_PLANNED = ("failed", "The upload could not be examined within six hours. Try it again.")
SENTENCES = {
    "exhausted": "The workers have too little memory or disk space for this video: {}.",
    "broken": "A defect of the streaming job stopped this video, please report it: {}.",
}


class Job:
    """An open job that this driver has claimed: its plan, the ETag of the claim, and the remaining
    tasks.
    """

    def __init__(self, name, raw, etag, now):
        self.name, self.raw, self.plan, self.etag = name, raw, None, etag
        self.todo = []
        # Since when no task has ended or advanced, and since when no segment has arrived.
        self.idle_since = self.no_input_since = now
        self.failures_in_a_row = 0
        # Of the finished segments: the time of their tasks, and their length.
        self.spent_s = self.converted_s = 0.0
        # What the claim says now.
        self.reason = self.progress = None
        self.inputs = set()
        self.running = set()
        self.retry_at = {}
        self.failure = None
        self.tries = {}

    @property
    def is_whole(self):
        return WHOLE in self.todo

    @property
    def is_long(self):
        """Whether a whole conversion may keep a worker busy for long."""
        return (
            self.is_whole
            and ((self.raw.get("video") or {}).get("duration_s") or SHORT_S + 1) > SHORT_S
        )

    def ready(self, now):
        """Tasks that can run now."""
        tasks = self.todo or ([] if self.running else [JOIN])
        return [
            task
            for task in tasks
            if task not in self.running
            and self.retry_at.get(task, 0) <= now
            and (task in (WHOLE, SOUND, JOIN, CUT) or task in self.inputs)
        ]

    def waits_for_segments(self):
        return not set(self.todo) - {WHOLE, SOUND, CUT} <= self.inputs


class Processor:
    """One thread calls `step`. Each task runs in its own thread, which submits one Spark job.
    `cores()`: how many tasks can run at once. `timeout_s`: see `Settings`.

    No core is reserved for the intake. Its tasks wait inside Spark and those of the jobs wait here,
    so the intake gets the next core that becomes free.
    """

    def __init__(self, context, store, generation, cores, log, timeout_s):
        self.context, self.store, self.generation, self.cores, self.log = (
            context,
            store,
            generation,
            cores,
            log,
        )
        self.timeout_s = timeout_s
        self.jobs, self.over, self.hints = {}, set(), set()
        # Uploads without a plan: job → (when it was first seen, when to look again).
        self.unplanned = {}
        # Those of them that are more than the remains of a deleted job.
        self.submitted = set()
        # Whether the last pass has read all open jobs.
        self.knows_all = False
        # Jobs whose lack of progress is an alarm: job → Stall.
        self.stalled = {}
        # Whether there are workers, and since when this is so.
        self.has_workers, self.workers_changed_at = None, 0.0
        self.last, self.turn = {}, 0
        # It starts a thread only if none is idle.
        self.pool = ThreadPoolExecutor(max_workers=sys.maxsize, thread_name_prefix="task")
        self.finished = []
        self.wake = threading.Event()
        self.lock = threading.Lock()
        self.list_at = self.checked_at = self.fenced_at = -1e9
        self.arrivals = False

    def hint(self, jobs):
        """Called after each batch, which may have completed segments. `jobs`: those with an `end`
        record in it.
        """
        with self.lock:
            self.hints.update(jobs)
            self.arrivals = True
        self.wake.set()

    def step(self, now):
        """One pass. `now` is in monotonic seconds. Raises Fenced, or Interrupted if S3 fails: then
        call it again.
        """
        if not self.knows_all:
            self.list_at = now
        self.knows_all = False
        if now - self.fenced_at >= FENCE_EVERY_S:
            fence.check(self.store, self.generation)
            self.fenced_at = now
        self._collect(now)
        self._discover(now)
        self._launch(now)
        self.knows_all = True

    def demand(self, now):
        """The work that waits, or None if the last pass has failed."""
        if not self.knows_all:
            return None
        stuck = {job.name for job in self.jobs.values() if self._is_stuck(job, now)}
        return demand.total(self.jobs.values(), stuck, len(self.submitted))

    def _is_stuck(self, job, now):
        # A job that only waits for its turn needs more workers.
        has_tried = job.running or job.failures_in_a_row
        return self.has_workers and has_tried and self._waited_s(job, now) >= self.timeout_s

    def _waited_s(self, job, now):
        return now - max(job.idle_since, self.workers_changed_at)

    def alarm(self):
        """One line about the jobs that have made no progress for too long, or ""."""
        return stalls.alarm(self.stalled)

    def _discover(self, now):
        with self.lock:
            names, self.hints = self.hints, set()
            arrivals, self.arrivals = self.arrivals, False
        # A deleted job gets the same id again if its file is uploaded under the same key.
        self.over -= names
        if now >= self.list_at:
            names |= self._list(now)
        is_check = now - self.checked_at >= CHECK_EVERY_S
        if is_check:
            self.checked_at, arrivals = now, True
        cores = self.cores()
        if bool(cores) != self.has_workers:
            self.has_workers, self.workers_changed_at = bool(cores), now
        for job in list(self.jobs.values()):
            if arrivals and job.plan and job.waits_for_segments():
                self._await_segments(job, cores, now)
            if is_check and self.store.exists(f"jobs/{job.name}/cancel.json"):
                job.failure = job.failure or CANCELLED
            if (is_check or not cores and not job.running) and not job.failure:
                self._report(job, cores, now)
        for name in sorted(names - self.over - set(self.jobs)):
            try:
                self._open(name, now)
            except Interrupted:
                with self.lock:
                    self.hints.add(name)
                raise

    def _list(self, now):
        """The jobs on S3, without the uploads whose plan is not looked for now."""
        listed = self.store.folders("jobs/")
        self.list_at = now + min(LIST_EVERY_S * (1 + len(listed) // PAGE), CHECK_EVERY_S)
        self.over &= listed
        for deleted in self.unplanned.keys() - listed:
            self._forget(deleted)
        due = sorted((at, name) for name, (_, at) in self.unplanned.items() if at <= now)
        return listed - self.unplanned.keys() | {name for _, name in due[:UNPLANNED_AT_ONCE]}

    def _open(self, name, now):
        if self.store.exists(f"jobs/{name}/closed.json"):
            self._close(name)
            return
        raw, etag = self.store.get_json(f"jobs/{name}/plan.json")
        if etag is None:
            self._await_plan(name, now)
            return
        claim = fence.claim(self.store, name, self.generation)
        if claim is None:
            self._close(name)
            return
        self._forget(name)
        job = Job(name, raw, claim, now)
        try:
            job.plan = read(raw, name)
            if job.plan.parts and not self.store.exists(f"work/{name}/whole.json"):
                job.todo = missing(job.plan, self.store.keys(f"work/{name}/out/"))
                self._list_inputs(job)
            else:
                job.todo = [WHOLE]
        except BadVideo as error:
            job.failure = ("failed", str(error))
        if self.store.exists(f"jobs/{name}/cancel.json"):
            job.failure = CANCELLED
        self.jobs[name] = (
            job  # last, because a job that was read only in part would seem to have no tasks left
        )
        if job.failure:
            return
        self.log("job opened", job=name, segments=len(job.plan.parts), todo=len(job.todo))

    def _await_plan(self, name, now):
        """Says that an upload has no plan. Ends its job if it is cancelled or none will come."""
        seen_at = self.unplanned.get(name, (now,))[0]
        is_overdue = Stall.UNPLANNED.is_alarm(now - seen_at)
        if self.store.exists(f"jobs/{name}/submitted.json"):
            self.submitted.add(name)
        else:
            self.submitted.discard(name)
        self.unplanned[name] = (seen_at, now + (OVERDUE_EVERY_S if is_overdue else LIST_EVERY_S))
        reason = Stall.UNPLANNED.reason(now - seen_at)
        if not reason or name not in self.submitted:
            return
        claim = fence.claim(self.store, name, self.generation, reason)
        if claim is None:
            self._close(name)
        elif self.store.exists(f"jobs/{name}/cancel.json"):
            self._finish(Job(name, None, claim, now), *CANCELLED, {})
        elif now - seen_at >= UNPLANNED_LIMIT_S:
            self._finish(Job(name, None, claim, now), *NEVER_PLANNED, {})
        elif is_overdue:
            self.stalled[name] = Stall.UNPLANNED

    def _list_inputs(self, job):
        """Finds the complete segments of a job on S3."""
        prefix = in_key(job.name, "")
        job.inputs = {key[len(prefix) :] for key in self.store.keys(prefix)}

    def _await_segments(self, job, cores, now):
        """Notes the segments that have arrived. Adds the task CUT if no more arrive."""
        before = job.inputs
        self._list_inputs(job)
        # The workers read from Kafka, so nothing can arrive without one.
        if job.inputs != before or not cores or CUT in job.todo:
            job.no_input_since = now
        elif now - job.no_input_since >= SEGMENT_WAIT_S:
            job.todo.insert(0, CUT)
            self.log("segments are missing, cutting the original again", job=job.name)

    def _report(self, job, cores, now):
        """Writes into result.json how far a whole conversion is, and why a job is stalled."""
        progress = job.progress
        if WHOLE in job.running:
            at, _ = self.store.get_json(f"work/{job.name}/progress.json")
            if at and at["duration_s"]:
                progress = round(min(1.0, at["position_s"] / at["duration_s"]), 4)
        if progress != job.progress:
            job.idle_since, job.failures_in_a_row = now, 0
        stall = stalls.cause(cores, job.failures_in_a_row, bool(job.running))
        waited_s = self._waited_s(job, now)
        self.stalled.pop(job.name, None)
        if stall.is_alarm(waited_s) or stall == Stall.NO_WORKER and waited_s >= self.timeout_s:
            self.stalled[job.name] = stall
        # A job that waits for its segments does not wait for other jobs.
        is_held_up = stall != Stall.QUEUED or job.ready(now)
        reason = stall.reason(waited_s) if is_held_up else None
        if (reason, progress) != (job.reason, job.progress):
            claim = fence.claim(self.store, job.name, self.generation, reason, progress)
            job.etag, job.reason, job.progress = claim or job.etag, reason, progress

    def _launch(self, now):
        running = {job.name: len(job.running) for job in self.jobs.values()}
        # Long whole files leave one worker to the other jobs.
        long_room = max(1, self.cores() - 1) - sum(
            job.is_long and bool(job.running) for job in self.jobs.values()
        )
        waiting = {}
        for job in sorted(self.jobs.values(), key=lambda job: self.last.get(job.name, -1)):
            if job.failure:
                if not job.running:
                    self._finish(job, job.failure[0], job.failure[1], {})
                elif not self.cores():
                    # Running tasks end themselves (guard.py). These wait in Spark for a worker.
                    self.context.cancelJobGroup(job.name)
                continue
            tasks = job.ready(now)
            if tasks and job.is_long:
                long_room -= 1
                if long_room < 0:
                    continue
            if tasks:
                waiting[job.name] = tasks
        free = self.cores() - sum(running.values())
        left = {job.name: len(job.todo) + 1 for job in self.jobs.values()}
        owners = {job.name: job.plan.owner for job in self.jobs.values() if job.plan}
        for name, task in choose(waiting, running, self.last, max(0, free), left, owners):
            job = self.jobs[name]
            self.turn += 1
            self.last[name] = self.last[job.plan.owner] = self.turn
            if not job.running and not job.failures_in_a_row:
                job.idle_since = now
            job.running.add(task)
            self.pool.submit(self._task, job, task)

    def _task(self, job, task):
        """Runs one task as one Spark job, in a thread."""
        begun = time.monotonic()
        name, given = job.name, (self.store, job.raw, job.name)
        calls = {
            JOIN: (join_job, *given, self.generation),
            WHOLE: (convert_whole, *given, self.generation),
            SOUND: (process_sound, *given),
        }
        calls[CUT] = (cut_again, *given)
        call = calls.get(task, (process_segment, *given, task))
        try:
            self.context.setLocalProperty("spark.scheduler.pool", name)
            self.context.setJobGroup(name, f"{name} {task}")
            outcome = self.context.parallelize([0], 1).map(lambda _: attempt(*call)).collect()[0]
        except Exception as error:  # a worker or the JVM is lost: the task is retried
            text = str(error)
            outcome = ("again", text[-300:])
        with self.lock:
            self.finished.append((job, task, outcome, time.monotonic() - begun))
        self.wake.set()

    def _collect(self, now):
        """Handles finished tasks one by one. If S3 fails, the current one and the rest stay for the
        next pass.
        """
        while True:
            with self.lock:
                if not self.finished:
                    return
                job, task, outcome, spent = self.finished[0]
            self._settle(job, task, outcome, spent, now)
            with self.lock:
                self.finished.pop(0)

    def _settle(self, job, task, outcome, spent, now):
        state, value = outcome
        if state == "fenced":
            raise Fenced(value)
        if state == "done" and task in (JOIN, WHOLE) and not job.failure:
            self._finish(job, "done", job.plan.warning, value)
            return
        job.running.discard(task)
        if state == "cancelled":
            job.failure = job.failure or CANCELLED
        if job.failure:
            return  # it was cancelled meanwhile, and `_launch` publishes that
        if task not in (job.todo or [JOIN]):
            return  # a segment, but the job is converted as a whole now
        if state == "done":
            job.idle_since, job.failures_in_a_row = now, 0
            job.todo.remove(task)
            times = {name: round(seconds, 3) for name, seconds in {**value, "all_s": spent}.items()}
            what = task if task in (SOUND, CUT) else "segment"
            self.log(f"{what} done", job=job.name, segment=task, **times)
            if what == "segment":
                job.spent_s += value["total_s"]
                job.converted_s += job.plan.parts[int(task)].length_s
            if task == CUT:
                self.hint([])
            return
        job.failures_in_a_row += 1
        tries = job.tries[task, state] = job.tries.get((task, state), 0) + 1
        self.log("task failed", job=job.name, task=task, state=state, tries=tries, cause=value)
        if tries < TRIES.get(state, tries + 1):
            job.retry_at[task] = now + min(10.0, 0.25 * 2 ** min(tries, 6))
        elif job.is_whole:
            job.failure = ("failed", SENTENCES.get(state, "{}").format(value))
        else:
            self._fall_back(job, task, value)

    def _fall_back(self, job, task, cause):
        """Converts the video as a whole, because a task failed. Later drivers read this on S3."""
        self.store.put_if_absent(
            f"work/{job.name}/whole.json", to_json({"task": task, "cause": cause})
        )
        job.todo = [WHOLE]
        self.log("converting the job as a whole", job=job.name, task=task, cause=cause)

    def _finish(self, job, state, reason, value):
        result = {"job": job.name, "state": state, "generation": self.generation, "reason": reason}
        result |= {"outputs": [], "video": None, "audio": None} | value
        fence.publish(self.store, job.name, job.etag, result)
        self._close(job.name)
        self.log("job ended", job=job.name, state=state, reason=reason)

    def _close(self, name):
        self.over.add(name)
        self._forget(name)

    def _forget(self, name):
        for table in (self.jobs, self.last, self.unplanned, self.stalled):
            table.pop(name, None)
        self.submitted.discard(name)
