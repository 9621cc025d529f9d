"""Decides whether one worker is faulty. It does no I/O and reads no clock.

    sound ──a task fails or is slow──> checked ──a canary fails──> quarantined ──another──> faulty
      ^                                   │                            │                      │
      └───────────────────────────────────┴────enough canaries pass────┴──────────────────────┘

A canary is a small transcode without input (pipeline/transcode/src/canary.rs). A quarantined worker
runs nothing else, so no video or function can make the second one fail.

A fault that spares the canary shows in strikes: tasks that fail here and then succeed elsewhere. It
also shows in executors that keep dying, even when they have no task.
"""

import math
from dataclasses import dataclass
from enum import Enum, auto
from typing import Literal

from vpdriver.storage.records import TaskState

# The coordinators read these words in the fact `faulty`.
Symptom = Literal["fails", "hangs", "crawls"]

# One canary is not enough, because a fault may be intermittent.
CANARIES_PER_CHECK = 3
CANARIES_TO_END_QUARANTINE = 10
# In this time the cancelled tasks of a quarantined worker free their memory and disk space.
SETTLE_S = 2.0
# A faulty worker is tested again after this time, because the coordinators may not replace it.
RETEST_AFTER_S = 60.0
# On a busy host all tasks are slow, and more canaries would make that worse.
CHECK_SLOWNESS_EVERY_S = 60.0

MAX_STRIKES = 3
SUCCESSES_TO_FORGIVE = 5

# Fewer executors may die within this window by chance, as when a master fails over.
MAX_EXECUTOR_LOSSES = 3
LOSS_WINDOW_S = 300.0
# The driver learns of a lost executor and of its tasks at different times, at most this far apart.
LOSS_DELAY_S = 3.0


def name_symptom(failure: TaskState) -> Symptom:
    return "hangs" if failure == "hung" else "fails"


class Verdict(Enum):
    PENDING = auto()
    SOUND = auto()
    FAULTY = auto()
    # The worker has left before its canaries, or only some of them have failed.
    UNCLEAR = auto()


@dataclass(eq=False)
class WorkerHealth:
    """All times are monotonic seconds."""

    address: str
    # A faulty worker has a symptom, and stays quarantined.
    symptom: Symptom | None = None
    is_quarantined: bool = False
    # Spark starts no task on a worker that is leaving or gone, and so no canary either.
    has_left: bool = False

    passed_canaries: int = 0
    failed_canaries: int = 0
    # This is how often the worker was found faulty.
    faults: int = 0
    required_passes: int = 0
    next_canary_at: float = -math.inf
    slowness_checked_at: float = -math.inf

    # These are the jobs whose tasks have earned the worker a strike.
    strikes: frozenset[str] = frozenset()
    struck_at: float = -math.inf
    successes_since_strike: int = 0
    function_ran_at: float = -math.inf

    # These say when a task last started here, and when one was last running.
    task_started_at: float = -math.inf
    busy_at: float = -math.inf
    executor_losses: tuple[float, ...] = ()
    # This is when tasks of several jobs were last lost together.
    shared_loss_at: float = -math.inf

    @property
    def is_suspect(self) -> bool:
        return self.passed_canaries < self.required_passes

    def request_check(self) -> Check:
        required_passes = self.passed_canaries + CANARIES_PER_CHECK
        self.required_passes = max(self.required_passes, required_passes)
        return Check(self, required_passes, self.failed_canaries, self.faults)

    def note_slow_task(self, now: float) -> None:
        if now - self.slowness_checked_at >= CHECK_SLOWNESS_EVERY_S:
            self.slowness_checked_at = now
            self.request_check()

    def note_passed_canary(self) -> None:
        self.passed_canaries += 1
        if not self.is_suspect:
            self.is_quarantined = False
            self.symptom = None

    def note_failed_canary(self, symptom: Symptom, now: float) -> None:
        self.failed_canaries += 1
        self.quarantine(symptom if self.is_quarantined else None, now)

    def note_executor_loss(self, now: float) -> None:
        previous_at = max(self.executor_losses, default=-math.inf)
        if now - previous_at < LOSS_DELAY_S:
            return
        recent = (lost_at for lost_at in self.executor_losses if now - lost_at < LOSS_WINDOW_S)
        self.executor_losses = (*recent, now)

        had_no_task = self.task_started_at < previous_at and now - self.busy_at > LOSS_DELAY_S
        if had_no_task and len(self.executor_losses) >= MAX_EXECUTOR_LOSSES:
            self.quarantine("fails", now)

    def note_success(self) -> None:
        self.successes_since_strike += 1
        if self.successes_since_strike >= SUCCESSES_TO_FORGIVE:
            self.forgive_strikes()

    def forgive_strikes(self) -> None:
        self.strikes = frozenset()

    def add_strike(self, job_id: str, started_at: float, symptom: Symptom, now: float) -> None:
        """Notes that another worker has finished a task that began here at `started_at`."""
        # One incident, such as an outage of S3, hits many tasks at once, and must count only once.
        is_same_incident = started_at <= self.struck_at
        # A function may fail at random, and take the memory or the CPU from its neighbours.
        may_be_function = started_at <= self.function_ran_at
        if is_same_incident or may_be_function or self.is_quarantined:
            return

        self.strikes |= {job_id}
        self.struck_at = now
        self.successes_since_strike = 0
        if len(self.strikes) >= MAX_STRIKES:
            self.forgive_strikes()
            self.quarantine(symptom, now)

    def quarantine(self, symptom: Symptom | None, now: float) -> None:
        """With a symptom, the worker is also faulty."""
        self.is_quarantined = True
        self.symptom = symptom
        if symptom:
            self.faults += 1
        self.required_passes = self.passed_canaries + CANARIES_TO_END_QUARANTINE
        self.next_canary_at = now + (RETEST_AFTER_S if symptom else SETTLE_S)


@dataclass(frozen=True)
class Check:
    """The question whether a worker was sound at one moment, which the next canaries answer."""

    worker: WorkerHealth
    required_passes: int
    earlier_failures: int
    earlier_faults: int

    @property
    def verdict(self) -> Verdict:
        worker = self.worker
        if worker.symptom or worker.faults > self.earlier_faults:
            return Verdict.FAULTY
        if worker.is_quarantined or worker.passed_canaries < self.required_passes:
            return Verdict.UNCLEAR if worker.has_left else Verdict.PENDING
        return Verdict.SOUND if worker.failed_canaries == self.earlier_failures else Verdict.UNCLEAR
