"""The one rule for retries, which tells a bad video from a bad worker. It does no I/O.

A failure counts against the video only if its worker then passes its canaries (health.py).
"""

from collections.abc import Iterable, Sequence, Set
from dataclasses import dataclass
from enum import Enum, auto

from .health import Check, Verdict
from .records import MAX_FAILURES, TaskState

# MAX_FAILURES counts only failures on healthy workers. This one needs no canaries, because a video
# that fills the disk makes each worker leave first.
MAX_UNCONFIRMED_FAILURES = 6
MAX_BACKOFF_S = 10.0


@dataclass(frozen=True)
class Failure:
    """A failed attempt. The times are monotonic seconds."""

    state: TaskState
    reason: str | None
    started_at: float
    ended_at: float
    check: Check

    @property
    def address(self) -> str:
        return self.check.worker.address


class Decision(Enum):
    RETRY = auto()
    WAIT = auto()
    GIVE_UP = auto()


def decide(
    failures: Sequence[Failure], usable: Set[str], free: Set[str], patience_s: float, now: float
) -> Decision:
    """Decides about a task that has failed and does not run. Its newest failure is the last.

    `usable` has the addresses of the workers that take tasks, and `free` those with a free core.
    The task waits up to `patience_s` for a core on a worker on which it has not failed.
    """
    latest = failures[-1]
    similar = [
        failure
        for failure in failures
        if failure.state == latest.state and failure.check.verdict is not Verdict.FAULTY
    ]
    if _is_video_to_blame(similar, usable):
        is_pending = any(failure.check.verdict is Verdict.PENDING for failure in similar)
        return Decision.WAIT if is_pending else Decision.GIVE_UP

    delay_s = min(0.25 * 2 ** min(len(similar), 6), MAX_BACKOFF_S)
    untried = usable - {failure.address for failure in failures}
    # An interruption is seldom the worker's fault, so it is not worth a wait for another one.
    if untried and untried.isdisjoint(free) and latest.state in MAX_FAILURES:
        delay_s = max(delay_s, patience_s)
    return Decision.RETRY if now >= latest.ended_at + delay_s else Decision.WAIT


def _is_video_to_blame(failures: Sequence[Failure], usable: Set[str]) -> bool:
    """All failures have the same state. Pending canaries are assumed to pass."""
    if not failures or failures[0].state not in MAX_FAILURES:
        return False
    if len(failures) < MAX_UNCONFIRMED_FAILURES:
        counted = [failure for failure in failures if failure.check.verdict is not Verdict.UNCLEAR]
    else:
        counted = list(failures)

    workers = {failure.address for failure in counted}
    needs_second_worker = len(workers) < 2 and bool(usable - workers)
    return len(counted) >= MAX_FAILURES[failures[0].state] and not needs_second_worker


def may_degrade(failures: Iterable[Failure]) -> bool:
    """Whether the next attempt may leave out a track on which ffmpeg fails once more."""
    return any(
        failure.state in ("failed", "crashed") and failure.check.verdict is not Verdict.FAULTY
        for failure in failures
    )
