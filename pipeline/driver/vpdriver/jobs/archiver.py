"""Decides when the next part of a broadcast is packed into its archive. It does no I/O."""

from vpdriver.storage.records import (
    PACK_TASK,
    ArchiveEnds,
    ArchivePosition,
    Outcome,
    PackRange,
    Series,
    Task,
)

START = ArchivePosition(part=0, segment=0, time_s=0, unix_ms=0, bytes=[])
# One round repairs all segments of a part, unless the damage goes on.
MAX_REPAIR_ROUNDS = 4


class Archiver:
    """One part is packed at a time. `pack` may first ask for repairs, and then runs again."""

    def __init__(self, part_s: float, ends: ArchiveEnds) -> None:
        self.part_s = part_s
        self.ends = ends
        # This is what `pack` works on, until its part is written.
        self.range: PackRange | None = None
        # These are the names of `pack` or of its repairs, while they are not done.
        self.unfinished: set[str] = set()
        self.repair_rounds = 0
        # An export sets this, so that the segments before it do not wait until their part is full.
        self.urgent_end = 0

    def begin_if_due(
        self, series: Series, end_segment: int, end_s: float, is_last: bool
    ) -> list[Task]:
        """Takes how far the series can be packed, and returns the tasks to run."""
        start = self.ends[series]
        has_segments = end_segment > start["segment"]
        is_full = end_s - start["time_s"] >= self.part_s
        is_urgent = series == "video" and start["segment"] < self.urgent_end <= end_segment
        if self.range or not has_segments or not (is_full or is_last or is_urgent):
            return []

        self.range = PackRange(series=series, start=start, end_segment=end_segment, end_s=end_s)
        return self._expect([PACK_TASK])

    def note_end(self, series: Series, position: ArchivePosition) -> None:
        # Claims refer to the old record, so it must not change.
        self.ends = self.ends.copy()
        self.ends[series] = position

    def complete(self, task_name: str, outcome: Outcome) -> list[Task]:
        """Takes the outcome of a task that is done, and returns the tasks to run next."""
        self.unfinished.remove(task_name)
        if task_name != PACK_TASK["name"]:
            return [] if self.unfinished else self._expect([PACK_TASK])

        assert self.range
        position = outcome.get("archive")
        if not position or position["segment"] <= self.range["start"]["segment"]:
            self.repair_rounds += 1
            repairs = [task for stage in outcome["stages"] for task in stage]
            return self._expect(repairs or [PACK_TASK])

        self.note_end(self.range["series"], position)
        self.range = None
        self.repair_rounds = 0
        return []

    def _expect(self, tasks: list[Task]) -> list[Task]:
        self.unfinished = {task["name"] for task in tasks}
        return tasks
