"""Holds back the tasks of a broadcast whose function needs frames of later segments."""

from dataclasses import dataclass

from .records import Durations, Segment, Task


def is_final(durations: Durations) -> bool:
    """The final segment of a broadcast is the only one without video."""
    return not durations["video_s"]


@dataclass
class HeldTask:
    task: Task
    # This much more video must arrive.
    missing_s: float


class Lookahead:
    def __init__(self, span_s: float) -> None:
        """`span_s` is how much video must follow a task's segment."""
        self.span_s = span_s
        self.held: dict[str, HeldTask] = {}

    def add(self, segment: Segment, task: Task | None) -> list[Task]:
        """Takes the next segment with its task, and returns the tasks that need no further one.

        These also wait for the blocks of the later segments.
        """
        for held in self.held.values():
            blocks = dict.fromkeys([*held.task["blocks"], *segment["task"]["blocks"]])
            held.task = {**held.task, "blocks": list(blocks)}
            held.missing_s -= segment["durations"]["video_s"]
        if task:
            self.held[task["name"]] = HeldTask(task, self.span_s)

        has_ended = is_final(segment["durations"])
        ready = [name for name, held in self.held.items() if has_ended or held.missing_s <= 0]
        return [self.held.pop(name).task for name in ready]
