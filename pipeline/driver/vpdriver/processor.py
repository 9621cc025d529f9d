"""The driver's control loop, which takes every open job to its result.

Discovery finds the jobs, the dispatcher runs their tasks, and the supervisor reports on them. All
durable state is on S3, so a new driver continues where the old one stopped.
"""

import contextlib
import math
import threading
import traceback
from collections import deque
from collections.abc import Callable, Iterator

from . import events, fence, stalls
from .blocks import Block
from .discovery import Discovery
from .dispatcher import Dispatcher, Workers
from .ending import Ending, find_early_result
from .errors import Damaged, Fenced, Interrupted
from .job import MIN_TASK_COST_S, Job, Stage, build_claim
from .objects import Store
from .progress import Demand, Work
from .registry import OVERDUE_POLL_EVERY_S, Registry
from .supervisor import Supervisor
from .upload import UploadJob

CHECK_FENCE_EVERY_S = 2.0
IDLE_CHECK_FENCE_EVERY_S = 30.0
# A job that cannot use workers at present still keeps one, such as a paused broadcast.
MIN_WORK = Work(MIN_TASK_COST_S, tasks=1)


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

        self.registry = Registry(store, generation)
        self.discovery = Discovery(store, self.registry)
        self.dispatcher = Dispatcher(workers, self.registry, self.wake)
        self.supervisor = Supervisor(store, self.registry, self.dispatcher, timeout_s)

        self.delivered_blocks: deque[Block] = deque()
        self.fence_checked_at = -math.inf
        # After the start and after a failure of S3, this is false until all open jobs are read.
        self.knows_all_jobs = False
        # So many jobs of batches fill all cores. Other threads may read this.
        self.batch_jobs_at_once = 0

    def announce_batch(self) -> None:
        """Notes that Kafka has new records, which may belong to a new job."""
        self.discovery.listing_requested.set()
        self.wake.set()

    def deliver_blocks(self, blocks: list[Block]) -> None:
        """Notes that these blocks are now on S3."""
        self.delivered_blocks.extend(blocks)
        self.wake.set()

    @property
    def is_idle(self) -> bool:
        return not self.registry.entries

    def step(self, now: float) -> None:
        """Runs one iteration of the loop. `now` is in monotonic seconds.

        Raises Fenced, or Interrupted if S3 fails. After Interrupted it can be called again.
        """
        knew_all_jobs = self.knows_all_jobs
        self.knows_all_jobs = False

        self.supervisor.observe_workers(now)
        self._check_fence(now)
        self._collect_blocks(now)
        self._collect_outcomes(now)
        live_jobs = [job for job in self.registry.active_jobs.values() if job.stage is Stage.LIVE]
        self._for_each_job(live_jobs, self.supervisor.poll_segments, now)
        self.dispatcher.fill_free_cores(now)
        self._discover_one_job(now)
        self._for_each_job(self.supervisor.choose_due_jobs(now), self.supervisor.maintain, now)
        self._update_batch_jobs_at_once()

        self.knows_all_jobs = knew_all_jobs or not self.discovery.queue

    def _check_fence(self, now: float) -> None:
        interval_s = IDLE_CHECK_FENCE_EVERY_S if self.is_idle else CHECK_FENCE_EVERY_S
        if now - self.fence_checked_at >= interval_s:
            fence.check(self.store, self.generation)
            self.fence_checked_at = now

    def _collect_blocks(self, now: float) -> None:
        while self.delivered_blocks:
            block = self.delivered_blocks.popleft()
            if job := self.registry.active_jobs.get(block.job_id):
                job.add_blocks({block.number}, now)
                self.registry.entries[job.id].segments_polled_at = -math.inf
            else:
                # Blocks are sent after the plan is written, so the job can probably run now.
                self.discovery.prioritize(block.job_id)

    def _collect_outcomes(self, now: float) -> None:
        while self.dispatcher.completions:
            completion = self.dispatcher.completions.popleft()
            with self._contain_errors(completion.attempt.job_id, now):
                self.dispatcher.apply(completion, now)

    def _discover_one_job(self, now: float) -> None:
        """Inspects only one job in each step, so that tasks start in between."""
        self.discovery.list_if_due(now)
        if not self.discovery.queue:
            return

        # The job leaves the queue last, so that it is inspected again if S3 fails.
        job_id = self.discovery.queue[0]
        with self._contain_errors(job_id, now):
            if job := self.discovery.inspect(job_id, now):
                self.supervisor.activate(job, now)
        self.discovery.queue.popleft()

        self.dispatcher.fill_free_cores(now)
        self.wake.set()

    def _update_batch_jobs_at_once(self) -> None:
        """A long video fills many cores, and all its tasks are in memory while it waits."""
        task_counts = [
            len(job.encoding_tasks)
            for job in self.registry.active_jobs.values()
            if job.is_batch and isinstance(job, UploadJob)
        ]
        if task_counts:
            tasks_per_job = sum(task_counts) / len(task_counts)
            self.batch_jobs_at_once = math.ceil(self.dispatcher.workers.cores / tasks_per_job)
        elif self.is_idle:
            self.batch_jobs_at_once = 0

    def _for_each_job(
        self, jobs: list[Job], action: Callable[[Job, float], None], now: float
    ) -> None:
        for job in jobs:
            with self._contain_errors(job.id, now):
                action(job, now)

    # Errors

    @contextlib.contextmanager
    def _contain_errors(self, job_id: str, now: float) -> Iterator[None]:
        """Keeps a damaged record or a bug that concerns one job from stopping the others."""
        try:
            yield
        except (Fenced, Interrupted):
            raise
        except Damaged as damage:
            events.record("job ended by a damaged record", damage.key, damage.fault)
            reason = f"The job's record {damage.key} is damaged. Send the video again."
            self._fail(job_id, reason, now)
        except Exception as error:
            trace = traceback.format_exc()
            events.record("job suspended by a bug", job_id, repr(error), traceback=trace)
            self._suspend(job_id, now)

    def _fail(self, job_id: str, reason: str, now: float) -> None:
        ending = Ending("failed", reason)
        if job := self.registry.active_jobs.get(job_id):
            job.ending = ending
        else:
            early_result = find_early_result(self.registry.read_claim(job_id))
            self.registry.finish(job_id, ending.merge(early_result), now)

    def _suspend(self, job_id: str, now: float) -> None:
        """Forgets a job's state in memory. It is loaded again later, as by a new driver."""
        if job := self.registry.active_jobs.pop(job_id, None):
            self.dispatcher.cancel_all(job, now)
        entry = self.registry.entries[job_id]
        entry.tracer.set_wait(None)
        entry.alarm = stalls.BUG
        entry.next_inspection_at = now + OVERDUE_POLL_EVERY_S

        stalled_claim = build_claim(job_id, self.generation, stalls.BUG)
        stored_claim = self.registry.read_claim(job_id) or stalled_claim
        # Beside outputs, the reason is a warning about them, which must stay.
        if not stored_claim.get("outputs"):
            self.registry.write_result({**stored_claim, **stalled_claim}, now)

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
            if job and not job.ending and job_id not in stuck_ids:
                entry.work = entry.work or self._estimate_work(job, now)
                parts.append(entry.work)
            elif not entry.is_over:
                parts.append(MIN_WORK)

        work_s = round(sum(part.cpu_s for part in parts))
        return Demand(work_s, sum(part.tasks for part in parts), min(stuck_ids, default=""))

    def _estimate_work(self, job: Job, now: float) -> Work:
        if live_cores := job.estimate_live_cores(now):
            # Autoscaling provides one core for each `target_s` of work (docs/operating/scaling.md).
            return Work(self.target_s * live_cores, live_cores)
        if costs_s := job.estimate_costs_s():
            return Work(sum(costs_s) + job.estimate_following_s(), len(costs_s))
        return MIN_WORK

    def count_jobs(self) -> dict[str, int]:
        """Returns the numbers that coordinator/cluster/src/job_counts.rs reads."""
        entries = self.registry.entries.values()
        return {
            "open": sum(not entry.is_over for entry in entries),
            "stalled": sum(entry.alarm is not None for entry in entries),
            **self.registry.totals,
        }

    def describe_alarm(self) -> str:
        """Returns one line about the jobs that are stalled for too long, or an empty string."""
        entries = self.registry.entries.items()
        return stalls.summarize({job_id: entry.alarm for job_id, entry in entries if entry.alarm})
