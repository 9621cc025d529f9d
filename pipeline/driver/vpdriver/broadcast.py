"""The state of a broadcast (docs/internals/live.md). Pure: no I/O, no clock.

live ──the last segment is done──> assemble ──> as any job
"""

import math
from collections import deque

from .job import NICE_NEAR, TRIES, Job, Stage
from .records import Durations, JobResult, Live, Outcome, Plan, Segment, Tasks, TaskState

# Segments in a playlist. A player that has paused for longer continues at the newest ones.
WINDOW = 30
# The largest size is dropped if the delay is above this after so many tasks in a row, and has
# grown meanwhile. After a failure it is high too, but shrinks.
BEHIND_S, BEHIND_TASKS = 8.0, 5
# Above this delay the playlist skips to the newest segment.
MAX_DELAY_S = 30.0
# Cores for each one that its tasks use, so that it catches up after a failure.
HEADROOM = 1.5
# After five usual segments have failed to arrive, no core is kept free for the next one.
PAUSED_AFTER_S = 10.0
# The entrance ends a broadcast. After so long without a segment there is no entrance any more.
SILENCE_S = 1800.0
DROPPED = (
    "The workers cannot keep up, so the stream plays without its largest {}."
    " The recording gets all sizes."
)


class Broadcast(Job):
    # There is no upload to read instead. A segment without its blocks is left empty for ever.
    block_wait_s = 1800.0

    def __init__(self, plan: Plan, tasks: Tasks, shown: Live | None, now: float) -> None:
        """`shown`: from the claim of the last driver."""
        shown = shown or Live(first=0, segments=[], dropped=0, notes=[])
        self.window: deque[Durations] = deque(shown["segments"], WINDOW)
        # The number after the window, and that of the next record to read.
        self.window_end = self.next_number = shown["first"] + len(shown["segments"])
        # Read, and not yet in the window. By number, in order.
        self.waiting: dict[int, Segment] = {}
        self.newest: Segment | None = None
        self.delays_s: deque[float] = deque(maxlen=BEHIND_TASKS)
        # So many of the largest sizes are left out while it is live.
        self.dropped = shown["dropped"]
        super().__init__(plan, tasks, set(), False, now)
        self._begin(Stage.LIVE, [])

    @property
    def expects_segments(self) -> bool:
        newest = self.newest["durations"] if self.newest else next(reversed(self.window), None)
        return self.stage is Stage.LIVE and not (newest and _is_last(newest))

    @property
    def delay_s(self) -> float:
        return sum(segment["durations"]["video_s"] for segment in self.waiting.values())

    def add(self, segment: Segment) -> None:
        """Takes the record with the number `next_number`."""
        self.todo[segment["task"]["name"]] = segment["task"]
        self.waiting[self.next_number] = self.newest = segment
        self.next_number += 1

    def skip(self) -> list[str]:
        """Gives up all but the newest segment if the delay is too long. Returns their tasks."""
        # The first segment has the initialization sections.
        if self.delay_s <= MAX_DELAY_S or 0 in self.waiting:
            return []
        names = [self.waiting.pop(number)["task"]["name"] for number in list(self.waiting)[:-1]]
        for name in names:
            self.todo.pop(name, None)
        self._advance()
        return names

    def settle(self, name: str, outcome: Outcome, now: float) -> None:
        super().settle(name, outcome, now)
        if self.stage is not Stage.LIVE or outcome["state"] != "done":
            return
        delays_s = self.delays_s
        # Without the finished ones that wait for an earlier one: a smaller size would not help.
        unfinished = (it for it in self.waiting.values() if it["task"]["name"] in self.todo)
        delays_s.append(sum(it["durations"]["video_s"] for it in unfinished))
        is_behind = len(delays_s) == BEHIND_TASKS and min(delays_s) > BEHIND_S
        has_smaller = self.dropped + 1 < (self.plan.get("live_sizes") or 0)
        if is_behind and delays_s[-1] > delays_s[0] and has_smaller:
            self.dropped += 1
            delays_s.clear()

    def _retry(self, name: str, state: TaskState, reason: str | None, now: float) -> None:
        task = self.todo[name]
        if task["blocks"] and self.tries[name, state] + 1 == TRIES.get(state):
            # One segment must not cost the recording. Without its blocks it is left empty.
            self.todo[name], state = {**task, "blocks": []}, "interrupted"
        elif self.stage is Stage.LIVE and not task["blocks"]:
            state = "interrupted"
        super()._retry(name, state, reason, now)

    def give_up_blocks(self) -> None:
        self.blocks.update(*(task["blocks"] for task in self.todo.values()))

    def end_if_silent(self, now: float) -> None:
        if self.expects_segments and not self.todo and now - self.idle_since > SILENCE_S:
            self._begin(Stage.ASSEMBLE, [self.tasks["assemble"]])

    def _advance(self) -> None:
        if self.stage is not Stage.LIVE:
            super()._advance()
            return
        for number, segment in list(self.waiting.items()):
            if segment["task"]["name"] in self.todo:
                return
            if number != self.window_end:
                self.window.clear()
            self.window.append(self.waiting.pop(number)["durations"])
            self.window_end = number + 1
        if not self.expects_segments:
            self._begin(Stage.ASSEMBLE, [self.tasks["assemble"]])

    def estimate_live_cores(self, now: float) -> int:
        is_paused = not self.todo and now - self.idle_since > PAUSED_AFTER_S
        if self.stage is not Stage.LIVE or is_paused:
            return 0
        if not self.newest or _is_last(self.newest["durations"]):
            return 1
        # A short segment before a pause costs about as much as a whole one.
        length_s = max(self.newest["durations"]["video_s"], 2.0)
        cores = HEADROOM * self._expect_s(self.newest["task"]) / length_s
        # More segments than this never wait, because the playlist skips them.
        usable_cores = MAX_DELAY_S / length_s
        return max(1, math.ceil(min(cores, usable_cores)))

    @property
    def nice(self) -> int:
        return NICE_NEAR if self.stage is Stage.LIVE else super().nice

    def has_grown(self, shown: Live | None) -> bool:
        return not shown or shown["first"] + len(shown["segments"]) != self.window_end

    def to_claim(self, generation: int, reason: str | None) -> JobResult:
        notes = list(self.newest["notes"]) if self.newest else []
        if self.dropped:
            notes.append(DROPPED.format("size" if self.dropped == 1 else f"{self.dropped} sizes"))
        first = self.window_end - len(self.window)
        live = Live(first=first, segments=list(self.window), dropped=self.dropped, notes=notes)
        return {**super().to_claim(generation, reason), "live": live}


def _is_last(durations: Durations) -> bool:
    return not durations["video_s"]
