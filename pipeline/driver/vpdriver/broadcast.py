"""The live stage of a broadcast's job (docs/internals/live.md). It does no I/O and reads no clock.

live ──the final segment and all rows are done──> assemble ──> as in job.py
"""

import math
from collections import deque
from collections.abc import Iterable

from .job import Job, Stage
from .lookahead import Lookahead, is_final
from .records import (
    ASSEMBLE_TASK,
    Durations,
    JobResult,
    Live,
    Outcome,
    Plan,
    PlannedBroadcast,
    Segment,
    Task,
    TaskState,
)
from .rows import LiveRows
from .stalls import Stall

# A media playlist is a sliding window. A player that has paused for longer jumps to the live edge.
WINDOW_SEGMENTS = 30

# The largest rendition is dropped if the delay exceeds BEHIND_S after BEHIND_TASKS tasks in a row,
# and has grown meanwhile. After an outage the delay is high too, but then it shrinks.
BEHIND_S = 8.0
BEHIND_TASKS = 5
# Above this delay the playlist skips to the newest segment.
MAX_DELAY_S = 30.0

# A broadcast asks for more cores than its tasks use, so that it can catch up after an outage.
CORE_HEADROOM = 1.5
USUAL_SEGMENT_S = 2.0
# After this long without a segment, no core is kept free for the next one.
PAUSED_AFTER_S = 5 * USUAL_SEGMENT_S
# Normally live ingest ends a broadcast. After this long without a segment, it must be gone.
ABANDONED_AFTER_S = 1800.0

MAX_NOTE_LENGTH = 500
DROPPED_NOTE = (
    "The workers cannot keep up, so the stream plays without its largest {}."
    " The recording gets all renditions."
)


class BroadcastJob(Job):
    # Kafka has a segment's blocks before its record is written.
    block_grace_s = 2.0
    # This is long because there is no upload to read instead: a segment that starts without its
    # blocks stays empty in the recording.
    block_timeout_s = 1800.0
    # Playback stalls at a segment that waits.
    retry_patience_s = USUAL_SEGMENT_S

    def __init__(
        self, plan: Plan, planned: PlannedBroadcast, published: Live | None, now: float
    ) -> None:
        """`published` is the window in the previous driver's claim, after which this continues."""
        super().__init__(plan, now)
        published = published or Live(first=0, segments=[], dropped_renditions=0, notes=[])
        self.renditions = planned["renditions"]
        self.dropped_renditions = published["dropped_renditions"]

        # A segment is read from S3, waits in `unpublished` under its number until it and all before
        # it are transcoded, and then enters the window. `window_end` is exclusive.
        self.window: deque[Durations] = deque(published["segments"], WINDOW_SEGMENTS)
        self.window_end = _compute_window_end(published)
        self.unpublished: dict[int, Segment] = {}
        self.next_segment_number = self.window_end
        self.newest_segment: Segment | None = None

        transform_lookahead_s = planned.get("transform_lookahead_s")
        self.has_transform = transform_lookahead_s is not None
        self.lookahead = Lookahead(transform_lookahead_s or 0)

        rows_lookahead_s = planned.get("rows_lookahead_s")
        self.has_rows = rows_lookahead_s is not None
        self.rows: LiveRows | None = None
        if rows_lookahead_s is not None:
            self.rows = LiveRows(rows_lookahead_s, published.get("rows"))
        # This says why a function has last failed.
        self.function_note: str | None = None

        self.video_done_at = now
        self.rows_done_at: float | None = None
        self.recent_delays_s: deque[float] = deque(maxlen=BEHIND_TASKS)
        self._begin_stage(Stage.LIVE, [])

    @property
    def expects_segments(self) -> bool:
        if self.stage is not Stage.LIVE:
            return False
        if self.newest_segment:
            return not is_final(self.newest_segment["durations"])
        return not self.window or not is_final(self.window[-1])

    def add_segment(self, segment: Segment) -> None:
        """Adds the segment whose number is `next_segment_number`."""
        number = self.next_segment_number
        self._add_tasks(self.lookahead.add(segment, segment["task"]))
        self.unpublished[number] = segment
        self.newest_segment = segment
        self.next_segment_number += 1

        if self.rows:
            self.rows.note_arrival(segment)
        if self.lagging_segment_number == number:
            self.add_segment_for_rows(segment)

    @property
    def lagging_segment_number(self) -> int | None:
        """The number of an earlier segment that must be read again for its rows, if any."""
        number = self.rows.wanted_number if self.rows and self.stage is Stage.LIVE else None
        return number if number is not None and number < self.next_segment_number else None

    def add_segment_for_rows(self, segment: Segment) -> None:
        """Adds the segment whose number is `lagging_segment_number`."""
        assert self.rows
        self._add_tasks(self.rows.add_segment(segment))
        self._advance()

    def _add_tasks(self, tasks: list[Task]) -> None:
        self.pending.update((task["name"], task) for task in tasks)

    def is_live_task(self, task_name: str) -> bool:
        is_for_rows = self.rows is not None and task_name in self.rows.unfinished
        return self.stage is Stage.LIVE and not is_for_rows

    def skip_if_delayed(self) -> list[str]:
        """Skips to the newest segment if the delay is too long, and names the skipped tasks."""
        # The first task also writes the initialization segments, so it cannot be skipped.
        if _sum_video_s(self.unpublished.values()) <= MAX_DELAY_S or 0 in self.unpublished:
            return []

        skipped = []
        for number in list(self.unpublished)[:-1]:
            task_name = self.unpublished.pop(number)["task"]["name"]
            self.pending.pop(task_name, None)
            self.lookahead.held.pop(task_name, None)
            self._forget_failures(task_name)
            skipped.append(task_name)
        self._advance()
        return skipped

    def end_if_abandoned(self, now: float) -> None:
        is_idle = not self.pending and now - self.no_progress_since > ABANDONED_AFTER_S
        if self.expects_segments and is_idle:
            self._begin_stage(Stage.ASSEMBLE, [ASSEMBLE_TASK])

    def _is_paused(self, now: float) -> bool:
        has_live_tasks = any(map(self.is_live_task, self.pending))
        return not has_live_tasks and now - self.video_done_at > PAUSED_AFTER_S

    def _is_pending(self, segment: Segment) -> bool:
        task_name = segment["task"]["name"]
        return task_name in self.pending or task_name in self.lookahead.held

    def _advance(self) -> None:
        if self.stage is not Stage.LIVE:
            super()._advance()
            return

        self._slide_window()
        lacks_rows = self.rows is not None and self.rows.end < self.next_segment_number
        if not self.unpublished and not self.expects_segments and not lacks_rows:
            self._begin_stage(Stage.ASSEMBLE, [ASSEMBLE_TASK])

    def _slide_window(self) -> None:
        for number, segment in list(self.unpublished.items()):
            if self._is_pending(segment):
                return
            if number != self.window_end:
                # Segments were skipped, and the numbers in a playlist must be consecutive.
                self.window.clear()
            self.window.append(segment["durations"])
            self.window_end = number + 1
            del self.unpublished[number]

    def apply_outcome(self, task_name: str, outcome: Outcome, now: float) -> None:
        is_live_task = self.is_live_task(task_name)
        super().apply_outcome(task_name, outcome, now)
        if self.stage is not Stage.LIVE or outcome["state"] != "done":
            return

        if reason := outcome.get("reason"):
            consequence = "Its frames are black." if is_live_task else "Its rows have a gap."
            self.function_note = f"{reason[:MAX_NOTE_LENGTH]} {consequence}"
        if is_live_task:
            self.video_done_at = now
            self._drop_rendition_if_behind()
        else:
            self.rows_done_at = now

    def _note_done(self, task: Task, spent_s: float) -> None:
        if self.rows and task["name"] in self.rows.unfinished:
            self.rows.complete(task, spent_s)
        else:
            super()._note_done(task, spent_s)

    def _drop_rendition_if_behind(self) -> None:
        # Transcoded segments that wait for an earlier one do not count, because fewer renditions
        # would not publish them sooner.
        delays_s = self.recent_delays_s
        delays_s.append(_sum_video_s(filter(self._is_pending, self.unpublished.values())))

        is_behind = len(delays_s) == BEHIND_TASKS and min(delays_s) > BEHIND_S
        is_getting_worse = delays_s[-1] > delays_s[0]
        has_smaller_rendition = self.dropped_renditions + 1 < self.renditions
        if is_behind and is_getting_worse and has_smaller_rendition:
            self.dropped_renditions += 1
            delays_s.clear()

    def give_up_task(self, task_name: str, state: TaskState, reason: str | None) -> None:
        """Keeps one bad segment from failing the entire recording.

        Instead of being given up, its task runs without input and leaves the segment empty, or a
        gap in the rows.
        """
        task = self.pending[task_name]
        if task["blocks"] or self.stage is Stage.LIVE:
            self.pending[task_name] = {**task, "blocks": []}
            self._forget_failures(task_name)
        else:
            super().give_up_task(task_name, state, reason)

    def give_up_blocks(self, numbers: set[int]) -> None:
        self.arrived_blocks |= numbers

    @property
    def has_long_tasks(self) -> bool:
        if self.rows and self.stage is Stage.LIVE:
            return self.rows.latest_spent_s > USUAL_SEGMENT_S
        return super().has_long_tasks

    def defers_rows(self, now: float) -> bool:
        """After a slow task, the rows of other broadcasts go first for as long as it has taken."""
        if not self.rows or self.rows_done_at is None or not self.has_long_tasks:
            return False
        return now < self.rows_done_at + self.rows.latest_spent_s

    @property
    def renditions_to_drop(self) -> int:
        return self.dropped_renditions if self.stage is Stage.LIVE else 0

    def estimate_live_cores(self, now: float) -> int:
        if self.stage is not Stage.LIVE or self._is_paused(now):
            return 0
        segment = self.newest_segment
        if not segment or is_final(segment["durations"]):
            return 1

        # A short segment before a pause costs about as much as a usual one.
        duration_s = max(segment["durations"]["video_s"], USUAL_SEGMENT_S)
        needed_cores = CORE_HEADROOM * self.estimate_cost_s(segment["task"]) / duration_s
        # More segments than this never wait, because the playlist skips them.
        usable_cores = MAX_DELAY_S / duration_s
        return max(1, math.ceil(min(needed_cores, usable_cores)))

    def estimate_cost_s(self, task: Task) -> float:
        if self.rows and task["name"] in self.rows.unfinished:
            return self.rows.estimate_cost_s(task)
        return super().estimate_cost_s(task)

    def estimate_following_s(self) -> float:
        if not self.rows or self.stage is not Stage.LIVE:
            return 0
        unread_segments = self.next_segment_number - self.rows.end - len(self.rows.open_segments)
        return max(0, unread_segments) * self.rows.estimate_cost_s()

    def estimate_rows_s(self, horizon_s: float) -> float:
        if not self.rows:
            return 0
        future_segments = horizon_s / USUAL_SEGMENT_S if self.expects_segments else 0
        known_segments = len(self.rows.unfinished)
        cost_s = self.rows.estimate_cost_s()
        return (known_segments + future_segments) * cost_s + self.estimate_following_s()

    def has_urgent_update(self, claim: JobResult) -> bool:
        published = claim.get("live")
        has_new_segments = not published or _compute_window_end(published) != self.window_end
        return has_new_segments or super().has_urgent_update(claim)

    def to_claim(self, generation: int, stall: Stall | None) -> JobResult:
        notes = list(self.newest_segment["notes"]) if self.newest_segment else []
        if self.dropped_renditions == 1:
            notes.append(DROPPED_NOTE.format("rendition"))
        elif self.dropped_renditions > 1:
            notes.append(DROPPED_NOTE.format(f"{self.dropped_renditions} renditions"))
        if self.function_note:
            notes.append(self.function_note)

        claim = super().to_claim(generation, stall)
        live = Live(
            first=self.window_end - len(self.window),
            segments=list(self.window),
            dropped_renditions=self.dropped_renditions,
            notes=notes,
        )
        if self.rows:
            live["rows"] = self.rows.to_progress()
        claim["live"] = live
        return claim


def _sum_video_s(segments: Iterable[Segment]) -> float:
    return sum(segment["durations"]["video_s"] for segment in segments)


def _compute_window_end(window: Live) -> int:
    return window["first"] + len(window["segments"])
