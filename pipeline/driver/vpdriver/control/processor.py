"""The driver's control loop, which takes every open job to its result.

Discovery finds the jobs, the dispatcher runs their tasks, and the supervisor reports on them. All
durable state is on S3, so a new driver continues where the old one stopped.

A step does not wait for S3. It starts coroutines that do, at most one under the name of each job.
"""

import contextlib
import math
import threading
import traceback
from collections import deque
from collections.abc import Awaitable, Iterator, Mapping

from vpdriver.common import events
from vpdriver.common.errors import Damaged, Fenced, Interrupted
from vpdriver.common.progress import Demand, Work
from vpdriver.jobs import stalls
from vpdriver.jobs.broadcast import BroadcastJob
from vpdriver.jobs.ending import Ending
from vpdriver.jobs.export import ExportJob
from vpdriver.jobs.job import MIN_TASK_COST_S, Job, build_claim
from vpdriver.jobs.upload import UploadJob
from vpdriver.scheduling.fleet import Workers
from vpdriver.storage import fence, plan_copy
from vpdriver.storage.blocks import Block
from vpdriver.storage.objects import Store

from .discovery import Discovery
from .dispatcher import Dispatcher
from .event_loop import EventLoop, in_thread
from .registry import OVERDUE_POLL_EVERY_S, Registry
from .supervisor import Supervisor, name_trace_writer

# Each check is a listing, which S3 bills like a write. It only makes an old driver stop sooner.
CHECK_FENCE_EVERY_S = 30.0
# Steps are at most a second apart, so after this long without one the process was frozen.
FROZEN_AFTER_S = 5.0
# S3 counts as unavailable once a listing has taken this long.
HUNG_LISTING_S = 15.0
# A batch says why it waits once none of its planned jobs has had a core for this long.
BATCH_STALLED_AFTER_S = 10.0
# A job that cannot use workers at present still keeps one, such as a paused stream with tasks.
MIN_WORK = Work(MIN_TASK_COST_S, tasks=1)

# These name coroutines. No job's id contains a space.
FENCE_CHECK = "fence check"
LISTING = "listing of jobs"
REFUSALS = "counting of refusals"
USAGE = "saving of usage"


class Processor:
    """One thread calls `step`. Others may call only `announce_batch` and `deliver_blocks`."""

    def __init__(
        self, workers: Workers, store: Store, generation: int, timeout_s: float, target_s: float
    ) -> None:
        """`Settings` explains the last three arguments."""
        self.store = store
        self.generation = generation
        self.target_s = target_s
        # This is set when the next step should follow at once.
        self.wake = threading.Event()

        self.loop = EventLoop(self.wake)
        self.registry = Registry(store, self.loop, generation)
        self.discovery = Discovery(store, self.loop, self.registry)
        self.dispatcher = Dispatcher(workers, self.registry, self.wake, self._contain_bugs)
        self.supervisor = Supervisor(store, self.loop, self.registry, self.dispatcher, timeout_s)

        self.delivered_blocks: deque[Block] = deque()
        # The claims of these jobs do not say yet that a bug has suspended them.
        self.unreported_suspensions: set[str] = set()
        self.stepped_at: float | None = None
        self.fence_checked_at = -math.inf
        self.listing_started_at = -math.inf
        # After the start and after a failure of S3, this is false until all open jobs are read.
        self.knows_all_jobs = False
        # So many jobs of batches fill all cores. Other threads may read this.
        self.batch_jobs_at_once = 0
        # This says since when each batch has had tasks to run, but no core.
        self.batches_stalled_since: dict[str, float] = {}
        # This says why, once that has lasted. Other threads may read it.
        self.batch_stalls: Mapping[str, str] = {}
        self.has_broadcast_on_air = False

    def announce_batch(self) -> None:
        """Notes that Kafka has new records, which may belong to a new job."""
        # A broadcast has records all the time. Then the blocks of a new job ask for the listing.
        if not self.has_broadcast_on_air:
            self.discovery.listing_requested.set()
            self.wake.set()

    def deliver_blocks(self, blocks: list[Block]) -> None:
        """Notes that these blocks are now on S3."""
        self.delivered_blocks.extend(blocks)
        self.wake.set()

    @property
    def is_idle(self) -> bool:
        """Whether it has no jobs, apart from broadcasts without tasks."""
        jobs = map(self.registry.active_jobs.get, self.registry.entries)
        return all(job and not job.needs_worker for job in jobs)

    def step(self, now: float) -> None:
        """Runs one iteration of the loop. `now` is in monotonic seconds. Raises Fenced."""
        self._check_fence_if_thawed(now)
        self.loop.advance(now)
        self._collect_blocks(now)
        self._collect_outcomes(now)
        self.dispatcher.fill_free_cores(now)
        self.supervisor.observe_workers(now)
        self._update_knows_all_jobs(now)
        self._update_batch_jobs_at_once()
        self._update_batch_stalls(now)
        self._follow_broadcasts(now)

        if self.loop.can_start(FENCE_CHECK):
            self.loop.start(FENCE_CHECK, self._check_fence_if_due(now))
        self._maintain_jobs(now)
        for job_id in filter(self.loop.can_start, sorted(self.unreported_suspensions)):
            self.loop.start(job_id, self._report_suspension(job_id))
        self._discover_jobs(now)

        usage = self.registry.usage
        if usage.is_save_due(bool(self.registry.active_jobs), now) and self.loop.can_start(USAGE):
            self.loop.start(USAGE, usage.save(now))

    def _check_fence_if_thawed(self, now: float) -> None:
        """A frozen driver has probably been replaced, so it waits for this one request."""
        was_frozen = self.stepped_at is not None and now - self.stepped_at > FROZEN_AFTER_S
        # A slow check must not look like another freeze.
        self.stepped_at = None if was_frozen else now
        if was_frozen:
            with contextlib.suppress(Interrupted):
                fence.check(self.store, self.generation)
                self.fence_checked_at = now

    async def _check_fence_if_due(self, now: float) -> None:
        if now - self.fence_checked_at >= CHECK_FENCE_EVERY_S:
            await in_thread(fence.check, self.store, self.generation)
            self.fence_checked_at = now

    def _collect_blocks(self, now: float) -> None:
        for _ in range(len(self.delivered_blocks)):
            block = self.delivered_blocks.popleft()
            if job := self.registry.active_jobs.get(block.job_id):
                if isinstance(job, BroadcastJob):
                    job.announced_at = now
                    self.registry.entries[job.id].segments_polled_at = -math.inf
                elif isinstance(job, UploadJob):
                    job.add_blocks({block.number})
                    if self.registry.waits_for == "kafka":
                        self.registry.note_advance()
            elif block.job_id in self.discovery.inspecting:
                # The inspection may have looked too early, so the block is kept until it ends.
                self.delivered_blocks.append(block)
            elif block.job_id not in self.registry.entries:
                self.discovery.listing_requested.set()
            else:
                # Blocks are sent after the plan is written, so the job can probably run now.
                self.discovery.prioritize(block.job_id)

    def _collect_outcomes(self, now: float) -> None:
        while self.dispatcher.completions:
            completion = self.dispatcher.completions.popleft()
            with self._contain_bugs(completion.attempt.job_id):
                self.dispatcher.apply(completion, now)

    def _follow_broadcasts(self, now: float) -> None:
        jobs = self.registry.active_jobs.values()
        self.has_broadcast_on_air = any(job.is_on_air(now) for job in jobs)
        for job in jobs:
            if isinstance(job, ExportJob) and self.knows_all_jobs:
                job.begin_if_stored(jobs, now)

    def _maintain_jobs(self, now: float) -> None:
        for job in self.supervisor.choose_due_jobs(now):
            with self._contain_bugs(job.id):
                self.supervisor.observe_job(job, now)
            if self.registry.is_active(job) and self.loop.can_start(job.id):
                self.loop.start(job.id, self._maintain(job))

    async def _maintain(self, job: Job) -> None:
        await self._contain_errors(job.id, self.supervisor.maintain(job))
        writer = name_trace_writer(job)
        if self.supervisor.is_trace_due(job) and self.loop.can_start(writer):
            self.loop.start(writer, self._contain_errors(job.id, self.supervisor.save_trace(job)))

        if job.has_sequel and not self.registry.is_active(job):
            self.discovery.prioritize(job.id)
        # Deletions have a coroutine of their own, so that they delay no segment.
        sweeper = f"old files of {job.id}"
        follower = self.supervisor.follower
        if isinstance(job, BroadcastJob) and self.loop.can_start(sweeper):
            self.loop.start(sweeper, self._contain_errors(job.id, follower.sweep_if_due(job)))

    def _discover_jobs(self, now: float) -> None:
        if self.loop.can_start(LISTING):
            self.listing_started_at = now
            self.loop.start(LISTING, self.discovery.list_if_due())
        if self.discovery.refused_ids and self.loop.can_start(REFUSALS):
            self.loop.start(REFUSALS, self.discovery.count_refusals())
        while job_id := self.discovery.take_next():
            self.loop.start(job_id, self._inspect(job_id))

    async def _inspect(self, job_id: str) -> None:
        self.discovery.inspecting.add(job_id)
        try:
            await self._contain_errors(job_id, self._activate_if_planned(job_id))
        except Interrupted:
            self.discovery.queue.append(job_id)
            raise
        finally:
            self.discovery.inspecting.remove(job_id)

    async def _activate_if_planned(self, job_id: str) -> None:
        if job := await self.discovery.inspect(job_id):
            if isinstance(job, BroadcastJob):
                await in_thread(plan_copy.save, self.discovery.store, job.plan)
            await self.supervisor.activate(job)

    def _update_knows_all_jobs(self, now: float) -> None:
        is_listing = LISTING in self.loop.running
        is_listing_hung = is_listing and now - self.listing_started_at >= HUNG_LISTING_S
        if is_listing_hung or self.discovery.listed_at <= self.loop.interrupted_at:
            self.knows_all_jobs = False
        elif not self.discovery.queue and not self.discovery.inspecting:
            self.knows_all_jobs = True

    def _update_batch_jobs_at_once(self) -> None:
        """A long video fills many cores, and all its tasks are in memory while it waits."""
        task_counts = [
            len(job.encoding_tasks) + job.estimate_unplanned_tasks()
            for job in self.registry.active_jobs.values()
            if job.is_batch and isinstance(job, UploadJob)
        ]
        if task_counts:
            tasks_per_job = sum(task_counts) / len(task_counts)
            self.batch_jobs_at_once = math.ceil(self.dispatcher.fleet.count_cores() / tasks_per_job)
        elif self.is_idle:
            self.batch_jobs_at_once = 0

    def _update_batch_stalls(self, now: float) -> None:
        waiting_ids = set()
        running_ids = set()
        for job in self.registry.active_jobs.values():
            if batch := job.plan.get("batch"):
                if job.running:
                    running_ids.add(batch["id"])
                elif job.pending and not job.consecutive_failures:
                    waiting_ids.add(batch["id"])

        self.batches_stalled_since = {
            batch_id: self.batches_stalled_since.get(batch_id, now)
            for batch_id in waiting_ids - running_ids
        }
        stall = stalls.QUEUED if self.supervisor.has_workers else stalls.NO_WORKER
        self.batch_stalls = {
            batch_id: stall.message
            for batch_id, since in self.batches_stalled_since.items()
            if now - since >= BATCH_STALLED_AFTER_S
        }

    # Errors

    async def _contain_errors(self, job_id: str, work: Awaitable[None]) -> None:
        """Keeps a damaged record or a bug that concerns one job from stopping the others."""
        with self._contain_bugs(job_id):
            try:
                await work
            except Damaged as damage:
                if await in_thread(plan_copy.restore, self.discovery.store, job_id, damage):
                    self.discovery.prioritize(job_id)
                    return
                events.record("job ended by a damaged record", damage.key, damage.fault)
                reason = f"The job's record {damage.key} is damaged. Try the job again."
                await self._fail(job_id, reason)

    @contextlib.contextmanager
    def _contain_bugs(self, job_id: str) -> Iterator[None]:
        try:
            yield
        except Fenced, Interrupted:
            raise
        except Exception as error:
            trace = traceback.format_exc()
            events.record("job suspended by a bug", job_id, repr(error), traceback=trace)
            self._suspend(job_id)

    async def _fail(self, job_id: str, reason: str) -> None:
        ending = Ending.from_failure("bug", reason)
        if job := self.registry.active_jobs.get(job_id):
            job.ending = job.ending or ending
        else:
            await self.registry.finish_inactive(job_id, ending)

    def _suspend(self, job_id: str) -> None:
        """Forgets a job's state in memory. It is loaded again later, as by a new driver."""
        if job := self.registry.active_jobs.pop(job_id, None):
            self.dispatcher.cancel_all(job, self.loop.now)
        if entry := self.registry.entries.get(job_id):
            entry.tracer.set_wait(None)
            entry.next_inspection_at = self.loop.now + OVERDUE_POLL_EVERY_S
            self.unreported_suspensions.add(job_id)

    async def _report_suspension(self, job_id: str) -> None:
        """This follows the job's earlier requests, by which time the job may have gone."""
        if entry := self.registry.entries.get(job_id):
            entry.alarm = stalls.BUG
            stalled_claim = build_claim(job_id, self.generation, stalls.BUG)
            stored_claim = await self.registry.read_claim(job_id) or stalled_claim
            # Beside outputs, the reason is a warning about them, which must stay.
            if not stored_claim.get("outputs"):
                await self.registry.write_result({**stored_claim, **stalled_claim})
        self.unreported_suspensions.remove(job_id)

    # Reports to the coordinators

    def estimate_demand(self, now: float) -> Demand | None:
        """Estimates the waiting work for autoscaling. Returns None while it is unknown."""
        if not self.knows_all_jobs:
            return None
        jobs = self.registry.active_jobs
        stuck_ids = {job.id for job in jobs.values() if self.supervisor.is_stuck(job, now)}

        parts: list[Work] = []
        for job_id, entry in self.registry.entries.items():
            job = jobs.get(job_id)
            # A job that has not been read yet may turn out to need no worker.
            is_read = entry.next_inspection_at > -math.inf
            if not (job.needs_worker if job else is_read):
                continue
            if job and not job.ending and job_id not in stuck_ids:
                entry.work = entry.work or self._estimate_work(job, now)
                parts.append(entry.work)
            elif not entry.is_over:
                parts.append(MIN_WORK)

        work_s = round(sum(part.cpu_s for part in parts))
        tasks = sum(part.tasks for part in parts)
        return Demand(work_s, tasks, min(stuck_ids, default=""))

    def _estimate_work(self, job: Job, now: float) -> Work:
        if isinstance(job, BroadcastJob) and job.is_streaming(now):
            # Autoscaling provides one core for each `target_s` of work (docs/operating/scaling.md).
            live_cores = job.estimate_live_cores(now)
            rows_s = job.estimate_rows_s(self.target_s)
            if tasks := live_cores + math.ceil(rows_s / self.target_s):
                return Work(self.target_s * live_cores + rows_s, tasks)
        if costs_s := job.estimate_costs_s():
            tasks = len(costs_s) + job.estimate_unplanned_tasks()
            return Work(sum(costs_s) + job.estimate_following_s(), tasks)
        return MIN_WORK

    def count_jobs(self) -> dict[str, int]:
        """Returns the numbers that coordinator/cluster/src/job_counts.rs reads."""
        entries = self.registry.entries.values()
        return {
            "open": sum(not entry.is_over for entry in entries),
            "stalled": sum(bool(entry.alarm and entry.alarm.code) for entry in entries),
            **self.registry.totals,
        }

    def describe_progress(self, now: float) -> str:
        """Returns the fact that coordinator/cluster/src/progress.rs reads, or "" if unknown."""
        registry = self.registry
        if not self.knows_all_jobs and not registry.entries:
            return ""

        registry.waits_for = self._name_wait()
        registry.stalled_since = (
            min(registry.stalled_since, now) if registry.waits_for else math.inf
        )
        stalled_s = max(0, now - registry.stalled_since)
        return f"{registry.advances},{stalled_s:.0f},{registry.waits_for}"

    def _name_wait(self) -> str:
        """Names what the work waits for. A broadcast that waits for its publisher has none."""
        active_jobs = self.registry.active_jobs
        if jobs := [job for job in active_jobs.values() if job.pending]:
            if not self.supervisor.has_workers:
                return "worker"
            if any(job.consecutive_failures for job in jobs):
                return "retry"
            if any(job.running for job in jobs):
                return "task"
            return "kafka" if any(job.waits_for_blocks for job in jobs) else "driver"

        entries = self.registry.entries
        inactive = [entry for job_id, entry in entries.items() if job_id not in active_jobs]
        is_reading = bool(inactive) and not self.knows_all_jobs
        if is_reading or any(entry.alarm is stalls.BUG for entry in inactive):
            return "driver"
        if any(not entry.is_over for entry in inactive):
            return "ingest"
        return "publish" if inactive else ""

    def describe_alarm(self) -> str:
        """Returns one line about the jobs that are stalled for too long, or an empty string."""
        entries = self.registry.entries.items()
        return stalls.summarize({job_id: entry.alarm for job_id, entry in entries if entry.alarm})
