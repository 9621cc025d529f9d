"""Divides the workers' cores between the tasks. It does no I/O and reads no clock.

There are three classes of tasks:

- *Live* tasks make the segments that viewers wait for.
- *Normal* tasks are those of uploads and exports, and a broadcast's rows, archive and recording.
- *Batch* tasks are those of a batch's videos.

These rules are complete:

1. Live tasks go first within their *share*: half of the cores for one owner, and all but one for
   all owners. As much of the share as broadcasts need stays idle between their segments,
   except for the short tasks that pack their archives.
2. The other cores go to normal tasks, then to live tasks beyond their share unless they run a
   transform, then to duplicates of stragglers, and last to batches. Those leave one core to an
   upload that waits for Kafka.
3. Owners share a class fairly (scheduler.py). Batches go by age, so that some videos finish early.
4. Long tasks, such as unchunked videos and captions, together leave one core to the others.
5. Rows take no core that a live task waits for. Among several broadcasts with rows, slow ones
   count as long tasks from their second core on, and after each task let the others go first for
   as long as it has taken.
6. If a job has lacked a core for 2 s, the newest batch task is preempted. Without one, a live
   task preempts the newest rows task.
"""

from collections import defaultdict
from collections.abc import Callable, Collection, Iterator
from itertools import chain, islice
from typing import NamedTuple

from vpdriver.jobs.job import Job, Stage
from vpdriver.scheduling.scheduler import Queue, Scheduler
from vpdriver.storage.records import Task

# Preempting a task wastes its work, so it happens only if no core becomes free for this long.
PREEMPT_AFTER_S = 2.0


class Choice(NamedTuple):
    job: Job
    task: Task


class Cores:
    """Counts how the cores are used. The counts follow the tasks that start meanwhile."""

    def __init__(self, jobs: Collection[Job], total: int, now: float) -> None:
        self.jobs = jobs
        self.broadcasts = [job for job in jobs if job.stage is Stage.LIVE]
        self.total = total
        self.owner_share = max(1, total // 2)
        self.now = now

    def count_free(self) -> int:
        return max(0, self.total - sum(job.busy_cores for job in self.jobs if job.running))

    def count_unused_share(self) -> int:
        return max(0, max(1, self.total - 1) - self._sum_within_shares(_count_live_cores))

    def count_reserved(self) -> int:
        def count_needed(job: Job) -> int:
            return max(job.live_cores, job.estimate_live_cores(self.now))

        return min(self._sum_within_shares(count_needed), self.total - 1)

    def count_idle_reserve(self) -> int:
        return max(0, self.count_reserved() - self._sum_within_shares(_count_live_cores))

    def count_awaited(self) -> int:
        """Counts the live tasks that wait for a core."""
        live_cores = _sum_by_owner(self.broadcasts, _count_live_cores)
        return sum(
            job.is_live_task(name) and name not in job.running
            for job in self.broadcasts
            if not job.has_transform or live_cores[job.owner] < self.owner_share
            for name in job.pending
        )

    def _sum_within_shares(self, count_cores: Callable[[Job], int]) -> int:
        by_owner = _sum_by_owner(self.broadcasts, count_cores)
        return sum(min(count, self.owner_share) for count in by_owner.values())


class LongTaskLimit:
    """Applies rule 4 to these jobs, which share so many cores."""

    def __init__(self, jobs: Collection[Job], cores: int) -> None:
        self.limits_rows = sum(job.has_rows and job.stage is Stage.LIVE for job in jobs) > 1
        long_jobs = [job for job in jobs if job.running and self._applies_to(job)]
        running = sum(job.busy_cores - job.live_cores for job in long_jobs)
        self.remaining = max(1, cores - 1) - running

    def _applies_to(self, job: Job) -> bool:
        return job.has_long_tasks and (job.stage is not Stage.LIVE or self.limits_rows)

    def admit(self, job: Job, task: Task) -> bool:
        """Returns whether the task may start, and counts it if so."""
        is_broadcast = job.stage is Stage.LIVE
        if not self._applies_to(job) or (is_broadcast and not job.is_rows_task(task["name"])):
            return True

        # A broadcast cannot wait for a long upload, so its rows may always have one core.
        is_entitled = is_broadcast and job.busy_cores == job.live_cores
        if self.remaining <= 0 and not is_entitled:
            return False
        self.remaining -= 1
        return True


class Allocator:
    def __init__(self) -> None:
        self.live_scheduler = Scheduler()
        self.normal_scheduler = Scheduler()
        self.starving_since: float | None = None

    def choose(self, jobs: Collection[Job], total_cores: int, now: float) -> Iterator[Choice]:
        """Yields the tasks that get a core. The caller starts each one before it takes the next."""
        cores = Cores(jobs, total_cores, now)
        if not cores.count_free():
            return

        share = min(cores.count_free(), cores.count_unused_share())
        yield from islice(self._offer_live(cores, may_exceed_share=False), share)

        yield from islice(_offer_packing(cores), max(0, cores.count_free() - cores.count_awaited()))

        idle_reserve = cores.count_idle_reserve()
        unreserved = total_cores - cores.count_reserved()
        files = [job for job in jobs if job.stage is not Stage.LIVE and not job.is_batch]
        offers = chain(
            self._offer_normal(files, cores, unreserved),
            self._offer_live(cores, may_exceed_share=True),
            _offer_duplicates(files, now),
        )
        yield from islice(offers, max(0, cores.count_free() - idle_reserve))

        if any(job.is_batch for job in jobs):
            is_intake_awaited = any(job.waits_for_blocks for job in files if not job.running)
            kept_free = idle_reserve + int(is_intake_awaited)
            offers_of_batches = _offer_batch(jobs, unreserved, now)
            yield from islice(offers_of_batches, max(0, cores.count_free() - kept_free))

    def _offer_live(self, cores: Cores, may_exceed_share: bool) -> Iterator[Choice]:
        live_cores = _sum_by_owner(cores.broadcasts, _count_live_cores)

        def offer_tasks(job: Job) -> Iterator[Choice]:
            is_unlimited = may_exceed_share and not job.has_transform
            # Playback stalls at a straggler, so its duplicate goes first.
            for task in (*job.find_stragglers(cores.now), *job.find_runnable()):
                has_room = is_unlimited or live_cores[job.owner] < cores.owner_share
                if has_room and job.is_live_task(task["name"]):
                    live_cores[job.owner] += 1
                    yield Choice(job, task)

        def build_queue(job: Job) -> Queue[Choice]:
            # All broadcasts have the same weight, however far they are behind.
            return Queue(job.live_cores, backlog=0, runnable=offer_tasks(job))

        yield from _share_fairly(self.live_scheduler, cores.broadcasts, build_queue)

    def _offer_normal(self, files: list[Job], cores: Cores, unreserved: int) -> Iterator[Choice]:
        jobs = [*files, *cores.broadcasts]
        limit = LongTaskLimit(jobs, unreserved)
        next_for_rows = _list_next_for_rows(cores.broadcasts, cores.now)

        def may_start(job: Job, task: Task) -> bool:
            if job.is_rows_task(task["name"]):
                return job in next_for_rows and cores.count_free() > cores.count_awaited()
            return not job.is_live_task(task["name"])

        def offer_tasks(job: Job) -> Iterator[Choice]:
            for task in job.find_runnable():
                if may_start(job, task) and limit.admit(job, task):
                    yield Choice(job, task)

        def build_queue(job: Job) -> Queue[Choice]:
            return Queue(job.busy_cores - job.live_cores, job.backlog, offer_tasks(job))

        yield from _share_fairly(self.normal_scheduler, jobs, build_queue)

    def choose_preempted(self, jobs: Collection[Job], cores: int, now: float) -> Choice | None:
        """Returns the task that must give up its core by rule 6, if any."""
        candidates = _list_preemptible(Cores(jobs, cores, now)) if cores else []
        if not candidates:
            self.starving_since = None
            return None

        if self.starving_since is None:
            self.starving_since = now
        if now - self.starving_since < PREEMPT_AFTER_S:
            return None

        self.starving_since = None
        # The task that has started last loses the least work.
        return max(candidates, key=_get_start_time)


def _offer_packing(cores: Cores) -> Iterator[Choice]:
    for job in cores.broadcasts:
        tasks = job.find_runnable()
        yield from (Choice(job, task) for task in tasks if job.find_pack_range(task["name"]))


def _offer_batch(jobs: Collection[Job], unreserved: int, now: float) -> Iterator[Choice]:
    batch_jobs = [job for job in jobs if job.is_batch]
    limit = LongTaskLimit(jobs, unreserved)
    for job in batch_jobs:
        yield from (Choice(job, task) for task in job.find_runnable() if limit.admit(job, task))
    yield from _offer_duplicates(batch_jobs, now)


def _offer_duplicates(jobs: list[Job], now: float) -> Iterator[Choice]:
    return (Choice(job, task) for job in jobs for task in job.find_stragglers(now))


def _list_next_for_rows(broadcasts: list[Job], now: float) -> list[Job]:
    """Slow rows wait for the others, which would fall behind too if they took turns by task."""

    def has_runnable_rows(job: Job) -> bool:
        return any(job.is_rows_task(task["name"]) for task in job.find_runnable())

    waiting = list(filter(has_runnable_rows, broadcasts))
    return [job for job in waiting if not job.defers_rows(now)] or waiting


def _list_preemptible(cores: Cores) -> list[Choice]:
    running = [
        Choice(job, job.pending[name])
        for job in cores.jobs
        for name in job.running
        if not job.is_halted
    ]
    if batch_tasks := [choice for choice in running if choice.job.is_batch]:
        return batch_tasks if _is_any_starving(cores) else []

    rows_tasks = [choice for choice in running if choice.job.is_rows_task(choice.task["name"])]
    return rows_tasks if not cores.count_free() and cores.count_awaited() else []


def _is_any_starving(cores: Cores) -> bool:
    """Whether broadcasts lack their reserve, or a job without a core would get that of a batch."""
    free_cores = cores.count_free()
    idle_reserve = cores.count_idle_reserve()
    if free_cores != idle_reserve:
        return free_cores < idle_reserve

    urgent_jobs = [job for job in cores.jobs if not job.is_batch]
    idle_jobs = [job for job in urgent_jobs if not job.running]
    limit = LongTaskLimit(urgent_jobs, cores.total - cores.count_reserved())

    def lacks_core(job: Job) -> bool:
        # Free cores are reserved, so live tasks can use them, and others cannot.
        if free_cores and job.stage is Stage.LIVE:
            return any(not job.is_live_task(task["name"]) for task in job.find_runnable())
        return job.waits_for_blocks or any(limit.admit(job, task) for task in job.find_runnable())

    return any(map(lacks_core, idle_jobs))


def _get_start_time(choice: Choice) -> float:
    return choice.job.running[choice.task["name"]][0].started_at


def _share_fairly(
    scheduler: Scheduler, jobs: list[Job], build_queue: Callable[[Job], Queue[Choice]]
) -> Iterator[Choice]:
    queues: dict[str, dict[str, Queue[Choice]]] = defaultdict(dict)
    for job in jobs:
        queues[job.owner][job.id] = build_queue(job)
    return scheduler.choose(queues)


def _count_live_cores(job: Job) -> int:
    return job.live_cores


def _sum_by_owner(jobs: list[Job], count_cores: Callable[[Job], int]) -> dict[str, int]:
    sums: dict[str, int] = defaultdict(int)
    for job in jobs:
        sums[job.owner] += count_cores(job)
    return sums
