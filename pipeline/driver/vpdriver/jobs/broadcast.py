"""The live stage of a broadcast's job (docs/internals/live.md). It does no I/O and reads no clock.

live ──the last segment and all rows are archived──> assemble ──> as in job.py
                                                └──> ending, if the stream has a retention
"""

import math

from vpdriver.storage.records import (
    ASSEMBLE_TASK,
    PACK_TASK,
    ArchiveEnds,
    Finished,
    JobResult,
    Live,
    Outcome,
    PackRange,
    Plan,
    PlannedBroadcast,
    Series,
    Task,
    TaskState,
)
from vpdriver.storage.segment_records import WINDOW_SEGMENTS, Segment

from . import stalls
from .archiver import MAX_REPAIR_ROUNDS, Archiver
from .ending import Ending
from .job import Job, Stage
from .lookahead import Lookahead
from .rows import LiveRows
from .shedding import Shedding
from .stalls import Stall
from .window import USUAL_SEGMENT_S, Arrival, Window, has_ended

# Above this delay the tasks skip to the newest segment.
MAX_DELAY_S = 30.0
# A broadcast asks for more cores than its tasks use, so that it can catch up after an outage.
CORE_HEADROOM = 1.5
# After the time of so many segments without one, no core is kept free for the next.
SILENT_SEGMENTS = 5
# Normally live ingest ends a broadcast. After this long without a segment, it must be gone.
ABANDONED_AFTER_S = 1800.0
# It is also gone if the last part does not follow the last segment within this time.
LAST_PART_AFTER_S = 60.0
# Tasks that cannot be left out are tried again this long after they were given up.
HELD_FOR_S = 600.0
# What is older than this should be final.
MAX_ARCHIVE_LAG_S = 600.0
# S3 keeps every version of a claim, so most changes wait at least this long.
MIN_CLAIM_INTERVAL_S = 60.0

MAX_NOTE_LENGTH = 500
DROPPED_NOTE = "The workers cannot keep up, so viewers can choose from {} fewer."


class BroadcastJob(Job):
    # Playback stalls at a segment that waits.
    retry_patience_s = USUAL_SEGMENT_S
    may_have_sequel = True

    def __init__(
        self,
        plan: Plan,
        planned: PlannedBroadcast,
        stored: Live | None,
        has_window_record: bool,
        archive: ArchiveEnds,
        now: float,
    ) -> None:
        """It continues after the previous driver's window, or else near the end of `archive`."""
        super().__init__(plan, now)
        self.planned = planned
        self.part_s = planned.get("part_s", 0)
        self.window = Window(stored)
        self.shedding = Shedding(stored["dropped_renditions"] if stored else 0, now)
        self.archiver = Archiver(self.part_s, archive)
        self.is_abandoned = False
        # These tasks were given up, but the archive or the recording needs them.
        self.held_tasks: list[Task] = []
        self.hold: Stall | None = None
        self.held_since = math.inf
        self.is_lagging = False

        self.next_segment_number = self.window.end
        self.newest_segment: Segment | None = None
        self.received_at = now
        self.announced_at = -math.inf
        # These say where the newest segment ends. A pause makes the first estimate too early.
        self.received_end = self.window.end
        self.received_s = self.window.end_s
        unpacked_s = self.received_s - archive["video"]["time_s"]
        self.received_unix_ms = archive["video"]["unix_ms"] + 1000 * unpacked_s

        transform_lookahead_s = planned.get("transform_lookahead_s")
        self.has_transform = transform_lookahead_s is not None
        self.lookahead = Lookahead(
            transform_lookahead_s or 0, planned.get("transform_lookahead_frames", 0)
        )

        rows_lookahead_s = planned.get("rows_lookahead_s")
        self.has_rows = rows_lookahead_s is not None
        self.rows: LiveRows | None = None
        if rows_lookahead_s is not None:
            lookahead = Lookahead(rows_lookahead_s, planned.get("rows_lookahead_frames", 0))
            end = (archive["rows"]["segment"], archive["rows"]["time_s"])
            if progress := stored and stored.get("rows"):
                end = max(end, (progress["end"], progress["end_s"]))
            self.rows = LiveRows(lookahead, *end)
        # This says why a function has last failed.
        self.function_note: str | None = None

        self.has_window_record = has_window_record
        # This says whether the next segment is expected to have a task.
        self.has_tasks = has_window_record or self.has_transform or self.has_rows
        # This has the first rendition of each started task by its segment, until the files are
        # deleted. The attempts of a task share it, so it does not matter which of them succeeds.
        self.first_renditions: dict[int, int] = {}

        self.claim: JobResult | None = None
        self.claimed_at = now
        self.notes_claimed_at = -math.inf
        self.rows_done_at: float | None = None
        self._begin_stage(Stage.LIVE, [])

    # Segments

    @property
    def expects_segments(self) -> bool:
        if self.stage is not Stage.LIVE or self.is_abandoned:
            return False
        if self.newest_segment:
            return bool(self.newest_segment["duration_s"])
        return not has_ended(self.window.segments)

    @property
    def segment_s(self) -> float:
        """The duration to expect of a segment. A short one before a pause is an exception."""
        entries = self.window.segments
        return max(USUAL_SEGMENT_S, entries[-1]["video_s"] if entries else 0)

    def is_silent(self, now: float) -> bool:
        return now - self.received_at > SILENT_SEGMENTS * self.segment_s

    def add_segment(self, segment: Segment, now: float) -> None:
        """Adds the segment whose number is `next_segment_number`."""
        self.newest_segment = segment
        self.next_segment_number += 1
        self.received_at = now
        self.received_end = self.next_segment_number
        self.received_s = segment["start_s"] + segment["duration_s"]
        self.received_unix_ms = segment["unix_ms"] + 1000 * segment["duration_s"]

        task = segment.get("task")
        self.has_tasks = bool(task or segment.get("rows"))
        self.has_window_record |= self.has_tasks
        self.window.arrivals.append(Arrival(segment, now, task["name"] if task else None))
        self._add_tasks(self.lookahead.add(segment, task))
        if self.lagging_segment_number == segment["number"]:
            self.add_segment_for_rows(segment)
        self._advance()

    def jump_if_far_behind(self) -> None:
        """After a long absence of the driver, nobody waits for the older segments."""
        ends = self.archiver.ends
        first = max(ends["video"]["segment"], ends["rows"]["segment"]) - WINDOW_SEGMENTS
        if first >= self.next_segment_number + WINDOW_SEGMENTS:
            self.next_segment_number = first

    @property
    def lagging_segment_number(self) -> int | None:
        """The number of an earlier segment that must be read again for its rows, if any."""
        if self.rows and self.rows.has_room and self.rows.next_number < self.received_end:
            return self.rows.next_number
        return None

    def add_segment_for_rows(self, segment: Segment) -> None:
        """Adds the segment whose number is `lagging_segment_number`."""
        assert self.rows
        self._add_tasks(self.rows.add_segment(segment))
        self._advance()

    def skip_rows_to(self, number: int) -> None:
        """Passes over segments whose records are gone. `pack` reports them as a gap."""
        assert self.rows
        self.rows.next_number = min(number, self.received_end)
        if number >= self.received_end:
            self.rows.added_end = (self.received_end, self.received_s)
        self._advance()

    def skip_if_delayed(self) -> list[str]:
        """Skips to the newest segment if the delay is too long, and names the skipped tasks."""
        if self.window.measure_delay_s(self.window.arrivals) <= MAX_DELAY_S:
            return []

        older = list(self.window.arrivals)[:-1]
        skipped = [arrival.task_name for arrival in older if arrival.task_name]
        for task_name in skipped:
            self._skip(task_name)
        return skipped

    def _skip(self, task_name: str) -> None:
        if arrival := self.window.find_arrival(task_name):
            arrival.task_name = None
        self.pending.pop(task_name, None)
        self.lookahead.held.pop(task_name, None)
        self._forget_task(task_name)
        self._advance()

    def end_if_abandoned(self, now: float) -> None:
        """Call this when the next segment is missing, or after the last one the next part."""
        limit_s = ABANDONED_AFTER_S if self.expects_segments else LAST_PART_AFTER_S
        if now - self.received_at > limit_s:
            self.is_abandoned = True
            # The last tasks become due only now, so the time until here is no lag.
            self.received_at = now
            self._advance()

    # Tasks

    def _add_tasks(self, tasks: list[Task]) -> None:
        self.pending.update((task["name"], task) for task in tasks)

    def _advance(self) -> None:
        if self.stage is not Stage.LIVE:
            if not self.held_tasks:
                super()._advance()
            return

        self.window.slide()
        if not self.expects_segments:
            self._add_tasks(self.lookahead.release_all())
            if self.rows and self.rows.next_number >= self.received_end:
                self._add_tasks(self.rows.lookahead.release_all())

    def is_live_task(self, task_name: str) -> bool:
        is_for_archive = task_name in self.archiver.unfinished
        return self.stage is Stage.LIVE and not self.is_rows_task(task_name) and not is_for_archive

    def is_rows_task(self, task_name: str) -> bool:
        return self.rows is not None and task_name in self.rows.unfinished

    def calls_function(self, task_name: str) -> bool:
        return self.is_rows_task(task_name) or (self.has_transform and self.is_live_task(task_name))

    def _count_droppable(self, segment: Segment) -> int:
        """Without a transform, viewers may be unable to play `v0`, so one rendition stays."""
        kept = 0 if self.has_transform else 1
        return max(0, self.planned["renditions"] - segment["first_rendition"] - kept)

    def choose_first_rendition(self, task_name: str) -> int | None:
        arrival = self.window.find_arrival(task_name)
        if not arrival:
            return None
        segment = arrival.segment
        dropped = min(self.shedding.dropped, self._count_droppable(segment))
        first = segment["first_rendition"] + dropped
        return self.first_renditions.setdefault(segment["number"], first)

    def apply_outcome(self, task_name: str, outcome: Outcome, now: float) -> None:
        if self.stage is not Stage.LIVE or self.is_halted or outcome["state"] != "done":
            super().apply_outcome(task_name, outcome, now)
            return

        task = self.pending.pop(task_name)
        self._forget_task(task_name)
        self.note_progress(now)
        if task_name in self.archiver.unfinished:
            self._apply_archive_outcome(task_name, outcome)
            return

        if arrival := self.window.find_arrival(task_name):
            self._note_done(task, outcome["spent_s"])
            arrival.first_rendition = self.choose_first_rendition(task_name)
            arrival.task_name = None
            # Encoded segments that wait for an earlier one do not count, because fewer renditions
            # would not publish them sooner.
            unfinished = (other for other in self.window.arrivals if other.task_name)
            delay_s = self.window.measure_delay_s(unfinished)
            self.shedding.note_delay(delay_s, self._count_droppable(arrival.segment), now)
        elif self.rows:
            self.rows.complete(task, outcome["spent_s"])
            self.rows_done_at = now

        if reason := outcome.get("reason"):
            consequence = "Its frames are black." if arrival else "Its rows have a gap."
            self.function_note = f"{reason[:MAX_NOTE_LENGTH]} {consequence}"
        self._advance()

    def _forget_task(self, task_name: str) -> None:
        self._forget_failures(task_name)
        self.attempt_counts.pop(task_name, None)
        self.duplicated.discard(task_name)
        self.given_up.discard(task_name)

    # The archive

    @property
    def awaits_parts(self) -> bool:
        """Whether live ingest will write further parts of the video."""
        is_written = not self.expects_segments and self._is_packed("video")
        has_parts = bool(self.planned["renditions"]) and not self.has_transform
        return has_parts and not self.is_abandoned and not is_written

    @property
    def has_unpacked_transform(self) -> bool:
        """Whether a transform's part is to come without a further segment or an operator."""
        is_held = any(task["name"] in self.archiver.unfinished for task in self.held_tasks)
        return self.has_transform and not self._is_packed("video") and not is_held

    def _is_packed(self, series: Series) -> bool:
        exists = self.has_rows if series == "rows" else self.planned["renditions"]
        return not exists or self.archiver.ends[series]["segment"] >= self.received_end

    @property
    def _is_complete(self) -> bool:
        is_packed = self._is_packed("video") and self._is_packed("rows")
        is_idle = not self.pending and not self.held_tasks
        return self.stage is Stage.LIVE and not self.expects_segments and is_packed and is_idle

    def request_part(self, now: float) -> None:
        """Has the video that has arrived packed as soon as its tasks are done."""
        if self.is_silent(now):
            # The newest tasks may be waiting for segments that do not come.
            self.archiver.urgent_end = self.window.end
        elif self.archiver.urgent_end <= self.archiver.ends["video"]["segment"]:
            self.archiver.urgent_end = self.received_end

    def pack_if_due(self, now: float) -> None:
        """Begins the next part of the series that the driver packs, and measures their lag."""
        limits: dict[Series, tuple[int, float]] = {}
        if self.planned["renditions"] and (self.has_transform or self.is_abandoned):
            limits["video"] = (self.window.end, self.window.end_s)
        if self.rows:
            progress = self.rows.to_progress(self.received_s)
            limits["rows"] = (progress["end"], progress["end_s"])

        # The series that is further behind goes first, so that neither starves the other.
        ends = self.archiver.ends
        packed_s = {series: ends[series]["time_s"] for series in limits}
        for series in sorted(limits, key=packed_s.__getitem__):
            end, end_s = limits[series]
            is_last = not self.expects_segments and end >= self.received_end
            self._add_archive_tasks(self.archiver.begin_if_due(series, end, end_s, is_last))

        lag_s = self.received_s - min(packed_s.values(), default=self.received_s)
        if limits and self.pending:
            # The timeline stands still during a pause and after the end, but the input ages.
            lag_s += now - self.received_at
        self.is_lagging = lag_s > max(MAX_ARCHIVE_LAG_S, 2 * self.part_s)

    def _add_archive_tasks(self, tasks: list[Task]) -> None:
        """They go before the rows, of which a slow function has many waiting."""
        if tasks:
            self.pending = {task["name"]: task for task in tasks} | self.pending

    def find_pack_range(self, task_name: str) -> PackRange | None:
        return self.archiver.range if task_name == PACK_TASK["name"] else None

    def _apply_archive_outcome(self, task_name: str, outcome: Outcome) -> None:
        next_tasks = self.archiver.complete(task_name, outcome)
        if self.archiver.repair_rounds >= MAX_REPAIR_ROUNDS:
            self.archiver.repair_rounds = 0
            self._hold(next_tasks, "its segments are damaged again after each repair")
        else:
            self._add_archive_tasks(next_tasks)

        if not self.archiver.range and not self.held_tasks:
            self.hold = None

    # Failures

    def give_up_task(self, task_name: str, state: TaskState, reason: str | None) -> None:
        """No failure ends a broadcast, because nobody can send its video again."""
        is_for_segment = self.stage is Stage.LIVE and task_name != PACK_TASK["name"]
        self._forget_failures(task_name)
        if self.is_live_task(task_name):
            # If the archive needs it, `pack` asks for a repair.
            self._skip(task_name)
        elif is_for_segment and task_name not in self.given_up:
            self.given_up.add(task_name)
        else:
            self.given_up.discard(task_name)
            self._hold([self.pending.pop(task_name)], reason or state)

    def _hold(self, tasks: list[Task], cause: str) -> None:
        self.held_tasks += tasks
        self.hold = stalls.describe_held(cause[:MAX_NOTE_LENGTH])
        self.consecutive_failures = 0

    def resume_if_due(self, is_requested: bool, now: float) -> None:
        """Tries the held tasks again. Their alarm stays until the part or the job is done."""
        self.held_since = min(self.held_since, now)
        if is_requested or now - self.held_since >= HELD_FOR_S:
            self._add_archive_tasks(self.held_tasks)
            self.held_tasks = []
            self.held_since = math.inf

    # Scheduling

    @property
    def needs_worker(self) -> bool:
        return self.stage is not Stage.LIVE or self.has_tasks or bool(self.pending)

    def is_on_air(self, now: float) -> bool:
        is_advancing = now - self.no_progress_since <= SILENT_SEGMENTS * self.segment_s
        return self.stage is Stage.LIVE and self.has_tasks and is_advancing

    def is_streaming(self, now: float) -> bool:
        """Whether segments arrive, or viewers still wait for some."""
        return bool(self.window.arrivals) or (self.expects_segments and not self.is_silent(now))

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

    def estimate_live_cores(self, now: float) -> int:
        if not self.is_streaming(now):
            return 0
        task = self.newest_segment.get("task") if self.newest_segment else None
        if not task:
            return int(self.has_transform or bool(self.window.arrivals))

        needed_cores = CORE_HEADROOM * self.estimate_cost_s(task) / self.segment_s
        # More segments than this never wait, because the older ones are skipped.
        usable_cores = MAX_DELAY_S / self.segment_s
        return max(1, math.ceil(min(needed_cores, usable_cores)))

    def estimate_cost_s(self, task: Task) -> float:
        if self.rows and self.is_rows_task(task["name"]):
            return self.rows.estimate_cost_s(task)
        return super().estimate_cost_s(task)

    def estimate_following_s(self) -> float:
        if not self.rows:
            return 0
        return max(0, self.received_end - self.rows.next_number) * self.rows.estimate_cost_s()

    def estimate_rows_s(self, horizon_s: float) -> float:
        """Estimates the CPU seconds of the rows that it needs within the horizon."""
        if not self.rows:
            return 0
        future_segments = horizon_s / self.segment_s if self.expects_segments else 0
        known_segments = len(self.rows.unfinished)
        cost_s = self.rows.estimate_cost_s()
        return (known_segments + future_segments) * cost_s + self.estimate_following_s()

    # Reporting

    @property
    def alarm(self) -> Stall | None:
        if self.hold:
            return self.hold
        if self.is_lagging and self.stage is Stage.LIVE:
            return stalls.ARCHIVE_LAGS
        is_quota_low = self.newest_segment and self.newest_segment["is_quota_low"]
        return stalls.QUOTA_LOW if is_quota_low else None

    def has_urgent_update(self, claim: JobResult) -> bool:
        live = claim.get("live")
        claimed = live["segments"] if live else []
        has_begun = bool(self.window.segments) and not claimed
        has_just_ended = has_ended(self.window.segments) and not has_ended(claimed)
        has_new_part = claim.get("archive") != self.archiver.ends
        is_milestone = has_begun or has_just_ended or has_new_part or self._is_complete
        return is_milestone or super().has_urgent_update(claim)

    def is_claim_due(self, claim: JobResult, now: float) -> bool:
        if self.stage is not Stage.LIVE or not self.claim or self.has_urgent_update(self.claim):
            return True
        if claim.get("reason_code") != self.claim.get("reason_code"):
            return True
        # A function that keeps failing can change the notes with each segment.
        if _list_notes(claim) != _list_notes(self.claim):
            return now - self.notes_claimed_at >= MIN_CLAIM_INTERVAL_S or self._is_claim_old(now)
        return self._is_claim_old(now)

    def _is_claim_old(self, now: float) -> bool:
        """The margin lets a part that is slightly late cause the only write of its minute."""
        return now - self.claimed_at >= 1.5 * max(MIN_CLAIM_INTERVAL_S, self.part_s)

    def note_claim_written(self, claim: JobResult, now: float) -> None:
        """The live stage ends only here, so that no new driver returns to it for long."""
        if self.claim and _list_notes(claim) != _list_notes(self.claim):
            self.notes_claimed_at = now
        self.claim = claim
        self.claimed_at = now

        is_current = claim.get("archive") == self.archiver.ends
        if not self._is_complete or not is_current or claim.get("live") != self.describe_window():
            return
        if self.planned.get("max_recording_s"):
            self._begin_stage(Stage.ASSEMBLE, [ASSEMBLE_TASK])
        else:
            self.ending = self.ending or Ending.from_finished(Finished(outputs=[], warnings=[]))

    def to_claim(self, generation: int, stall: Stall | None) -> JobResult:
        claim = super().to_claim(generation, self.hold or stall)
        claim["live"] = self.describe_window()
        claim["archive"] = self.archiver.ends
        return claim

    def describe_window(self) -> Live:
        dropped = self.shedding.dropped
        notes = list(self.newest_segment["notes"]) if self.newest_segment else []
        if dropped:
            renditions = "one rendition" if dropped == 1 else f"{dropped} renditions"
            notes.append(DROPPED_NOTE.format(renditions))
        if self.function_note:
            notes.append(self.function_note)

        live = Live(
            first=self.window.first,
            end_s=self.window.end_s,
            segments=list(self.window.segments),
            dropped_renditions=dropped,
            notes=notes,
        )
        if self.rows:
            live["rows"] = self.rows.to_progress(self.received_s)
        return live


def _list_notes(claim: JobResult) -> list[str]:
    """They also say how many renditions are dropped."""
    live = claim.get("live")
    return live["notes"] if live else []
