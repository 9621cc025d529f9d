"""Chooses the next tasks, fairly between owners and between the jobs of each owner. Pure: no I/O,
no clock.

No owner waits for the backlog of another. A short clip does not wait for a long film, nor a long
film for many short clips.
"""

import heapq
from collections import OrderedDict
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Generic, TypeVar

T = TypeVar("T")

# An owner or a job with at most this many tasks left is near its end: a short clip, or the last
# part of a long film.
NEAR = 12
# Weight of an owner or a job near its end; others have 1. It ends much sooner, and delays the
# others only a little.
NEAR_WEIGHT = 3
# At least one of this many picks is an owner or a job that is not near its end.
FAR_EVERY = 4


@dataclass
class Share(Generic[T]):
    """An owner or a job: the numbers of its running and unfinished tasks, and those that can start.
    A task is taken from `ready` only when it is picked.
    """

    running: int
    left: int
    ready: Iterator[T]

    @property
    def load(self) -> float:
        # Plus one, so that weights count even if nothing runs.
        return (self.running + 1) / (NEAR_WEIGHT if self.left <= NEAR else 1)


@dataclass
class Turns:
    """The picks among the owners, or among the jobs of one owner."""

    count: int = 0
    # Name → number of its latest pick.
    last: dict[str, int] = field(default_factory=dict)

    def take(self, shares: dict[str, Share[T]]) -> Iterator[T]:
        """Picks the share with the lowest load; among equals, the one that was picked longest ago.
        One that is near its end gives way to one that is not, and has waited for three picks.
        """
        last = self.last = {name: self.last.get(name, -1) for name in shares}
        heap = sorted((share.load, last[name], name) for name, share in shares.items())
        by_turn = sorted(shares, key=last.__getitem__)
        far = OrderedDict.fromkeys(name for name in by_turn if shares[name].left > NEAR)
        while heap:
            _, turn, name = heap[0]
            if turn != last[name]:  # it was picked out of turn, and has a newer entry
                heapq.heappop(heap)
                continue
            oldest = next(iter(far), name)
            if name not in far and far and self.count - last[oldest] >= FAR_EVERY:
                name = oldest
            else:
                heapq.heappop(heap)
            share = shares[name]
            task = next(share.ready, None)
            if task is None:
                far.pop(name, None)
                continue
            share.running += 1
            last[name], self.count = self.count, self.count + 1
            heapq.heappush(heap, (share.load, last[name], name))
            if name in far:
                far.move_to_end(name)
            yield task


@dataclass
class Scheduler:
    owners: Turns = field(default_factory=Turns)
    jobs: dict[str, Turns] = field(default_factory=dict)

    def choose(self, shares: dict[str, dict[str, Share[T]]]) -> Iterator[T]:
        """Yields tasks in the order in which they should start. `shares`: owner → job → share."""
        self.jobs = {owner: self.jobs.get(owner) or Turns() for owner in shares}
        owners = {
            owner: Share(
                running=sum(job.running for job in jobs.values()),
                left=sum(job.left for job in jobs.values()),
                ready=self.jobs[owner].take(jobs),
            )
            for owner, jobs in shares.items()
        }
        return self.owners.take(owners)
