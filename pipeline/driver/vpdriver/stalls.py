"""Says why a job makes no progress. Pure: no I/O, no clock."""

from dataclasses import dataclass
from enum import Enum


@dataclass(frozen=True)
class Rule:
    """The user sees `sentence` after `shown_s` without progress. After `alarm_s` it is an alarm."""

    sentence: str
    shown_s: float
    alarm_s: float | None


class Stall(Enum):
    # The processor raises the alarm, after the time that a worker may take to start.
    NO_WORKER = Rule("Waiting for a worker to start.", 2, None)
    FAILING = Rule("A task fails again and again, and is being repeated.", 30, 60)
    # Not an alarm: the job that occupies the workers has its own.
    QUEUED = Rule("The workers are busy with other jobs.", 30, None)
    # Longer than any range takes. ffmpeg itself is stopped after five minutes without progress.
    SLOW = Rule("A task takes unusually long.", 1800, 1800)
    # The alarm comes after the longest time that a Lambda can run.
    UNPLANNED = Rule("The upload has not been probed yet.", 60, 900)
    UNCLOSED = Rule("The Lambda `publish` has not closed it.", 900, 900)
    BUG = Rule("A bug in vp holds up this job. It is tried again every minute.", 0, 0)

    def explain(self, waited_s: float) -> str | None:
        return self.value.sentence if waited_s >= self.value.shown_s else None

    def is_alarm(self, waited_s: float) -> bool:
        return self.value.alarm_s is not None and waited_s >= self.value.alarm_s


def find_cause(has_workers: bool, failures_in_a_row: int, is_running: bool) -> Stall:
    """What holds up a planned job."""
    if not has_workers:
        return Stall.NO_WORKER
    if failures_in_a_row >= 3:
        return Stall.FAILING
    return Stall.SLOW if is_running else Stall.QUEUED


def describe(stalled: dict[str, Stall]) -> str:
    """One line for operators, or "". `stalled`: job → Stall."""
    if not stalled:
        return ""
    job = min(stalled)
    others = f" and {len(stalled) - 1} more" if len(stalled) > 1 else ""
    return f"no progress of job {job}{others}: {stalled[job].value.sentence}"
