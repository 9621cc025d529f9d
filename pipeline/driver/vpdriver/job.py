"""The state of one planned job. Pure: no I/O, no clock.

measurements ──> ranges ──> assemble ──> the stages of its outcome ──> an outcome with `finished`
     │             │         │    ^
     └───failed────┴─────────┴─> whole

An outcome with `finished` and with stages says that the video is ready. These stages make captions.
"""

from collections import Counter, deque
from collections.abc import Iterator
from dataclasses import dataclass
from enum import Enum, auto

from .records import Finished, JobResult, Outcome, Plan, State, Task, Tasks, TaskState
from .scheduler import NEAR

# A task may end so often in each of these states. In any other it is retried for ever.
TRIES: dict[TaskState, int] = {"failed": 1, "crashed": 2, "broken": 3, "exhausted": 6}
SENTENCES: dict[TaskState, str] = {
    "exhausted": "The workers have too little memory or disk space for this video: {}.",
    "broken": "A defect of the driver stopped this video, please report it: {}.",
}
NICE, NICE_NEAR = 15, 10
# Whole files up to this length are transcoded fast, so they may take the last free core.
SHORT_S = 60
# A task is slow after twice the expected time, but not before this: a new executor starts slowly.
SLOW_FLOOR_S = 5.0
# Bounds of a task's estimate. Each one starts ffmpeg and calls S3, and more workers do not make a
# long one faster.
SHORTEST_S, LONGEST_S = 1.0, 300.0


class Stage(Enum):
    # Of the loudness, which the ranges need.
    MEASURE = auto()
    RANGES = auto()
    WHOLE = auto()
    # Of a broadcast, while segments arrive.
    LIVE = auto()
    ASSEMBLE = auto()
    # One of the stages that an outcome has added.
    PARTS = auto()


@dataclass(frozen=True)
class Ending:
    state: State
    reason: str | None = None
    finished: Finished | None = None

    def add_to(self, ready: Finished | None) -> "Ending":
        """If a video is `ready`, only its captions have ended this way, and the job is done."""
        if not ready or not ready["outputs"] and self.state != "done":
            return self
        reason = {
            "done": self.reason,
            "cancelled": "The captions were cancelled.",
        }.get(self.state, f"There are no captions. {self.reason}")
        outputs = ready["outputs"] + (self.finished["outputs"] if self.finished else [])
        warnings = " ".join(filter(None, (ready.get("reason"), reason)))
        return Ending("done", warnings or None, {**ready, "outputs": outputs})

    def to_result(self, job: str, generation: int) -> JobResult:
        finished = self.finished or Finished(outputs=[])
        return JobResult(
            job=job,
            state=self.state,
            generation=generation,
            reason=self.reason,
            outputs=finished["outputs"],
            video=finished.get("video"),
            audio=finished.get("audio"),
        )


CANCELLED = Ending("cancelled", "The job was cancelled.")


@dataclass(frozen=True)
class Fallback:
    """`fallback.json`: why the video is transcoded as a whole."""

    task: str
    state: TaskState
    cause: str | None


@dataclass(frozen=True)
class Attempt:
    """One run of a task. `group` is its job group in Spark."""

    job: str
    task: str
    group: str
    begun_at: float
    # Counts the runs of its task, from 1.
    number: int


class Job:
    # Then Kafka has lost the missing blocks or is unavailable. The first batch of a new driver has
    # taken over a minute on a busy machine.
    block_wait_s = 120.0

    def __init__(
        self, plan: Plan, tasks: Tasks, done: set[str], has_fallen_back: bool, now: float
    ) -> None:
        """`done`: the tasks that have a report on S3."""
        self.plan, self.tasks = plan, tasks
        self.name, self.owner = plan["job"], plan["owner"]
        # Empty if the video is transcoded as a whole.
        self.ranges = [] if has_fallen_back else tasks["ranges"]
        self.later: deque[list[Task]] = deque()
        # Task → its attempts; two if it is slow.
        self.running: dict[str, list[Attempt]] = {}
        # Task → the number of its latest attempt.
        self.attempt_numbers: Counter[str] = Counter()
        # The processor has yet to write these to S3. No task starts meanwhile.
        self.ending: Ending | None = None
        self.fallback: Fallback | None = None
        self.blocks: set[int] = set()
        self.reads_upload = False
        # Since when no task has ended or advanced, and since when no block has arrived.
        self.idle_since = self.no_block_since = now
        self.failures_in_a_row = 0
        # Of the tasks that have finished under this driver.
        self.spent_s = self.cost_s = 0.0
        # Of the task `whole` or of the captions, from 0 to 1.
        self.progress: float | None = None
        # All outputs but the captions, while these are made.
        self.ready: Finished | None = None
        first = [task for task in self.ranges or [tasks["whole"]] if task["name"] not in done]
        # The stages up to `assemble`.
        self.spec = deque([(Stage.RANGES if self.ranges else Stage.WHOLE, first)])
        for stage in reversed(tasks.get("measurements", []) if self.ranges else []):
            left = [task for task in stage if task["name"] not in done]
            self.spec.appendleft((Stage.MEASURE, left))
        self._begin(*self.spec.popleft())

    def _begin(self, stage: Stage, tasks: list[Task]) -> None:
        self.stage = stage
        # The unfinished tasks of the stage, in order.
        self.todo = {task["name"]: task for task in tasks}
        self.stage_size = len(tasks)
        self.tries: Counter[tuple[str, TaskState]] = Counter()
        self.retry_at: dict[str, float] = {}
        # A task gets only one copy.
        self.copied: set[str] = set()
        self._advance()

    def _advance(self) -> None:
        if self.todo:
            return
        if self.stage is Stage.MEASURE:
            self._begin(*self.spec.popleft())
        elif self.stage in (Stage.RANGES, Stage.WHOLE):
            self._begin(Stage.ASSEMBLE, [self.tasks["assemble"]])
        elif self.later:
            self._begin(Stage.PARTS, self.later.popleft())
        else:
            self.ending = Ending("failed", SENTENCES["broken"].format("no task has a result"))

    def fall_back(self) -> None:
        self.ranges, self.fallback = [], None
        self.spec.clear()
        self._begin(Stage.WHOLE, [self.tasks["whole"]])

    def settle(self, name: str, outcome: Outcome, now: float) -> None:
        """Takes the outcome of a task of the current stage."""
        if self.ending or self.fallback:
            return
        if outcome["state"] == "cancelled":
            self.ending = CANCELLED
        elif outcome["state"] != "done":
            self._retry(name, outcome["state"], outcome.get("reason"), now)
        elif (finished := outcome.get("finished")) and not outcome["stages"]:
            self.ending = Ending("done", finished.get("reason"), finished)
        else:
            self.idle_since, self.failures_in_a_row = now, 0
            self.spent_s += outcome["spent_s"]
            self.cost_s += self.todo.pop(name)["cost_s"]
            self.later.extend(outcome["stages"])
            self.ready = finished or self.ready
            if self.ready and outcome["stages"]:
                # The speed of the tasks so far says nothing about that of the recognizer.
                self.progress = self.spent_s = self.cost_s = 0.0
            elif self.ready:
                self.progress = 1 - len(self.todo) / self.stage_size
            self._advance()

    def _retry(self, name: str, state: TaskState, reason: str | None, now: float) -> None:
        self.failures_in_a_row += 1
        self.tries[name, state] += 1
        tries = self.tries[name, state]
        # The whole file needs no less memory or disk space than a range.
        chunk_failed = self.stage in (Stage.MEASURE, Stage.RANGES) and state != "exhausted"
        # `assemble` is broken if what a range has left on S3 is damaged or missing.
        joins_chunks = self.stage is Stage.ASSEMBLE and self.ranges and not self.ready
        chunks_misfit = joins_chunks and state in ("failed", "broken")
        if state not in TRIES or tries < TRIES[state]:
            self.retry_at[name] = now + min(10.0, 0.25 * 2 ** min(tries, 6))
        elif chunk_failed or chunks_misfit:
            self.fallback = Fallback(name, state, reason)
        else:
            self.ending = Ending("failed", SENTENCES.get(state, "{}").format(reason))

    def find_ready(self, now: float) -> Iterator[Task]:
        """Yields the tasks that can start, in order."""
        if self.ending or self.fallback:
            return
        for name, task in self.todo.items():
            is_due = name not in self.running and self.retry_at.get(name, now) <= now
            if is_due and self._has_input(task):
                yield task

    def find_slow(self, now: float) -> Iterator[Task]:
        """Yields the running tasks that deserve a copy."""
        if self.ending or self.fallback or not self.cost_s:
            return
        if self.stage in (Stage.MEASURE, Stage.RANGES, Stage.LIVE, Stage.PARTS):
            for name, (first, *_) in self.running.items():
                limit_s = max(SLOW_FLOOR_S, 2 * self._expect_s(self.todo[name]))
                if name not in self.copied and now - first.begun_at > limit_s:
                    yield self.todo[name]

    def add_blocks(self, numbers: set[int], now: float) -> None:
        if not numbers <= self.blocks:
            self.blocks |= numbers
            self.no_block_since = now

    def give_up_blocks(self) -> None:
        """Lets the tasks start without the blocks that are missing."""
        self.reads_upload = True

    def _has_input(self, task: Task) -> bool:
        return self.reads_upload or self.blocks.issuperset(task["blocks"])

    def _expect_s(self, task: Task) -> float:
        return task["cost_s"] * (self.spent_s / self.cost_s if self.cost_s else 1)

    def estimate_costs(self) -> list[float]:
        """CPU seconds of each unfinished task. A later stage counts only when it has begun."""
        rest = 1 - (self.progress or 0) if self.stage is Stage.WHOLE else 1
        costs = (rest * self._expect_s(task) for task in self.unfinished.values())
        return [min(max(cost, SHORTEST_S), LONGEST_S) for cost in costs]

    @property
    def unfinished(self) -> dict[str, Task]:
        """As `todo`, but during the measurements also with the ranges."""
        waiting = {task["name"]: task for _, tasks in self.spec for task in tasks}
        return self.todo | waiting if waiting else self.todo

    @property
    def waits_for_blocks(self) -> bool:
        return not all(map(self._has_input, self.todo.values()))

    def estimate_live_cores(self, now: float) -> int:
        """The cores that it needs all the time."""
        return 0

    @property
    def busy_cores(self) -> int:
        return sum(map(len, self.running.values()))

    @property
    def left(self) -> int:
        """The unfinished tasks. The later stages count as one."""
        left = len(self.todo) + sum(len(tasks) for _, tasks in self.spec) + 1
        # Captions are not preferred to the videos of other jobs.
        return left + NEAR if self.ready else left

    @property
    def nice(self) -> int:
        return NICE_NEAR if self.left <= NEAR else NICE

    @property
    def is_long(self) -> bool:
        """Whether one task may keep a core busy for long."""
        duration_s = self.plan.get("duration_s")
        is_whole = self.stage is Stage.WHOLE
        return bool(self.ready) or is_whole and (duration_s is None or duration_s > SHORT_S)

    @property
    def playable_s(self) -> float | None:
        if self.ready or not self.ranges or not self.tasks["has_preview"]:
            return None
        if self.stage is Stage.MEASURE:
            return None
        if self.stage is Stage.RANGES:
            return next(iter(self.todo.values()))["start_s"] or None
        return (self.plan.get("duration_s") or 0) + 1

    def to_claim(self, generation: int, reason: str | None) -> JobResult:
        claim = JobResult(job=self.name, state="processing", generation=generation, reason=reason)
        if self.ready:
            # Its reason is the warning about the video.
            return {**claim, "reason": None, **self.ready, "progress": self.progress or 0.0}
        if self.ranges:
            todo = self.unfinished
            claim["segments"] = "".join("01"[task["name"] not in todo] for task in self.ranges)
        if self.playable_s:
            claim["playable_s"] = self.playable_s
        if self.progress is not None:
            claim["progress"] = self.progress
        return claim
