"""One run: injects faults while the load runs, and then has everything checked."""

import contextlib
import math
import time
from collections.abc import Iterator
from random import Random

from cells import CELLS
from checker import check_leaks, check_victims, list_rebuilt_volumes
from common import note
from faults import FAULTS, Missed, after
from files import Files, Upload
from followers import add_recipe
from inventory import take_inventory
from operations import OPERATIONS
from pauses import Episode, Span
from processes import repeat
from quorums import CENSUS_EVERY_S, Quorums
from schedule import SLOW_S, Step
from streams import Stream
from target import Condition, Target, wait_until

KINDS = FAULTS | OPERATIONS | {cell.name: cell.inject for cell in CELLS}
UPLOAD_EVERY_S = 6
BATCH_EVERY_S = 90
# Then a new broadcast begins, so that recordings are assembled during faults too, and so that a
# loss which one job reports cannot excuse much else.
BROADCAST_S = 180
# Short parts make faults hit the boundaries of the archive.
PART_S = 10
SHORTEST_PART_S = 2
# This only ends a run that is stuck. It is no limit on speed.
HEALING_LIMIT_S = 420
# A resize replaces up to this many nodes in turn, each of which may boot and end slowly.
REPLACEMENTS_IN_A_ROW = 5
LEAK_LIMIT_S = 120 + SLOW_S
MAX_MISSES_IN_A_ROW = 10


class Stuck(Exception):
    """Further faults would prove nothing."""


class Nemesis:
    def __init__(
        self, target: Target, steps: Iterator[Step], count: int, required: list[str], parts: int = 0
    ) -> None:
        """The `required` kinds must not always miss.

        With `parts`, one stream meets all faults, and goes on until it has crossed so many parts.
        """
        self.target = target
        self.steps = steps
        self.count = count
        self.required = required
        self.parts = parts
        self.quorums = Quorums(target)
        self.files = Files(target)
        self.has_live = bool(target.list_slots("live"))
        if self.has_live:
            add_recipe(target.region)
            target.region.set_limits(part_s=SHORTEST_PART_S if parts else PART_S)
        self.streams: list[Stream] = []
        self.episodes: list[Episode] = []
        self.injected = 0
        # Each of these was uploaded when the fault of a cell began.
        self.first_clips: list[Upload] = []
        self.struck_kinds: set[str] = set()
        self.missed_kinds: set[str] = set()
        # The longest delays of a boot and a termination together, in the current episode.
        self.delay_s = 0
        self.misses_in_a_row = 0

    def run(self) -> list[str]:
        """Returns the violations."""
        violations = []
        try:
            self._inject_under_load()
            self._wait("all jobs end", self.files.is_idle)
            self._wait("the cluster is healthy", self.target.is_healthy)
            if not wait_until(lambda: not self._find_leaks(), LEAK_LIMIT_S):
                violations += self._find_leaks()
        except Stuck as error:
            violations.append(str(error))

        violations += check_victims(self.required, self.missed_kinds, self.struck_kinds)
        violations += self.quorums.check()
        violations += self.files.check()
        for stream in self.streams:
            violations += stream.check()
        return violations

    def _find_leaks(self) -> list[str]:
        kept_volumes = list_rebuilt_volumes(self.quorums.events)
        return list(check_leaks(take_inventory(self.target, kept_volumes)))

    def _wait(self, what: str, condition: Condition) -> None:
        limit_s = HEALING_LIMIT_S + REPLACEMENTS_IN_A_ROW * self.delay_s
        if not wait_until(condition, limit_s):
            for command in (["status"], ["plan"], ["jobs", "list"]):
                note(self.target.region.run(*command))
            raise Stuck(f"The test waited {limit_s} s in vain until {what}.")

    def _inject_under_load(self) -> None:
        self.files.start_batch_unless_busy()
        if not self.files.batches:
            raise Stuck("The undisturbed cluster has accepted no batch.")

        with contextlib.ExitStack() as load:
            load.callback(self.target.inject, "boots", 0)
            load.callback(self.target.inject, "terminations", 0)
            load.enter_context(repeat(self.quorums.take_census, CENSUS_EVERY_S))
            load.enter_context(repeat(self.files.upload_unless_busy, UPLOAD_EVERY_S))
            load.enter_context(repeat(self.files.start_batch_unless_busy, BATCH_EVERY_S))
            while self.injected < self.count:
                is_broadcast_over = after(math.inf if self.parts else BROADCAST_S)
                with self._broadcast(load):
                    while self.injected < self.count and not is_broadcast_over():
                        self._run_episode()

    @contextlib.contextmanager
    def _broadcast(self, load: contextlib.ExitStack) -> Iterator[None]:
        """A follower outlasts its broadcast, so that it reaches the final file during faults."""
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
            if self.parts:
                self._wait("it has enough parts", lambda: stream.count_parts() > self.parts)

    def _run_episode(self) -> None:
        began = time.time()
        kinds = []
        self.delay_s = 0
        for step in self.steps:
            self.delay_s = max(self.delay_s, step.boot_delay_s + step.termination_delay_s)
            if not self._inject(step):
                break
            kinds.append(step.kind)
            if not step.overlaps or self.injected >= self.count:
                break

        self._wait_until_healed()
        self.quorums.collect_events()
        self.episodes.append(Episode(kinds, self.delay_s > 0, Span(began, time.time())))
        note(f"  healed after {time.time() - began:.0f} s")

    def _inject(self, step: Step) -> bool:
        """Returns whether the fault has found a victim."""
        boots = ", with slow boots" if step.boot_delay_s else ""
        ends = ", with slow terminations" if step.termination_delay_s else ""
        note(f"fault {self.injected + 1} at {time.strftime('%T')}: {step.kind}{boots}{ends}")
        self.target.inject("boots", step.boot_delay_s)
        self.target.inject("terminations", step.termination_delay_s)
        try:
            with KINDS[step.kind](self.target, Random(step.seed)) as is_over:
                if step.kind not in FAULTS | OPERATIONS:
                    self.first_clips.append(self.files.upload("short"))
                self._wait(f"vp has dealt with {step.kind}", is_over)
        except Missed:
            note("  missed")
            self.missed_kinds.add(step.kind)
            self.misses_in_a_row += 1
            if self.misses_in_a_row == MAX_MISSES_IN_A_ROW:
                raise Stuck("The faults find no victims.") from None
            return False

        self.injected += 1
        self.struck_kinds.add(step.kind)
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
