"""Divides the workers' cores between broadcasts and files. Pure: no I/O, no clock.

Broadcasts go first, but only within a share: half of the cores for one owner, and all cores but one
for all owners together. Beyond that they get the cores that no file wants.
"""

from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterator
from itertools import chain, islice

from .job import Job, Stage
from .records import Task
from .scheduler import Scheduler, Share

Choice = tuple[Job, Task]


class Allocator:
    def __init__(self) -> None:
        self.live_turns = Scheduler()
        self.file_turns = Scheduler()

    def choose(self, jobs: Collection[Job], cores: int, now: float) -> Iterator[Choice]:
        """Yields the tasks that get a core. The caller starts each one before it takes the next."""
        broadcasts = [job for job in jobs if job.stage is Stage.LIVE]
        files = [job for job in jobs if job.stage is not Stage.LIVE]
        owner_limit = max(1, cores // 2)
        live_limit = max(1, cores - 1)

        def count_within_shares(count_cores: Callable[[Job], int]) -> int:
            by_owner = _sum_by_owner(broadcasts, count_cores)
            return sum(min(count, owner_limit) for count in by_owner.values())

        used = count_within_shares(_count_busy)
        room = min(cores - sum(map(_count_busy, jobs)), live_limit - used)
        yield from islice(self._choose_live(broadcasts, owner_limit, now), max(0, room))

        # Without idle cores, the next segment would wait for the task of a file.
        wanted = count_within_shares(lambda job: max(job.busy_cores, job.estimate_live_cores(now)))
        reserved = min(wanted, cores - 1)
        kept_idle = max(0, reserved - count_within_shares(_count_busy))

        free = cores - sum(map(_count_busy, jobs)) - kept_idle
        by_priority = chain(
            self._choose_files(files, cores - reserved, now),
            self._choose_live(broadcasts, cores, now),
            ((job, copy) for job in files for copy in job.find_slow(now)),
        )
        yield from islice(by_priority, max(0, free))

    def _choose_live(self, broadcasts: list[Job], owner_limit: int, now: float) -> Iterator[Choice]:
        busy = _sum_by_owner(broadcasts, _count_busy)

        def offer(job: Job) -> Iterator[Choice]:
            # Playback stops at a slow task, so its copy is first.
            for task in (*job.find_slow(now), *job.find_ready(now)):
                if busy[job.owner] < owner_limit:
                    busy[job.owner] += 1
                    yield job, task

        yield from _take_turns(self.live_turns, broadcasts, offer)

    def _choose_files(self, files: list[Job], cores: int, now: float) -> Iterator[Choice]:
        # Long whole files and captions leave one core to the other files.
        long_room = max(1, cores - 1) - sum(job.busy_cores for job in files if job.is_long)

        def offer(job: Job) -> Iterator[Choice]:
            nonlocal long_room
            for task in job.find_ready(now):
                long_room -= job.is_long
                if long_room >= 0 or not job.is_long:
                    yield job, task

        yield from _take_turns(self.file_turns, files, offer)


def _take_turns(
    scheduler: Scheduler, jobs: list[Job], offer: Callable[[Job], Iterator[Choice]]
) -> Iterator[Choice]:
    shares: dict[str, dict[str, Share[Choice]]] = defaultdict(dict)
    for job in jobs:
        # All broadcasts have the same weight, however far they are behind.
        left = 0 if job.stage is Stage.LIVE else job.left
        shares[job.owner][job.name] = Share(job.busy_cores, left, offer(job))
    return scheduler.choose(shares)


def _count_busy(job: Job) -> int:
    return job.busy_cores


def _sum_by_owner(jobs: list[Job], count_cores: Callable[[Job], int]) -> Counter[str]:
    sums: Counter[str] = Counter()
    for job in jobs:
        sums[job.owner] += count_cores(job)
    return sums
