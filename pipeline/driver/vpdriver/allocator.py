"""Divides the workers' cores between live and VOD jobs. It does no I/O and reads no clock.

Live jobs go first, but only within a share: half of the cores for one owner, and all cores but one
for all owners together. Beyond that they get the cores that no VOD job wants. A broadcast that has
ended counts as VOD while its recording is assembled.
"""

from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterator
from itertools import chain, islice
from typing import NamedTuple

from .job import Job, Stage
from .records import Task
from .scheduler import Queue, Scheduler


class Choice(NamedTuple):
    job: Job
    task: Task


class Allocator:
    def __init__(self) -> None:
        self.live_scheduler = Scheduler()
        self.vod_scheduler = Scheduler()

    def choose(self, jobs: Collection[Job], cores: int, now: float) -> Iterator[Choice]:
        """Yields the tasks that get a core. The caller starts each one before it takes the next."""
        live_jobs = [job for job in jobs if job.stage is Stage.LIVE]
        vod_jobs = [job for job in jobs if job.stage is not Stage.LIVE]
        owner_share = max(1, cores // 2)
        live_share = max(1, cores - 1)

        def count_free_cores() -> int:
            return cores - sum(job.busy_cores for job in jobs)

        def count_needed_cores(job: Job) -> int:
            return max(job.busy_cores, job.estimate_live_cores(now))

        def sum_within_shares(count_cores: Callable[[Job], int]) -> int:
            by_owner = _sum_by_owner(live_jobs, count_cores)
            return sum(min(count, owner_share) for count in by_owner.values())

        unused_live_share = live_share - sum_within_shares(_count_busy_cores)
        priority_cores = max(0, min(count_free_cores(), unused_live_share))
        yield from islice(self._choose_live(live_jobs, owner_share, now), priority_cores)

        # Some cores stay idle, because the next segment would otherwise wait for a VOD task.
        reserved_cores = min(sum_within_shares(count_needed_cores), cores - 1)
        idle_reserve = max(0, reserved_cores - sum_within_shares(_count_busy_cores))

        remaining_cores = max(0, count_free_cores() - idle_reserve)
        by_priority = chain(
            self._choose_vod(vod_jobs, cores - reserved_cores, now),
            self._choose_live(live_jobs, cores, now),
            (Choice(job, task) for job in vod_jobs for task in job.find_stragglers(now)),
        )
        yield from islice(by_priority, remaining_cores)

    def _choose_live(self, jobs: list[Job], cores_per_owner: int, now: float) -> Iterator[Choice]:
        busy_cores = _sum_by_owner(jobs, _count_busy_cores)

        def offer_tasks(job: Job) -> Iterator[Choice]:
            # Playback stalls at a straggler, so its duplicate goes first.
            for task in (*job.find_stragglers(now), *job.find_runnable(now)):
                if busy_cores[job.owner] < cores_per_owner:
                    busy_cores[job.owner] += 1
                    yield Choice(job, task)

        yield from _schedule(self.live_scheduler, jobs, offer_tasks)

    def _choose_vod(self, jobs: list[Job], cores: int, now: float) -> Iterator[Choice]:
        # Long unchunked videos and captions leave one core to the other jobs.
        max_long_tasks = max(1, cores - 1)
        long_tasks = sum(job.busy_cores for job in jobs if job.has_long_tasks)

        def offer_tasks(job: Job) -> Iterator[Choice]:
            nonlocal long_tasks
            for task in job.find_runnable(now):
                if job.has_long_tasks:
                    if long_tasks >= max_long_tasks:
                        return
                    long_tasks += 1
                yield Choice(job, task)

        yield from _schedule(self.vod_scheduler, jobs, offer_tasks)


def _schedule(
    scheduler: Scheduler, jobs: list[Job], offer_tasks: Callable[[Job], Iterator[Choice]]
) -> Iterator[Choice]:
    queues: dict[str, dict[str, Queue[Choice]]] = defaultdict(dict)
    for job in jobs:
        # All live jobs have the same weight, however far they are behind.
        backlog = 0 if job.stage is Stage.LIVE else job.backlog
        queues[job.owner][job.id] = Queue(job.busy_cores, backlog, offer_tasks(job))
    return scheduler.choose(queues)


def _count_busy_cores(job: Job) -> int:
    return job.busy_cores


def _sum_by_owner(jobs: list[Job], count_cores: Callable[[Job], int]) -> Counter[str]:
    sums: Counter[str] = Counter()
    for job in jobs:
        sums[job.owner] += count_cores(job)
    return sums
