"""The stages of an upload's job. This module does no I/O and reads no clock.

index ──> loudness ──> chunks ──> assemble ──> as in job.py
  │           │           │        │    ^
  └──failed───┴───────────┴────────┴─> unchunked ──> ending, if it has written the outputs itself
"""

from collections import deque

from vpdriver.storage.records import Fallback, JobResult, Plan, Task, Tasks, TaskState

from .job import MIN_TASK_COST_S, Job, Stage
from .stalls import Stall

# An unchunked video up to this duration is transcoded quickly, so it may take the last free core.
SHORT_VIDEO_S = 60
# A task that is expected to index for longer than this reads all of a large file.
LONG_INDEXING_S = 30
# This is about the CPU time of a chunk of 1080p.
CHUNK_COST_S = 15


def is_short(plan: Plan) -> bool:
    duration_s = plan.get("duration_s")
    return duration_s is not None and duration_s <= SHORT_VIDEO_S


class UploadJob(Job):
    # A block is lost if Kafka has nothing more to deliver this long after it was first missed. The
    # Lambda sends the blocks only after the plan is written.
    block_grace_s = 10.0
    # While Kafka is unavailable, tasks start without a block that has been missing for this long.
    # The first batch of a new driver has taken over a minute on a busy machine.
    block_timeout_s = 120.0
    retry_patience_s = 30.0

    def __init__(
        self, plan: Plan, tasks: Tasks, done: set[str], has_fallen_back: bool, now: float
    ) -> None:
        """`done` names the tasks that already have a report on S3."""
        super().__init__(plan, now)
        self.tasks = tasks
        self.chunks: list[Task] = []
        self.planned_stages: deque[tuple[Stage, list[Task]]] = deque()
        # The supervisor writes this to S3, and then calls `fall_back`.
        self.requested_fallback: Fallback | None = None
        # Without hashes, Kafka carries only a reference, for which no task needs to wait.
        self.bypasses_kafka = not plan["input"].get("block_sha256")
        self.arrived_blocks: set[int] = set()
        # This says when each block that a task lacks was first missed.
        self.missed_at: dict[int, float] = {}

        indexing = tasks.get("indexing", [])
        if has_fallen_back:
            # The claim usually has the details, which then stay.
            self.unchunked_reason = "its chunks have failed"
            self._begin_stages([(Stage.UNCHUNKED, [tasks["unchunked"]])], done)
        elif indexing and plan.get("duration_s") is None:
            self._begin_stages([(Stage.INDEX, stage_tasks) for stage_tasks in indexing], done)
        else:
            self._begin_encoding(done)

    def _begin_encoding(self, done: set[str]) -> None:
        self.chunks = self.tasks["chunks"]
        if self.chunks:
            stages = [(Stage.LOUDNESS, tasks) for tasks in self.tasks.get("measurements", [])]
            stages.append((Stage.CHUNKS, self.chunks))
        else:
            stages = [(Stage.UNCHUNKED, [self.tasks["unchunked"]])]
        self._begin_stages(stages, done)

    def _begin_stages(self, stages: list[tuple[Stage, list[Task]]], done: set[str]) -> None:
        for stage, stage_tasks in stages:
            remaining = [task for task in stage_tasks if task["name"] not in done]
            self.planned_stages.append((stage, remaining))
        self._begin_stage(*self.planned_stages.popleft())

    def _begin_stage(self, stage: Stage, tasks: list[Task]) -> None:
        if stage is Stage.UNCHUNKED and not self.unchunked_reason:
            self.unchunked_reason = self.tasks.get("unchunked_reason")
        super()._begin_stage(stage, tasks)

    def _advance(self) -> None:
        if self.pending:
            return
        if self.planned_stages:
            self._begin_stage(*self.planned_stages.popleft())
        elif self.stage in (Stage.CHUNKS, Stage.UNCHUNKED):
            self._begin_stage(Stage.ASSEMBLE, [self.tasks["assemble"]])
        elif not self.awaits_plan:
            super()._advance()

    @property
    def awaits_plan(self) -> bool:
        """Whether the supervisor must read what the workers have planned, and call `adopt_plan`."""
        return self.stage is Stage.INDEX and not self.pending

    def adopt_plan(self, plan: Plan, tasks: Tasks) -> None:
        self.plan = plan
        self.tasks = tasks
        # The speed of indexing says nothing about that of encoding.
        self.actual_s = 0.0
        self.estimated_s = 0.0
        self._begin_encoding(done=set())

    @property
    def is_sample(self) -> bool:
        return self.plan.get("sample_factor") is not None

    @property
    def counts_cpu_time(self) -> bool:
        """The time of a sample's excerpt is multiplied, but the entire file has been indexed."""
        return not (self.is_sample and self.stage is Stage.INDEX)

    @property
    def is_halted(self) -> bool:
        return super().is_halted or self.awaits_plan or self.requested_fallback is not None

    def give_up_task(self, task_name: str, state: TaskState, reason: str | None) -> None:
        if self._may_succeed_unchunked(state):
            self.requested_fallback = Fallback(task=task_name, state=state, cause=reason)
        else:
            super().give_up_task(task_name, state, reason)

    def _may_succeed_unchunked(self, failure: TaskState) -> bool:
        if self.stage is Stage.INDEX and self.is_sample:
            # No excerpt has been chosen, so the entire file would be transcoded.
            return False
        if self.stage in (Stage.INDEX, Stage.LOUDNESS, Stage.CHUNKS):
            # The entire video needs no less memory or disk space than one chunk, and a function
            # would fail at the same frame.
            return failure not in ("exhausted", "fatal", "interrupted", "lost")
        if self.stage is Stage.ASSEMBLE and self.chunks and not self.early_result:
            # Assembly fails if the chunks do not fit together, and is broken if an artifact of
            # theirs is damaged or missing.
            return failure in ("failed", "broken")
        return False

    def fall_back(self, fallback: Fallback) -> None:
        """Discards the chunks, and starts again with the unchunked task."""
        cause = fallback.get("cause") or fallback["state"]
        self.unchunked_reason = f"the task {fallback['task']} has failed: {cause}"
        self.requested_fallback = None
        self.chunks = []
        self.planned_stages.clear()
        self._begin_stage(Stage.UNCHUNKED, [self.tasks["unchunked"]])

    def add_blocks(self, numbers: set[int]) -> None:
        # The others are only late if the first one arrives, whereas later ones overtake a lost one.
        if min(self.missed_at, default=None) in numbers:
            self.missed_at.clear()
        self.arrived_blocks |= numbers

    def has_lost_blocks(self, drained_at: float, now: float) -> bool:
        """`arrived_blocks` must have every block that Kafka has delivered up to `drained_at`."""
        needed = {block for task in self.pending.values() for block in task["blocks"]}
        missing = needed - self.arrived_blocks
        self.missed_at = {number: self.missed_at.get(number, now) for number in missing}
        limit = max(drained_at - self.block_grace_s, now - self.block_timeout_s)
        return any(missed_at <= limit for missed_at in self.missed_at.values())

    @property
    def waits_for_blocks(self) -> bool:
        return not all(self._has_input(task) for task in self.pending.values())

    def _has_input(self, task: Task) -> bool:
        return self.bypasses_kafka or self.arrived_blocks.issuperset(task["blocks"])

    @property
    def unfinished(self) -> dict[str, Task]:
        """While the loudness is measured, the chunks already count as waiting work."""
        planned = {task["name"]: task for _, tasks in self.planned_stages for task in tasks}
        return self.pending | planned if planned else self.pending

    @property
    def has_long_tasks(self) -> bool:
        if self.stage is Stage.INDEX:
            first_task = next(iter(self.pending.values()), None)
            return first_task is not None and first_task["cost_s"] > LONG_INDEXING_S
        is_long_unchunked = self.stage is Stage.UNCHUNKED and not is_short(self.plan)
        return super().has_long_tasks or is_long_unchunked

    @property
    def encoding_tasks(self) -> list[Task]:
        return self.chunks or [self.tasks["unchunked"]]

    def estimate_unplanned_tasks(self) -> int:
        if self.stage is not Stage.INDEX or self.is_sample:
            return 0
        return int(self.tasks["unchunked"]["cost_s"] / CHUNK_COST_S)

    def estimate_following_s(self) -> float:
        """The videos of a batch that are no jobs yet are assumed to cost as much as this one."""
        batch = self.plan.get("batch")
        videos = batch["following"] if batch else 0
        if self.stage is Stage.INDEX and not self.is_sample:
            # This video has no tasks for its encoding yet either.
            videos += 1
        if not videos:
            return 0
        video_s = sum(self.estimate_cost_s(task) for task in self.encoding_tasks)
        return videos * max(video_s, MIN_TASK_COST_S)

    @property
    def playable_s(self) -> float:
        """The time up to which the preview can be played, which is 0 if there is no preview."""
        has_preview = self.chunks and self.tasks["has_preview"]
        if not has_preview or self.early_result or self.stage is Stage.LOUDNESS:
            return 0
        if self.stage is Stage.CHUNKS:
            first_pending = next(iter(self.pending.values()))
            return first_pending["start_s"]
        # A time beyond the end includes the last segment.
        return (self.plan.get("duration_s") or 0) + 1

    def has_urgent_update(self, claim: JobResult) -> bool:
        if self.is_batch:
            return False
        became_playable = bool(self.playable_s) and not claim.get("playable_s")
        return became_playable or super().has_urgent_update(claim)

    def to_claim(self, generation: int, stall: Stall | None) -> JobResult:
        claim = super().to_claim(generation, stall)
        if self.chunks and not self.early_result:
            unfinished = self.unfinished
            digits = ("0" if chunk["name"] in unfinished else "1" for chunk in self.chunks)
            claim["chunks"] = "".join(digits)
        if self.playable_s:
            claim["playable_s"] = self.playable_s
        return claim
