"""Keeps each active job in step with S3: polls its input, and writes its claim and its result.

During each `await`, tasks start and end, so the job may change its stage, end or be suspended.
"""

import heapq
import math

from vpdriver.common import events
from vpdriver.common.errors import Interrupted
from vpdriver.common.log import log
from vpdriver.jobs import stalls
from vpdriver.jobs.broadcast import BroadcastJob
from vpdriver.jobs.ending import CANCELLED, Ending
from vpdriver.jobs.export import ExportJob
from vpdriver.jobs.job import Job, Stage
from vpdriver.jobs.upload import UploadJob
from vpdriver.storage import keys, plan_copy, validation
from vpdriver.storage.blocks import name_partition
from vpdriver.storage.objects import Store, to_json
from vpdriver.storage.records import Fallback, Plan, Progress, Tasks

from . import tracing
from .dispatcher import Dispatcher
from .event_loop import EventLoop, in_thread
from .follower import Follower
from .registry import POLL_EVERY_S, Registry

REPORT_EVERY_S = 1.0
# A driver that dies loses the spans of this time.
TRACE_EVERY_S = 1.0
LIVE_TRACE_EVERY_S = 5.0
# Nobody watches a single job of a batch, and hundreds may run at once. So a short clip ends before
# it causes any request about its progress. Its task notices a cancellation by itself.
BATCH_REQUEST_EVERY_S = 30.0

# Jobs that have run no task for this long only wait. They are maintained in turns, so that the
# number of requests does not grow with them.
WAITING_AFTER_S = 2.0
TURN_EVERY_S = 1.0
JOBS_PER_TURN = 4


class Supervisor:
    def __init__(
        self,
        store: Store,
        loop: EventLoop,
        registry: Registry,
        dispatcher: Dispatcher,
        timeout_s: float,
    ) -> None:
        """`timeout_s` is how long a worker may take to start, and a job to finish a task."""
        self.store = store
        self.loop = loop
        self.registry = registry
        self.dispatcher = dispatcher
        self.follower = Follower(store, loop, registry, dispatcher)
        self.timeout_s = timeout_s
        self.has_workers = False
        self.has_workers_changed_at = -math.inf
        self.next_turn_at = -math.inf
        # Every record that Kafka had at this time is on S3. The intake's thread sets it.
        self.kafka_drained_at = -math.inf

    def observe_workers(self, now: float) -> None:
        has_workers = self.dispatcher.fleet.count_cores() > 0
        if has_workers != self.has_workers:
            self.has_workers = has_workers
            self.has_workers_changed_at = now
            for job in self.registry.active_jobs.values():
                # The workers read from Kafka, so no block can arrive without them.
                if isinstance(job, UploadJob):
                    job.missed_at.clear()
                # Its stall begins anew, and its alarm must not last until its turn.
                if not job.consecutive_failures:
                    self.registry.entries[job.id].alarm = job.alarm

    async def activate(self, job: Job) -> None:
        """Claims a job that was just loaded, so that its tasks can start."""
        entry = self.registry.entries[job.id]
        for failure in entry.failed_attempts:
            job.attempt_counts[failure["task"]] = failure["attempt"]
        entry.note_unchunked_reason(job.unchunked_reason)

        # Polling comes first, because the claim would otherwise reset the reported progress.
        if isinstance(job, BroadcastJob):
            await self.follower.resume(job)
        await self._poll_blocks(job)
        if entry.was_claimed:
            await self._poll_unchunked_progress(job)

        claim = job.to_claim(self.registry.generation, stall=None)
        if await self.registry.write_result(claim):
            job.note_claim_written(claim, self.loop.now)
            entry.polled_at = self.loop.now
            entry.reported_at = self.loop.now
            entry.changed_at = self.loop.now
            self.registry.active_jobs[job.id] = job
            log("job opened", job=job.id, stage=job.stage.name.lower(), pending=len(job.pending))

    def choose_due_jobs(self, now: float) -> list[Job]:
        """Returns the jobs to maintain: all that work, and the waiting ones whose turn it is."""
        entries = self.registry.entries
        due_jobs = []
        waiting_uploads = []
        waiting_batch_jobs = []
        for job in self.registry.active_jobs.values():
            has_changed = now - entries[job.id].changed_at <= WAITING_AFTER_S
            if has_changed or job.running or job.is_halted or job.stage is Stage.LIVE:
                due_jobs.append(job)
            elif job.is_batch:
                waiting_batch_jobs.append(job)
            else:
                waiting_uploads.append(job)

        if now >= self.next_turn_at:
            self.next_turn_at = now + TURN_EVERY_S
            for waiting_jobs in (waiting_uploads, waiting_batch_jobs):
                due_jobs += heapq.nsmallest(
                    JOBS_PER_TURN, waiting_jobs, key=lambda job: entries[job.id].maintained_at
                )
        return due_jobs

    def observe_job(self, job: Job, now: float) -> None:
        """Does the part of a job's maintenance that need not wait for its earlier requests."""
        entry = self.registry.entries[job.id]
        entry.maintained_at = now
        entry.work = None
        if not job.needs_worker:
            # A stall must count only from the job's next task on.
            job.note_progress(now)

        wait = tracing.name_wait(job, self.has_workers)
        if job.stage is not Stage.LIVE:
            entry.tracer.set_wait(wait)
        elif job.needs_worker or entry.tracer.wait:
            entry.tracer.set_live_wait(wait, now)

    async def maintain(self, job: Job) -> None:
        """Does the reads and writes that are due for an active job, apart from its trace."""
        entry = self.registry.entries[job.id]
        if isinstance(job, BroadcastJob):
            await self.follower.follow(job)
        if not job.ending and self.loop.now - entry.polled_at >= _choose_poll_interval_s(job):
            await self._poll(job)
            entry.polled_at = self.loop.now

        if not self.registry.is_active(job):
            return
        entry.note_unchunked_reason(job.unchunked_reason)
        if job.ending:
            await self._finish(job, job.ending)
            return
        if job.has_sequel:
            await self._begin_sequel(job)
            return
        if isinstance(job, UploadJob) and job.awaits_plan:
            await self._adopt_plan(job)
        if isinstance(job, UploadJob) and job.requested_fallback:
            await self._fall_back(job, job.requested_fallback)

        now = self.loop.now
        is_urgent = not entry.claim or job.has_urgent_update(entry.claim)
        if is_urgent or now - entry.reported_at >= _choose_report_interval_s(job):
            await self._report(job)
            # The timer may have been restarted during the write.
            entry.reported_at = max(entry.reported_at, now)

    def is_trace_due(self, job: Job) -> bool:
        if job.ending or not self.registry.is_active(job):
            return False
        traced_at = self.registry.entries[job.id].traced_at
        return self.loop.now >= traced_at + _choose_trace_interval_s(job)

    def is_stuck(self, job: Job, now: float) -> bool:
        """Whether more workers would not help the job, as they would if it were only queued."""
        has_tried = bool(job.running or job.consecutive_failures)
        return self.has_workers and has_tried and self._measure_stall_s(job, now) >= self.timeout_s

    def _measure_stall_s(self, job: Job, now: float) -> float:
        """An executor that keeps restarting must not hide a job that keeps failing."""
        if job.consecutive_failures:
            return now - job.no_progress_since
        return now - max(job.no_progress_since, self.has_workers_changed_at)

    # Reads

    async def _poll(self, job: Job) -> None:
        if await in_thread(self.store.exists, keys.cancel(job.id)):
            job.ending = job.ending or CANCELLED
        await self._poll_blocks(job)
        if job.running:
            await self._poll_unchunked_progress(job)
        if isinstance(job, BroadcastJob):
            await self._resume_if_due(job)

    async def _resume_if_due(self, job: BroadcastJob) -> None:
        if not job.held_tasks:
            return
        is_requested = await in_thread(self.store.exists, keys.retry(job.id))
        if is_requested:
            await in_thread(self.store.delete, keys.retry(job.id))
        job.resume_if_due(is_requested, self.loop.now)

    async def _poll_blocks(self, job: Job) -> None:
        if not isinstance(job, UploadJob) or not job.waits_for_blocks:
            return
        # This comes first, because the blocks that it covers must be among those that are found.
        drained_at = self.kafka_drained_at
        names = await in_thread(self.store.list_names, keys.block(job.id, ""))
        job.add_blocks({int(name) for name in names if name.isdecimal()})

        if self.has_workers and job.has_lost_blocks(drained_at, self.loop.now):
            # No later stage waits for blocks either.
            job.bypasses_kafka = True
            cause = f"job {job.id} reads its upload instead"
            events.record("Kafka has not delivered blocks", name_partition(job.id), cause)

    async def _poll_unchunked_progress(self, job: Job) -> None:
        if job.stage is not Stage.UNCHUNKED:
            return
        key = keys.progress(job.id)
        record = await in_thread(validation.read_or_discard, self.store, key, Progress)
        # The task may have ended during the read.
        if not record or job.stage is not Stage.UNCHUNKED:
            return
        if 0 <= record["progress"] <= 1 and record["progress"] != job.progress:
            job.progress = record["progress"]
            job.note_progress(self.loop.now)

    # Writes

    async def _finish(self, job: Job, ending: Ending) -> None:
        # Running tasks stop soon by themselves. The job waits for them and for its trace, because
        # what they wrote after its end would stay on S3.
        if (job.running and self.has_workers) or name_trace_writer(job) in self.loop.running:
            return

        self.dispatcher.cancel_all(job, self.loop.now)
        self.registry.entries[job.id].tracer.set_wait(None)
        # The final result makes `publish` read the spans, so they are written first.
        await self.save_trace(job)
        await self.registry.finish(job.id, ending.merge(job.early_result, job.plan.get("joined")))

    async def save_trace(self, job: Job) -> None:
        """A failure of S3 is only logged, because a trace must not hold up any job."""
        entry = self.registry.entries[job.id]
        entry.traced_at = self.loop.now
        try:
            await entry.tracer.save(self.store, job.id)
        except Interrupted as error:
            log("spans not saved", job=job.id, cause=str(error))

    async def _adopt_plan(self, job: UploadJob) -> None:
        """Completes plan.json from the report of the last task that has indexed the upload."""
        name = job.tasks["indexing"][-1][0]["name"]
        key = keys.report(job.id, name)
        report = await in_thread(validation.read_or_discard, self.store, key, Plan)
        tasks = await in_thread(validation.read_or_discard, self.store, keys.tasks(job.id), Tasks)
        if not report or not tasks:
            job.give_up_task(name, "broken", "its records are missing or damaged")
            return

        # A worker must not choose the job's owner, input or destination.
        plan: Plan = {
            **job.plan,
            "spec": report["spec"],
            "duration_s": report.get("duration_s"),
            "sample_factor": report.get("sample_factor"),
        }
        await self._replace_plan(plan)
        job.adopt_plan(plan, tasks)

    async def _begin_sequel(self, job: Job) -> None:
        """Stores the plan with `joined`, and has the job loaded again, as by a new driver."""
        await self._report(job)
        if self.registry.is_active(job):
            await self._replace_plan(job.plan)
            self.registry.active_jobs.pop(job.id, None)
            self.registry.entries[job.id].next_inspection_at = self.loop.now

    async def _replace_plan(self, plan: Plan) -> None:
        # The condition keeps a driver that was frozen from restoring the plan of a deleted job.
        key = keys.plan(plan["job"])
        _, etag = await in_thread(self.store.get_json, key)
        if etag and await in_thread(self.store.swap, key, plan, etag) and plan.get("joined"):
            await in_thread(plan_copy.save, self.store, plan)

    async def _fall_back(self, job: UploadJob, fallback: Fallback) -> None:
        await in_thread(self.store.put_if_absent, keys.fallback(job.id), to_json(fallback))
        log("falling back to an unchunked transcode", job=job.id, **fallback)
        if fallback["state"] == "broken":
            events.record("chunks discarded", job.id, str(fallback["cause"]))

        self.dispatcher.cancel_all(job, self.loop.now)
        job.fall_back(fallback)

    async def _report(self, job: Job) -> None:
        """Updates the job's alarm, and writes its progress and its stall into the claim."""
        lacks_worker = job.needs_worker and not self.has_workers
        stall = stalls.diagnose(not lacks_worker, job.consecutive_failures, bool(job.running))
        if stall is stalls.QUEUED and isinstance(job, ExportJob) and job.waits_for_transform:
            stall = stalls.TRANSFORM_LAGS
        stalled_s = self._measure_stall_s(job, self.loop.now)

        is_worker_overdue = stall is stalls.NO_WORKER and stalled_s >= self.timeout_s
        is_alarm = is_worker_overdue or stall.is_alarm(stalled_s)
        self.registry.entries[job.id].alarm = stall if is_alarm else job.alarm

        # A job that has no runnable task waits for its input, and not for other jobs.
        waits_for_input = stall is stalls.QUEUED and not any(job.find_runnable())
        # Most jobs of a batch wait for other jobs, so that is not worth a write.
        is_expected = stall is stalls.QUEUED and job.is_batch
        is_visible = stall.is_visible(stalled_s) and not waits_for_input and not is_expected
        claim = job.to_claim(self.registry.generation, stall if is_visible else None)
        if not job.is_claim_due(claim, self.loop.now):
            return
        if await self.registry.write_result(claim):
            job.note_claim_written(claim, self.loop.now)
        else:
            self.dispatcher.cancel_all(job, self.loop.now)


def name_trace_writer(job: Job) -> str:
    """A trace has a coroutine of its own, so that a slow write does not delay the job's claim."""
    return f"trace of {job.id}"


def _choose_poll_interval_s(job: Job) -> float:
    return BATCH_REQUEST_EVERY_S if job.is_batch and job.running else POLL_EVERY_S


def _choose_report_interval_s(job: Job) -> float:
    return BATCH_REQUEST_EVERY_S if job.is_batch else REPORT_EVERY_S


def _choose_trace_interval_s(job: Job) -> float:
    if job.is_batch:
        return BATCH_REQUEST_EVERY_S
    return LIVE_TRACE_EVERY_S if job.stage is Stage.LIVE else TRACE_EVERY_S
