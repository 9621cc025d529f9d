"""Holds back the tasks of a broadcast whose function needs frames of later segments."""

from dataclasses import dataclass

from vpdriver.storage.records import Task
from vpdriver.storage.segment_records import Segment

# A task waits at most so much longer if the frames are sparse (`MAX_SPARSE_REACH_S` in vp-media).
MAX_SPARSE_WAIT_S = 60.0


@dataclass
class HeldTask:
    task: Task
    # This much more video must arrive.
    missing_s: float
    missing_frames: int

    @property
    def is_ready(self) -> bool:
        has_frames = self.missing_frames <= 0 or self.missing_s <= -MAX_SPARSE_WAIT_S
        return self.missing_s <= 0 and has_frames


class Lookahead:
    def __init__(self, span_s: float, frames: int) -> None:
        """So much video, with so many frames, must follow a task's segment."""
        self.span_s = span_s
        self.frames = frames
        self.held: dict[str, HeldTask] = {}

    def add(self, segment: Segment, task: Task | None) -> list[Task]:
        """Takes the next segment with its task, and returns the tasks that need no further one."""
        for held in self.held.values():
            held.missing_s -= segment["duration_s"]
            held.missing_frames -= segment["frames"]
        if task:
            self.held[task["name"]] = HeldTask(task, self.span_s, self.frames)

        ready = [name for name, held in self.held.items() if held.is_ready]
        return [self.held.pop(name).task for name in ready]

    def release_all(self) -> list[Task]:
        """Returns all held tasks, because no further segment will come."""
        return [self.held.pop(name).task for name in list(self.held)]
