"""Weighted fair scheduling, first between owners and then between the jobs of each owner.

No owner waits for the backlog of another. A short clip does not wait for a long video, nor a long
video for many short clips. This module does no I/O and reads no clock.
"""

import heapq
from collections import OrderedDict
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import NamedTuple

# A queue with at most this backlog is near its end: a short clip, or the last part of a long video.
NEAR_END_TASKS = 12
# Such a queue has this weight, and others have 1. It then ends much sooner, and delays the others
# only a little.
NEAR_END_WEIGHT = 3
# To prevent starvation, at least one of this many picks goes to a queue that is not near its end.
STARVATION_PICKS = 4


@dataclass
class Queue[T]:
    """The tasks of one owner or one job."""

    running: int
    backlog: int
    # A task is taken from this iterator only when it is picked.
    runnable: Iterator[T]

    @property
    def is_near_end(self) -> bool:
        return self.backlog <= NEAR_END_TASKS

    @property
    def load(self) -> float:
        weight = NEAR_END_WEIGHT if self.is_near_end else 1
        # The next task is included, so that weights matter even if nothing runs.
        return (self.running + 1) / weight


class Rank(NamedTuple):
    """The lowest rank is picked first: by load, and then by the longest wait."""

    load: float
    last_pick: int
    name: str


@dataclass
class Picker:
    """Picks fairly among named queues, and remembers its picks between calls."""

    pick_count: int = 0
    # For each queue, this has the `pick_count` at which it was last picked.
    last_picks: dict[str, int] = field(default_factory=dict)

    def pick[T](self, queues: dict[str, Queue[T]]) -> Iterator[T]:
        """Yields the runnable tasks of all queues, in the order in which they should start."""
        self.last_picks = {name: self.last_picks.get(name, -1) for name in queues}
        heap = sorted(self._rank(name, queue) for name, queue in queues.items())
        by_wait = sorted(queues, key=lambda name: self.last_picks[name])
        long_queues = OrderedDict.fromkeys(name for name in by_wait if not queues[name].is_near_end)

        while (name := self._choose_queue(heap, long_queues)) is not None:
            queue = queues[name]
            task = next(queue.runnable, None)
            if task is None:
                long_queues.pop(name, None)
                continue

            queue.running += 1
            self.last_picks[name] = self.pick_count
            self.pick_count += 1
            heapq.heappush(heap, self._rank(name, queue))
            if name in long_queues:
                long_queues.move_to_end(name)
            yield task

    def _rank[T](self, name: str, queue: Queue[T]) -> Rank:
        return Rank(queue.load, self.last_picks[name], name)

    def _choose_queue(self, heap: list[Rank], long_queues: OrderedDict[str, None]) -> str | None:
        """Pops the queue with the lowest rank, unless the first of `long_queues` is starving."""
        # A starving queue is chosen without being popped, which leaves an outdated rank behind.
        while heap and heap[0].last_pick != self.last_picks[heap[0].name]:
            heapq.heappop(heap)
        if not heap:
            return None

        if long_queues and heap[0].name not in long_queues:
            longest_waiting = next(iter(long_queues))
            if self.pick_count - self.last_picks[longest_waiting] >= STARVATION_PICKS:
                return longest_waiting
        return heapq.heappop(heap).name


@dataclass
class Scheduler:
    owner_picker: Picker = field(default_factory=Picker)
    job_pickers: dict[str, Picker] = field(default_factory=dict)

    def choose[T](self, queues: dict[str, dict[str, Queue[T]]]) -> Iterator[T]:
        """Yields tasks in the order in which they should start, from `queues[owner][job]`."""
        self.job_pickers = {owner: self.job_pickers.get(owner) or Picker() for owner in queues}
        owner_queues = {
            owner: Queue(
                running=sum(queue.running for queue in job_queues.values()),
                backlog=sum(queue.backlog for queue in job_queues.values()),
                runnable=self.job_pickers[owner].pick(job_queues),
            )
            for owner, job_queues in queues.items()
        }
        return self.owner_picker.pick(owner_queues)
