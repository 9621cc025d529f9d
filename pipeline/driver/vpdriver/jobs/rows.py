"""The rows of a broadcast. They are skipped only if their input is gone, so they can lag far."""

import math

from vpdriver.storage.records import RowsProgress, Task
from vpdriver.storage.segment_records import Segment

from .lookahead import Lookahead

# Later segments are read again when there is room, so that memory does not grow with the lag. This
# is also the most cores that the rows of one broadcast can use.
MAX_OPEN_SEGMENTS = 128


class LiveRows:
    def __init__(self, lookahead: Lookahead, end: int, end_s: float) -> None:
        """It begins with the segment `end`, which begins at `end_s`."""
        self.lookahead = lookahead
        self.next_number = end
        # This is where the added segments end. It passes missing ones only together with a later
        # segment, because their durations are unknown.
        self.added_end = (end, end_s)
        # These are the segments whose tasks are not done, oldest first, by the tasks' names.
        self.unfinished: dict[str, Segment] = {}
        self.newest_task: Task | None = None

        # These sums calibrate the estimates, which know nothing about the function.
        self.actual_s = 0.0
        self.estimated_s = 0.0
        # The function counts as slow until a task has shown otherwise.
        self.latest_spent_s = math.inf

    @property
    def has_room(self) -> bool:
        # A task that is held back needs later segments, so it must not keep them out.
        return len(self.unfinished) - len(self.lookahead.held) < MAX_OPEN_SEGMENTS

    def add_segment(self, segment: Segment) -> list[Task]:
        """Adds the segment `next_number`, and returns the tasks that can now run."""
        task = segment.get("rows")
        if task:
            self.unfinished[task["name"]] = segment
            self.newest_task = task
        self.next_number += 1
        self.added_end = (self.next_number, segment["start_s"] + segment["duration_s"])
        return self.lookahead.add(segment, task)

    def complete(self, task: Task, spent_s: float) -> None:
        self.latest_spent_s = spent_s
        self.actual_s += spent_s
        self.estimated_s += task["cost_s"]
        del self.unfinished[task["name"]]

    def estimate_cost_s(self, task: Task | None = None) -> float:
        """Estimates the CPU time of a task, by default of the newest."""
        task = task or self.newest_task
        calibration = self.actual_s / self.estimated_s if self.estimated_s else 1
        return task["cost_s"] * calibration if task else 0

    def to_progress(self, received_s: float) -> RowsProgress:
        oldest = next(iter(self.unfinished.values()), None)
        end, end_s = (oldest["number"], oldest["start_s"]) if oldest else self.added_end
        return RowsProgress(end=end, end_s=end_s, lag_s=max(0.0, received_s - end_s))
