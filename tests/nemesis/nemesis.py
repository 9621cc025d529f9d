"""One run: injects faults while the load runs, and then has everything checked."""

import contextlib
import time
from collections.abc import Iterator
from random import Random

from checker import check_leaks
from common import note
from faults import FAULTS, Missed, after
from files import Files
from followers import add_recipe
from inventory import take_inventory
from pauses import Episode, Span
from processes import repeat
from schedule import Step
from streams import Stream
from target import Condition, Target, wait_until

UPLOAD_EVERY_S = 6
BATCH_EVERY_S = 90
# Then a new broadcast begins, so that recordings are assembled during faults too, and so that a
# loss which one job reports cannot excuse much else.
BROADCAST_S = 180
# This only ends a run that is stuck. It is no limit on speed.
HEALING_LIMIT_S = 420
MAX_MISSES_IN_A_ROW = 10


class Stuck(Exception):
    """Further faults would prove nothing."""


class Nemesis:
    def __init__(self, target: Target, steps: Iterator[Step], count: int) -> None:
        self.target = target
        self.steps = steps
        self.count = count
        self.files = Files(target)
        self.has_live = bool(target.list_slots("live"))
        if self.has_live:
            add_recipe(target.region)
        self.streams: list[Stream] = []
        self.episodes: list[Episode] = []
        self.injected = 0
        self.misses_in_a_row = 0

    def run(self) -> list[str]:
        """Returns the violations."""
        violations = []
        try:
            self._inject_under_load()
            self._wait("all jobs end", self.files.is_idle)
            self._wait("the cluster is healthy", self.target.is_healthy)
            if not wait_until(lambda: not self._find_leaks(), 120):
                violations += self._find_leaks()
        except Stuck as error:
            violations.append(str(error))

        violations += self.files.check()
        for stream in self.streams:
            violations += stream.check()
        return violations

    def _find_leaks(self) -> list[str]:
        return list(check_leaks(take_inventory(self.target)))

    def _wait(self, what: str, condition: Condition) -> None:
        if not wait_until(condition, HEALING_LIMIT_S):
            for command in (["status"], ["plan"], ["jobs", "list"]):
                note(self.target.region.run(*command))
            raise Stuck(f"The test waited {HEALING_LIMIT_S} s in vain until {what}.")

    def _inject_under_load(self) -> None:
        self.files.start_batch_unless_busy()
        if not self.files.batches:
            raise Stuck("The undisturbed cluster has accepted no batch.")

        with contextlib.ExitStack() as load:
            load.callback(self.target.inject, "boots", 0)
            load.enter_context(repeat(self.files.upload_unless_busy, UPLOAD_EVERY_S))
            load.enter_context(repeat(self.files.start_batch_unless_busy, BATCH_EVERY_S))
            while self.injected < self.count:
                is_broadcast_over = after(BROADCAST_S)
                with self._broadcast(load):
                    while self.injected < self.count and not is_broadcast_over():
                        self._run_episode()

    @contextlib.contextmanager
    def _broadcast(self, load: contextlib.ExitStack) -> Iterator[None]:
        """The followers last as long as `load`, so that they reach the final file during faults."""
        if not self.has_live:
            note("no broadcast runs, because the region has no live ingest")
            yield
            return

        stream = Stream(self.target)
        self.streams.append(stream)
        load.enter_context(stream.follow())
        with stream.publish():
            self._wait("a new broadcast plays", lambda: stream.has_played_since(0))
            self._wait("its follower gets rows", lambda: stream.has_rows_since(0))
            yield

    def _run_episode(self) -> None:
        began = time.time()
        kinds = []
        has_slow_boots = False
        for step in self.steps:
            has_slow_boots |= step.boot_delay_s > 0
            if not self._inject(step):
                break
            kinds.append(step.kind)
            if not step.overlaps or self.injected >= self.count:
                break

        self._wait_until_healed()
        self.episodes.append(Episode(kinds, has_slow_boots, Span(began, time.time())))
        note(f"  healed after {time.time() - began:.0f} s")

    def _inject(self, step: Step) -> bool:
        """Returns whether the fault has found a victim."""
        boots = ", with slow boots" if step.boot_delay_s else ""
        note(f"fault {self.injected + 1} at {time.strftime('%T')}: {step.kind}{boots}")
        self.target.inject("boots", step.boot_delay_s)
        try:
            with FAULTS[step.kind](self.target, Random(step.seed)) as is_over:
                self._wait(f"vp has dealt with {step.kind}", is_over)
        except Missed:
            note("  missed")
            self.misses_in_a_row += 1
            if self.misses_in_a_row == MAX_MISSES_IN_A_ROW:
                raise Stuck("The faults find no victims.") from None
            return False

        self.injected += 1
        self.misses_in_a_row = 0
        return True

    def _wait_until_healed(self) -> None:
        since = time.time()
        self.files.upload("short")
        waiting = self.files.list_open()
        self._wait("the uploads end", lambda: all(map(self.files.is_closed, waiting)))
        self._wait("the cluster is healthy", self.target.is_healthy)
        if self.streams:
            stream = self.streams[-1]
            self._wait("the broadcast plays", lambda: stream.has_played_since(since))
            self._wait("its follower gets rows", lambda: stream.has_rows_since(since))
