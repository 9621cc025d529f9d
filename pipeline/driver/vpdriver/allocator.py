"""Divides the workers' cores between the jobs. It does no I/O and reads no clock.

Live tasks go first, but only within a share: half of the cores for one owner, and all cores but one
for all owners together. Beyond that they get the cores that no VOD job wants, unless they run a
transform. The assembly of a recording counts as VOD. So do the rows of a broadcast, although live
tasks preempt them. Batches get the cores that are left then.
"""

from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterator
from itertools import chain, islice, takewhile
from typing import NamedTuple

from .job import Job, Stage
from .records import Task
from .scheduler import Queue, Scheduler

# Preempting a task wastes its work, so it happens only if no core becomes free for this long.
PREEMPT_AFTER_S = 2.0


class Choice(NamedTuple):
    job: Job
    task: Task


class Allocator:
    def __init__(self) -> None:
        self.live_scheduler = Scheduler()
        self.vod_scheduler = Scheduler()
        self.starving_since: float | None = None

    def choose_preempted(self, jobs: Collection[Job], cores: int, now: float) -> Choice | None:
        """Returns a task that must give its core to an upload or a broadcast, if any."""
        candidates = _list_preemptible(jobs, cores, now) if cores else []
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

    def choose(self, jobs: Collection[Job], cores: int, now: float) -> Iterator[Choice]:
        """Yields the tasks that get a core. The caller starts each one before it takes the next."""
        if not _count_free_cores(jobs, cores):
            return

        live = LiveShare(jobs, cores, now)
        priority_cores = min(_count_free_cores(jobs, cores), live.count_unused_cores())
        yield from islice(self._choose_live(live, may_exceed_share=False), priority_cores)

        reserved_cores = live.count_reserved_cores()
        idle_reserve = live.count_idle_reserve()

        vod_jobs = [job for job in jobs if job.stage is not Stage.LIVE and not job.is_batch]
        rows_jobs = _list_next_for_rows(live.jobs, now)
        remaining_cores = max(0, _count_free_cores(jobs, cores) - idle_reserve)
        by_priority = chain(
            self._choose_vod([*vod_jobs, *rows_jobs], cores - reserved_cores, live),
            self._choose_live(live, may_exceed_share=True),
            (Choice(job, task) for job in vod_jobs for task in job.find_stragglers(now)),
        )
        yield from islice(by_priority, remaining_cores)

        if not any(job.is_batch for job in jobs):
            return

        # An upload that waits for Kafka needs a core, first for the intake and then for itself.
        is_intake_awaited = any(job.waits_for_blocks for job in vod_jobs if not job.running)
        intake_reserve = 1 if is_intake_awaited else 0
        batch_cores = max(0, _count_free_cores(jobs, cores) - idle_reserve - intake_reserve)
        yield from islice(_choose_batch(jobs, cores - reserved_cores, now), batch_cores)

    def _choose_live(self, live: "LiveShare", may_exceed_share: bool) -> Iterator[Choice]:
        busy_cores = _sum_by_owner(live.jobs, _count_live_cores)

        def offer_tasks(job: Job) -> Iterator[Choice]:
            is_unlimited = may_exceed_share and not job.has_transform
            # Playback stalls at a straggler, so its duplicate goes first.
            for task in (*job.find_stragglers(live.now), *job.find_runnable()):
                has_room = is_unlimited or busy_cores[job.owner] < live.cores_per_owner
                if has_room and job.is_live_task(task["name"]):
                    busy_cores[job.owner] += 1
                    yield Choice(job, task)

        def build_queue(job: Job) -> Queue[Choice]:
            # All live jobs have the same weight, however far they are behind.
            return Queue(job.live_cores, backlog=0, runnable=offer_tasks(job))

        yield from _schedule(self.live_scheduler, live.jobs, build_queue)

    def _choose_vod(self, jobs: list[Job], cores: int, live: "LiveShare") -> Iterator[Choice]:
        limit = LongTaskLimit({*jobs, *live.jobs}, cores)

        def offer_tasks(job: Job) -> Iterator[Choice]:
            choices = limit.offer_tasks(job)
            if job.stage is not Stage.LIVE:
                return choices
            rows = (choice for choice in choices if not job.is_live_task(choice.task["name"]))
            return takewhile(lambda _: live.count_spare_cores() > 0, rows)

        def build_queue(job: Job) -> Queue[Choice]:
            return Queue(job.busy_cores - job.live_cores, job.backlog, offer_tasks(job))

        yield from _schedule(self.vod_scheduler, jobs, build_queue)


class LiveShare:
    """The cores on which live jobs go first."""

    def __init__(self, jobs: Collection[Job], cores: int, now: float) -> None:
        self.all_jobs = jobs
        self.jobs = [job for job in jobs if job.stage is Stage.LIVE]
        self.cores = cores
        self.cores_per_owner = max(1, cores // 2)
        self.now = now

    def count_unused_cores(self) -> int:
        share = max(1, self.cores - 1)
        return max(0, share - self._sum_within_shares(_count_live_cores))

    def count_reserved_cores(self) -> int:
        def count_needed_cores(job: Job) -> int:
            return max(job.live_cores, job.estimate_live_cores(self.now))

        return min(self._sum_within_shares(count_needed_cores), self.cores - 1)

    def count_idle_reserve(self) -> int:
        """Some cores stay idle, because the next segment would otherwise wait for a VOD task."""
        return max(0, self.count_reserved_cores() - self._sum_within_shares(_count_live_cores))

    def count_spare_cores(self) -> int:
        """Returns the free cores that no live task waits for, or below 0 how many are lacking.

        A task that waits for its blocks counts as well, because the intake needs a core too.
        """
        busy_cores = _sum_by_owner(self.jobs, _count_live_cores)
        waiting_tasks = sum(
            job.is_live_task(name) and name not in job.running
            for job in self.jobs
            if not job.has_transform or busy_cores[job.owner] < self.cores_per_owner
            for name in job.pending
        )
        return _count_free_cores(self.all_jobs, self.cores) - waiting_tasks

    def _sum_within_shares(self, count_cores: Callable[[Job], int]) -> int:
        by_owner = _sum_by_owner(self.jobs, count_cores)
        return sum(min(count, self.cores_per_owner) for count in by_owner.values())


class LongTaskLimit:
    """Makes long unchunked videos and captions leave one core to the other jobs.

    Slow rows do so too, but only beside another broadcast with rows, because it adds to their lag.
    """

    def __init__(self, jobs: Collection[Job], cores: int) -> None:
        self.limits_rows = sum(job.has_rows and job.stage is Stage.LIVE for job in jobs) > 1
        long_jobs = [job for job in jobs if job.running and self._applies_to(job)]
        running = sum(job.busy_cores - job.live_cores for job in long_jobs)
        self.remaining = max(1, cores - 1) - running

    def _applies_to(self, job: Job) -> bool:
        return job.has_long_tasks and (job.stage is not Stage.LIVE or self.limits_rows)

    def offer_tasks(self, job: Job) -> Iterator[Choice]:
        for task in job.find_runnable():
            if self._applies_to(job) and not job.is_live_task(task["name"]):
                # A broadcast cannot wait for a long upload, so its rows may always have one core.
                is_entitled = job.stage is Stage.LIVE and job.busy_cores == job.live_cores
                if self.remaining <= 0 and not is_entitled:
                    continue
                self.remaining -= 1
            yield Choice(job, task)


def _choose_batch(jobs: Collection[Job], cores: int, now: float) -> Iterator[Choice]:
    """Serves the oldest job first, because with fair shares all of them would finish late."""
    batch_jobs = [job for job in jobs if job.is_batch]
    limit = LongTaskLimit(jobs, cores)
    for job in batch_jobs:
        yield from limit.offer_tasks(job)
    for job in batch_jobs:
        yield from (Choice(job, task) for task in job.find_stragglers(now))


def _list_next_for_rows(broadcasts: list[Job], now: float) -> list[Job]:
    """Slow rows wait for the others, which would fall behind too if they took turns by task."""

    def has_runnable_rows(job: Job) -> bool:
        return any(not job.is_live_task(task["name"]) for task in job.find_runnable())

    waiting = list(filter(has_runnable_rows, broadcasts))
    return [job for job in waiting if not job.defers_rows(now)] or waiting


def _list_preemptible(jobs: Collection[Job], cores: int, now: float) -> list[Choice]:
    """Lists the tasks that are in somebody's way: those of batches, or else those for rows."""

    def list_running(jobs: list[Job]) -> list[Choice]:
        return [
            Choice(job, job.pending[name])
            for job in jobs
            for name in job.running
            if not job.is_halted and not job.is_live_task(name)
        ]

    if batch_tasks := list_running([job for job in jobs if job.is_batch]):
        return batch_tasks if _is_any_starving(jobs, cores, now) else []

    live = LiveShare(jobs, cores, now)
    is_live_starving = not _count_free_cores(jobs, cores) and live.count_spare_cores() < 0
    return list_running(live.jobs) if is_live_starving else []


def _is_any_starving(jobs: Collection[Job], cores: int, now: float) -> bool:
    """Whether broadcasts lack their reserve, or a job without a core would get that of a batch."""
    live = LiveShare(jobs, cores, now)
    free_cores = _count_free_cores(jobs, cores)
    idle_reserve = live.count_idle_reserve()
    if free_cores > idle_reserve:
        return False
    if free_cores < idle_reserve:
        return True

    urgent_jobs = [job for job in jobs if not job.is_batch]
    idle_jobs = [job for job in urgent_jobs if not job.running]
    if free_cores:
        # These cores are reserved, so broadcasts can use them and uploads cannot.
        idle_jobs = [job for job in idle_jobs if job.stage is not Stage.LIVE]
    limit = LongTaskLimit(urgent_jobs, cores - live.count_reserved_cores())
    return any(job.waits_for_blocks or any(limit.offer_tasks(job)) for job in idle_jobs)


def _count_free_cores(jobs: Collection[Job], cores: int) -> int:
    return max(0, cores - sum(job.busy_cores for job in jobs if job.running))


def _get_start_time(choice: Choice) -> float:
    return choice.job.running[choice.task["name"]][0].started_at


def _schedule(
    scheduler: Scheduler, jobs: list[Job], build_queue: Callable[[Job], Queue[Choice]]
) -> Iterator[Choice]:
    queues: dict[str, dict[str, Queue[Choice]]] = defaultdict(dict)
    for job in jobs:
        queues[job.owner][job.id] = build_queue(job)
    return scheduler.choose(queues)


def _count_live_cores(job: Job) -> int:
    return job.live_cores


def _sum_by_owner(jobs: list[Job], count_cores: Callable[[Job], int]) -> Counter[str]:
    sums: Counter[str] = Counter()
    for job in jobs:
        sums[job.owner] += count_cores(job)
    return sums
