"""The real processor with a simulated clock, store and workers. test_end_to_end.py uses Spark."""

import contextlib
import io
import json
from collections.abc import Callable, Iterable
from concurrent.futures import Future
from typing import Any, NamedTuple, cast
from unittest.mock import Mock

from fakes import (
    FINISHED,
    JOB,
    InstantPool,
    MemoryStore,
    build_success,
    make_plan,
    make_segment,
    make_task,
    plan_broadcast,
)
from vpdriver.common.progress import Demand
from vpdriver.control.processor import Processor
from vpdriver.jobs.archiver import START
from vpdriver.jobs.broadcast import BroadcastJob
from vpdriver.jobs.job import Attempt, build_claim
from vpdriver.scheduling.fleet import Load
from vpdriver.spark.transcoder import build_failure
from vpdriver.storage import keys
from vpdriver.storage.blocks import Block
from vpdriver.storage.objects import to_json
from vpdriver.storage.records import ArchivePosition, Outcome, PackRange, Request, Task, Tasks
from vpdriver.storage.segment_records import ArchivePart
from vpdriver.storage.segments import format_number

TIMEOUT_S = 100
TARGET_S = 60
# This takes the place of an outcome in `Simulation.outcomes`.
KEEPS_RUNNING = None


class RunningAttempt(NamedTuple):
    # The dispatcher would call this in a thread.
    run: Callable[[Attempt, Request], None]
    attempt: Attempt
    request: Request


def advance(start: ArchivePosition, segment: int, time_s: float) -> ArchivePosition:
    """Returns the end of the part that begins at `start`."""
    unix_ms = round(1000 * time_s)
    return ArchivePosition(
        part=start["part"] + 1, segment=segment, time_s=time_s, unix_ms=unix_ms, bytes=[]
    )


def name_part(number: int) -> str:
    return keys.archive_part(JOB, "video", format_number(number))


class Simulation:
    """An attempt ends in the step after its start.

    It succeeds, unless `outcomes` has an entry for its job group or for the name of its task.
    """

    def __init__(self) -> None:
        self.store = MemoryStore()
        self.cores = 2
        self.now = 0.0
        # These describe the broadcast JOB, and what live ingest has written for it.
        self.planned = plan_broadcast()
        self.has_tasks = True
        self.is_announced = True
        self.segment_s = 2.0
        self.sent_segments = 0
        self.sent_s = 0.0
        self.indexed = START
        self.packs: list[PackRange] = []

        self.outcomes: dict[str, Outcome | None] = {"assemble": build_success(finished=FINISHED)}
        self.cancelled_attempts_respond = True
        self.canaries_respond = True
        self.stuck_canaries: dict[str, Future[Any]] = {}

        self.started: list[Attempt] = []
        self.latest_requests: dict[str, Request] = {}
        self.cancelled: list[str] = []
        self.log = io.StringIO()
        self.start_driver(generation=5)

    def start_driver(self, generation: int) -> None:
        self.running: list[RunningAttempt] = []
        self.driver = Processor(self, self.store, generation, TIMEOUT_S, TARGET_S)
        self.driver.dispatcher.pool = Mock(submit=self._start)
        self.driver.dispatcher.fleet.pool = Mock(submit=self._start_canary)
        self.driver.loop.pool = InstantPool()

    # The workers

    @property
    def loads(self) -> dict[str, Load]:
        return {"1": Load(self.cores, tasks=0)} if self.cores else {}

    def _start(
        self, run: Callable[[Attempt, Request], None], attempt: Attempt, request: Request
    ) -> None:
        self.started.append(attempt)
        self.latest_requests[attempt.task] = request
        self.running.append(RunningAttempt(run, attempt, request))

    def _find_outcome(self, group: str, task_name: str) -> Outcome | None:
        return self.outcomes.get(group, self.outcomes.get(task_name, build_success()))

    def run(self, group: str, address: str, request: Request) -> Outcome | None:
        outcome = self._find_outcome(group, request["task"]["name"])
        assert outcome
        pack = request.get("pack")
        if pack and outcome["state"] == "done" and not outcome["stages"]:
            self.packs.append(pack)
            end = advance(pack["start"], pack["end_segment"], pack["end_s"])
            return {"archive": end, **outcome}
        return outcome

    def _start_canary(self, run: Callable[..., Any], group: str, address: str) -> Future[Any]:
        if self.canaries_respond:
            return InstantPool().submit(run, group, address)
        return self.stuck_canaries.setdefault(group, Future())

    def run_canary(self, group: str, address: str) -> Outcome | None:
        return build_success()

    def name_worker(self, address: str) -> str:
        return f"i-{address}"

    def cancel(self, group: str) -> None:
        self.cancelled.append(group)
        if canary := self.stuck_canaries.pop(group, None):
            canary.set_result(build_failure("lost", "cancelled through Spark"))
        if self.cancelled_attempts_respond:
            self.outcomes[group] = build_failure("lost", "cancelled through Spark")

    # Ingest

    def submit(self, job: str = JOB) -> None:
        """Adds an open job that has no plan."""
        self.store.objects[keys.submitted(job)] = b"{}"
        self.store.objects[keys.open(job)] = b""

    def add_upload(
        self,
        job: str = JOB,
        *,
        chunks: int = 3,
        owner: str = "ada",
        duration_s: float = 30,
        has_preview: bool = True,
        measurements: Iterable[list[Task]] = (),
    ) -> None:
        """Adds a planned upload. The task `chunk-N` reads block N, and all blocks have arrived."""
        numbers = range(chunks)
        tasks = Tasks(
            measurements=list(measurements),
            chunks=[make_task(f"chunk-{number}", 10 * number, [number]) for number in numbers],
            unchunked=make_task("unchunked", blocks=numbers),
            assemble=make_task("assemble"),
            has_preview=has_preview,
        )

        self.submit(job)
        self.store.objects[keys.plan(job)] = to_json(make_plan(job, owner, duration_s))
        self.store.objects[keys.tasks(job)] = to_json(tasks)
        for number in numbers:
            self.store.objects[Block(job, number).key] = b"x"

    def add_earlier_claim(self) -> None:
        """Makes JOB one whose tasks an earlier driver may have run."""
        self.store.objects[keys.result(JOB)] = to_json(build_claim(JOB, generation=1, stall=None))

    def add_batch_job(
        self, job: str, *, chunks: int = 0, duration_s: float = 10, following: int = 0
    ) -> None:
        """Adds a planned job of a batch, which has no blocks."""
        self.add_upload(job, chunks=chunks, owner="(batch)", duration_s=duration_s)
        plan = json.loads(self.store.objects[keys.plan(job)])
        plan["input"]["block_sha256"] = []
        plan["batch"] = {"id": "1", "following": following}
        plan["destination"] = {"bucket": "site", "prefix": "video/"}
        self.store.objects[keys.plan(job)] = to_json(plan)
        for number in range(chunks):
            del self.store.objects[Block(job, number).key]

    def add_broadcast(self, job: str = JOB) -> None:
        """Adds a broadcast that has no segment yet."""
        plan = make_plan(job, "ada")
        plan["input"] = self.planned
        plan["outputs"] = [{"kind": "hls", "name": "hls"}]
        if self.planned["rows_lookahead_s"] is not None:
            plan["outputs"].append({"kind": "rows", "name": "cars"})
        self.submit(job)
        self.store.objects[keys.plan(job)] = to_json(plan)

    # The clock

    def step(self, seconds: float = 0) -> None:
        """Advances the clock, ends attempts, and steps the driver until it has no responses."""
        self.now += seconds
        for running in list(self.running):
            if self._find_outcome(running.attempt.group, running.attempt.task) is not KEEPS_RUNNING:
                self.running.remove(running)
                running.run(running.attempt, running.request)

        self.step_driver_once()
        while self.driver.loop.responses:
            self.step_driver_once()

    def step_driver_once(self) -> None:
        with contextlib.redirect_stderr(self.log):
            self.driver.step(self.now)

    def run_for(self, seconds: float, step_s: float = 1) -> None:
        for _ in range(round(seconds / step_s)):
            self.step(step_s)

    def run_until(self, condition: Callable[[], object]) -> None:
        deadline = self.now + 400
        while not condition():
            assert self.now < deadline, f"it never happened: {self.log_messages}"
            self.step(1)

    def run_to_end(self, job: str = JOB) -> Any:
        """Runs until the job is over, and returns its result."""
        self.run_until(lambda: self.read_result(job).get("state", "processing") != "processing")
        return self.read_result(job)

    # Observations

    def read_result(self, job: str = JOB) -> Any:
        """Parses the job's result.json. The record is empty if it does not exist."""
        return json.loads(self.store.objects.get(keys.result(job), b"{}"))

    @property
    def started_tasks(self) -> list[str]:
        return [attempt.task for attempt in self.started]

    @property
    def log_messages(self) -> list[str]:
        return [json.loads(line)["message"] for line in self.log.getvalue().splitlines()]

    @property
    def is_demand_known(self) -> bool:
        return self.driver.estimate_demand(self.now) is not None

    @property
    def demand(self) -> Demand:
        demand = self.driver.estimate_demand(self.now)
        assert demand
        return demand

    @property
    def alarm(self) -> str:
        return self.driver.describe_alarm()


class LiveSimulation(Simulation):
    """Also simulates live ingest for the broadcast JOB. Each task takes 1 s."""

    def __init__(
        self,
        rows_lookahead_s: float | None = None,
        transform_lookahead_s: float | None = None,
        **planned: Any,
    ) -> None:
        super().__init__()
        defaults = plan_broadcast(rows_lookahead_s, transform_lookahead_s)
        self.planned = cast(Any, {**defaults, **planned})
        self.add_broadcast()
        self.step()

    def run(self, group: str, address: str, request: Request) -> Outcome | None:
        outcome = super().run(group, address, request)
        assert outcome
        return {**outcome, "spent_s": 1}

    def submit(self, job: str = JOB) -> None:
        """Beside a broadcast, the driver relies on Kafka or the feeder to announce a job."""
        super().submit(job)
        self.driver.discovery.listing_requested.set()

    def name_segment(self, number: int) -> str:
        name_key = keys.original if self.planned["hides_original"] else keys.segment
        return name_key(JOB, format_number(number))

    def send_segments(self, count: int = 1, is_last: bool = False, **fields: Any) -> None:
        """Writes the next segments, and their parts unless there is a transform."""
        has_rows = self.planned["rows_lookahead_s"] is not None
        duration_s = 0 if is_last else self.segment_s
        for number in range(self.sent_segments, self.sent_segments + count):
            segment = make_segment(number, self.sent_s, duration_s, self.has_tasks, has_rows)
            record = to_json({**segment, **fields})
            self.store.objects[self.name_segment(number)] = record + b"\n{}\n\xff"
            if self.is_announced and self.cores and (segment["task"] or segment["rows"]):
                self.driver.deliver_blocks([Block(JOB, number)])

            self.sent_segments += 1
            self.sent_s += duration_s
            is_full = self.sent_s - self.indexed["time_s"] >= self.planned["part_s"]
            if (is_full or is_last) and not self.planned["hides_original"]:
                end = advance(self.indexed, self.sent_segments, self.sent_s)
                part = ArchivePart(start=self.indexed, end=end, start_unix_ms=0, stem="")
                self.store.objects[name_part(self.indexed["part"])] = to_json(part)
                self.indexed = end

    def stream(self, segments: int, step_s: float = 1, **fields: Any) -> None:
        """Sends so many segments in real time."""
        for _ in range(segments):
            self.send_segments(**fields)
            self.run_for(self.segment_s, step_s)

    def list_writes(self, prefix: str = "") -> list[str]:
        """Lists the keys of the writes and listings, which S3 bills alike."""
        billed = [key for method, key in self.store.requests if method in ("put", "list")]
        return [key for key in billed if key.startswith(prefix)]

    @property
    def broadcast(self) -> BroadcastJob:
        job = self.driver.registry.active_jobs[JOB]
        assert isinstance(job, BroadcastJob)
        return job

    @property
    def live(self) -> Any:
        """The record window.json."""
        empty = b'{"first": 0, "segments": []}'
        return json.loads(self.store.objects.get(keys.window(JOB), empty))

    @property
    def window(self) -> range:
        return range(self.live["first"], self.live["first"] + len(self.live["segments"]))

    @property
    def first_renditions(self) -> list[int | None]:
        """The largest rendition of each segment in the window."""
        return [segment.get("first_rendition") for segment in self.live["segments"]]


class CameraSimulation(LiveSimulation):
    """The stream is only recorded, and has a retention. The cluster has no worker."""

    def __init__(self, rows_lookahead_s: float | None = None, **planned: Any) -> None:
        defaults = {"renditions": 1, "target_s": 8, "max_recording_s": 0}
        super().__init__(rows_lookahead_s, None, **defaults | planned)
        self.has_tasks = False
        self.segment_s = 8
        self.cores = 0
