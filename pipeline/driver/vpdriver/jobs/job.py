"""The state machine that uploads and broadcasts share. It does no I/O and reads no clock.

A job runs in stages, and a stage begins when all tasks of the previous one are done:

    the stages of upload.py or broadcast.py ──> assemble ──> follow-up stages ──> ending

Any task's outcome can add follow-up stages. An outcome with `finished` ends the job, unless it also
adds stages: then the video is published early, and those stages generate its captions. After an
outcome with `sequel`, a recording or an export is loaded again, as the job of an upload.
"""

from collections import Counter, deque
from collections.abc import Iterator
from dataclasses import dataclass
from enum import Enum, auto

from vpdriver.scheduling.health import WorkerHealth
from vpdriver.scheduling.retries import Failure
from vpdriver.scheduling.scheduler import NEAR_END_TASKS
from vpdriver.storage.records import (
    Finished,
    JobResult,
    Outcome,
    PackRange,
    Plan,
    ReasonCode,
    Task,
    TaskState,
)

from .ending import CANCELLED, Ending, add_joined, summarize_warnings
from .stalls import Stall

# In these states the worker's reason is technical, so it is wrapped in a sentence for the user.
FAILURE_MESSAGES: dict[TaskState, str] = {
    "exhausted": "The workers have too little memory or disk space for this video: {}.",
    "lost": "This video keeps crashing its worker, probably for lack of memory: {}.",
    "interrupted": "S3 has refused or interrupted a task of this video for a day: {}.",
    "broken": "A bug in vp stopped this video, please report it: {}.",
}
# The code of a job that has given up a task in this state.
FAILURE_CODES: dict[TaskState, ReasonCode] = {
    "failed": "bad_input",
    "fatal": "function_failed",
    "crashed": "crashed",
    "hung": "crashed",
    "exhausted": "exhausted",
    "lost": "exhausted",
    "interrupted": "unavailable",
}
# An outage interrupts a task again and again, so only its newest failures are kept.
MAX_KEPT_FAILURES = 64

# ffmpeg gets most CPU time for a broadcast and for a job near its end, and least for a batch.
BATCH_NICENESS = 19
NORMAL_NICENESS = 15
URGENT_NICENESS = 10

# A task is a straggler after twice its expected time, but never before this, because a new
# executor starts slowly.
MIN_STRAGGLER_S = 5.0

# The estimate that autoscaling gets for a task is clamped: even the smallest task starts ffmpeg and
# calls S3, and more workers do not make a long one faster.
MIN_TASK_COST_S = 1.0
MAX_TASK_COST_S = 300.0


class Stage(Enum):
    # The workers probe and plan an upload, because `ingest` has not.
    INDEX = auto()
    LOUDNESS = auto()
    CHUNKS = auto()
    UNCHUNKED = auto()
    # A broadcast stays in this stage while its segments arrive.
    LIVE = auto()
    # An export waits in this stage until its interval is archived.
    ARCHIVE = auto()
    ASSEMBLE = auto()
    # An outcome has added this stage, for example for captions or the parts of a large file.
    FOLLOW_UP = auto()


@dataclass(frozen=True)
class Attempt:
    """One run of a task."""

    job_id: str
    task: str
    # Spark's job group identifies the attempt when it is cancelled.
    group: str
    started_at: float
    # The attempts of each task are numbered from 1.
    number: int
    # The CPU time that the task was expected to take when the attempt started.
    expected_s: float
    worker: WorkerHealth

    def estimate_cpu_s(self, now: float) -> float:
        """Estimates the CPU time of an attempt that ends without reporting it.

        It has had one core, but it may have hung, or its loss may have been noticed late.
        """
        return min(now - self.started_at, self.expected_s)


class Job:
    """A job that has a plan and is not over. All times are monotonic seconds."""

    # A retry waits this long for a core on a worker on which the task has not failed.
    retry_patience_s: float
    # Only a broadcast sets this, because its live tasks can then be arbitrarily slow.
    has_transform = False
    # Only a broadcast sets this, because its rows have tasks of their own.
    has_rows = False
    # Only a broadcast and an export set this.
    may_have_sequel = False

    def __init__(self, plan: Plan, now: float) -> None:
        """The constructor of a subclass must then begin the first stage."""
        self.plan = plan
        self.id = plan["job"]
        self.owner = plan["owner"]
        self.is_batch = plan.get("batch") is not None
        self.runs_function = _names_function(plan)
        self.follow_up_stages: deque[list[Task]] = deque()

        # Both are indexed by the task's name. A straggler has two running attempts.
        self.running: dict[str, list[Attempt]] = {}
        self.attempt_counts: Counter[str] = Counter()
        # These tasks of a broadcast have failed too often, and must leave black frames or a gap.
        self.given_up: set[str] = set()

        self.no_progress_since = now
        self.consecutive_failures = 0
        # This is set once a task had to leave a quarantined worker.
        self.was_evicted = False
        # This says when each worker has last started a function, by its address.
        self.function_started_at: dict[str, float] = {}

        # These sums over the tasks that were done under this driver calibrate the estimates.
        self.actual_s = 0.0
        self.estimated_s = 0.0

        # Only the unchunked task and the captions report a fraction, from 0 to 1.
        self.progress: float | None = None
        self.unchunked_reason: str | None = None
        # While the captions are generated, this holds all other outputs.
        self.early_result: Finished | None = None
        # This says that `plan` has gained `joined`, which the supervisor must write to S3.
        self.has_sequel = False
        self.ending: Ending | None = None

    # Stages

    def _begin_stage(self, stage: Stage, tasks: list[Task]) -> None:
        self.stage = stage
        self.stage_size = len(tasks)
        # A task stays pending while it runs. The order is that in which tasks should start.
        self.pending = {task["name"]: task for task in tasks}
        self.failures: dict[str, deque[Failure]] = {}
        # These tasks have failed, and may not be retried yet (retries.py).
        self.held: set[str] = set()
        self.duplicated: set[str] = set()
        self._advance()

    def _advance(self) -> None:
        """Begins the next stage if the current one is done."""
        if self.pending:
            return
        if self.follow_up_stages:
            self._begin_stage(Stage.FOLLOW_UP, self.follow_up_stages.popleft())
        else:
            self._fail("broken", "no task has a result")

    @property
    def is_halted(self) -> bool:
        """No task may start or end while a decision waits to be written to S3."""
        return self.ending is not None or self.has_sequel

    # Outcomes

    def apply_outcome(self, task_name: str, outcome: Outcome, now: float) -> None:
        """Updates the job after a task of the current stage is done or has seen a cancellation."""
        finished = outcome.get("finished")
        # It is too late to cancel a job that has delivered its files or finished its captions.
        is_last_task = finished is not None and not outcome["stages"]
        delivers = self.plan.get("destination") is not None
        is_too_late = is_last_task and (delivers or self.early_result is not None)
        if self.is_halted and not is_too_late:
            return

        if outcome["state"] == "cancelled":
            self.ending = CANCELLED
        elif finished and not outcome["stages"]:
            self.ending = Ending.from_finished(finished)
        elif (sequel := outcome.get("sequel")) and self.may_have_sequel:
            # A plan without a duration is one that the workers must still complete.
            spec = sequel["spec"]
            self.plan = {**self.plan, "joined": sequel["joined"], "spec": spec, "duration_s": None}
            self.has_sequel = True
        else:
            self._complete_task(task_name, outcome, now)

    def note_progress(self, now: float) -> None:
        self.no_progress_since = now
        self.consecutive_failures = 0

    def _complete_task(self, task_name: str, outcome: Outcome, now: float) -> None:
        task = self.pending.pop(task_name)
        self._forget_failures(task_name)
        self.note_progress(now)
        self._note_done(task, outcome["spent_s"])
        self.follow_up_stages.extend(outcome["stages"])
        self.early_result = outcome.get("finished") or self.early_result

        if self.early_result and outcome["stages"]:
            # The speed of the tasks so far says nothing about that of speech-to-text.
            self.actual_s = 0.0
            self.estimated_s = 0.0
            self.progress = 0.0
        elif self.early_result:
            self.progress = 1 - len(self.pending) / self.stage_size
        self._advance()

    def _note_done(self, task: Task, spent_s: float) -> None:
        self.actual_s += spent_s
        self.estimated_s += task["cost_s"]

    def add_failure(self, task_name: str, failure: Failure) -> None:
        self.consecutive_failures += 1
        self.failures.setdefault(task_name, deque(maxlen=MAX_KEPT_FAILURES)).append(failure)

    def _forget_failures(self, task_name: str) -> None:
        self.failures.pop(task_name, None)
        self.held.discard(task_name)

    def give_up_task(self, task_name: str, state: TaskState, reason: str | None) -> None:
        """Reacts to a task whose failures are the video's fault."""
        self._fail(state, reason)

    def _fail(self, state: TaskState, reason: str | None) -> None:
        message = FAILURE_MESSAGES.get(state, "{}").format(reason)
        self.ending = Ending.from_failure(FAILURE_CODES.get(state, "bug"), message)

    # Scheduling

    @property
    def needs_worker(self) -> bool:
        """This is false for a broadcast that live ingest records and plays by itself."""
        return True

    @property
    def waits_for_blocks(self) -> bool:
        return False

    def _has_input(self, task: Task) -> bool:
        return True

    def find_runnable(self) -> Iterator[Task]:
        """Yields the tasks that can start, in order."""
        if self.is_halted:
            return
        for name, task in self.pending.items():
            if name not in self.held and name not in self.running and self._has_input(task):
                yield task

    def find_stragglers(self, now: float) -> Iterator[Task]:
        """Yields the running tasks that are so slow that a second attempt should race them."""
        is_calibrated = bool(self.estimated_s)
        if self.is_halted or not is_calibrated or self.stage in (Stage.UNCHUNKED, Stage.ASSEMBLE):
            return
        for name, attempts in self.running.items():
            task = self.pending[name]
            limit_s = max(MIN_STRAGGLER_S, 2 * self.estimate_cost_s(task))
            if name not in self.duplicated and now - attempts[0].started_at > limit_s:
                yield task

    @property
    def busy_cores(self) -> int:
        return sum(len(attempts) for attempts in self.running.values())

    def is_live_task(self, task_name: str) -> bool:
        """Whether the viewers of a broadcast wait for this task."""
        return False

    def is_rows_task(self, task_name: str) -> bool:
        """Whether this task makes the rows of one segment of a broadcast."""
        return False

    @property
    def live_cores(self) -> int:
        """The number of busy cores that run live tasks."""
        return sum(len(twins) for name, twins in self.running.items() if self.is_live_task(name))

    @property
    def unfinished(self) -> dict[str, Task]:
        """The tasks that count as waiting work. Follow-up stages count only once they begin."""
        return self.pending

    @property
    def backlog(self) -> int:
        """The number of tasks by which the scheduler decides whether the job is near its end."""
        # One task stands for assembly and all follow-up stages.
        backlog = len(self.unfinished) + 1
        # Captions must not be preferred to the videos of other jobs.
        return backlog + NEAR_END_TASKS if self.early_result else backlog

    def choose_niceness(self, task_name: str) -> int:
        if self.is_batch:
            return BATCH_NICENESS
        is_near_end = self.stage is not Stage.LIVE and self.backlog <= NEAR_END_TASKS
        is_urgent = self.is_live_task(task_name) or is_near_end
        return URGENT_NICENESS if is_urgent else NORMAL_NICENESS

    @property
    def has_long_tasks(self) -> bool:
        """Whether a single task may occupy a core for a long time, as speech-to-text does."""
        return bool(self.early_result)

    def is_on_air(self, now: float) -> bool:
        """Whether this is a broadcast whose tasks have lately been running."""
        return False

    def defers_rows(self, now: float) -> bool:
        """Whether the rows of this broadcast must wait for those of others."""
        return False

    def choose_first_rendition(self, task_name: str) -> int | None:
        """Returns the largest disposable rendition that this task must encode, if it is live."""
        return None

    def find_pack_range(self, task_name: str) -> PackRange | None:
        return None

    def calls_function(self, task_name: str) -> bool:
        return self.runs_function

    # Estimates

    def estimate_costs_s(self) -> list[float]:
        """Estimates the CPU seconds that each unfinished task still needs."""
        fraction_left = 1 - (self.progress or 0) if self.stage is Stage.UNCHUNKED else 1
        costs_s = (fraction_left * self.estimate_cost_s(task) for task in self.unfinished.values())
        return [min(max(cost_s, MIN_TASK_COST_S), MAX_TASK_COST_S) for cost_s in costs_s]

    def estimate_following_s(self) -> float:
        """Estimates the CPU seconds of work without tasks yet, such as a batch's next videos."""
        return 0

    def estimate_unplanned_tasks(self) -> int:
        """Estimates how many more tasks the job gets once its trial or its indexing has ended."""
        return 0

    def estimate_live_cores(self, now: float) -> int:
        """Estimates how many cores the job needs continuously to keep up with its input."""
        return 0

    @property
    def counts_cpu_time(self) -> bool:
        """Whether the current tasks add to the CPU time in the job's result."""
        return True

    def estimate_cost_s(self, task: Task) -> float:
        calibration = self.actual_s / self.estimated_s if self.estimated_s else 1
        return task["cost_s"] * calibration

    # Reporting

    @property
    def alarm(self) -> Stall | None:
        """What the operator must know, however the job's tasks progress."""
        return None

    def is_claim_due(self, claim: JobResult, now: float) -> bool:
        """Whether this claim is worth a write, provided that it has changed."""
        return True

    def note_claim_written(self, claim: JobResult, now: float) -> None:
        """Notes that a new driver would continue from this claim."""

    def has_urgent_update(self, claim: JobResult) -> bool:
        """Whether viewers could play something that `claim` does not show yet."""
        return bool(self.early_result) and "outputs" not in claim

    def to_claim(self, generation: int, stall: Stall | None) -> JobResult:
        """Builds the content of result.json for a job that is still processing."""
        if self.early_result:
            # Beside outputs, the reason is a warning about them, so no stall may replace it.
            claim = build_claim(self.id, generation, stall=None)
            finished = add_joined(self.early_result, self.plan.get("joined"))
            claim["reason"] = summarize_warnings(finished)
            return {**claim, **finished, "progress": self.progress or 0.0}

        claim = build_claim(self.id, generation, stall)
        if self.progress is not None:
            claim["progress"] = self.progress
        return claim


def _names_function(plan: Plan) -> bool:
    """This is all that the driver reads of the recipe."""
    match plan["spec"]:
        case {"recipe": {"functions": functions}}:
            return bool(functions)
    return False


def build_claim(job_id: str, generation: int, stall: Stall | None) -> JobResult:
    """Builds a claim that says only which driver has the job, and why the job is stalled."""
    claim = JobResult(job=job_id, state="processing", generation=generation, reason=None)
    if stall and stall.code:
        claim["reason"] = stall.message
        claim["reason_code"] = stall.code
    return claim
