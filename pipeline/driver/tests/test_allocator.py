"""How the classes of tasks share the cores."""

from collections import Counter

import pytest

from fakes import build_success, make_plan, make_segment, make_task, plan_broadcast
from vpdriver.control.allocator import Allocator
from vpdriver.control.discovery import DEFAULT_TASKS
from vpdriver.jobs.archiver import START
from vpdriver.jobs.broadcast import BroadcastJob
from vpdriver.jobs.job import Attempt, Job
from vpdriver.jobs.upload import UploadJob
from vpdriver.scheduling.health import WorkerHealth


def make_job(number: int, description: str) -> Job:
    """Builds a job from `OWNER:KIND`.

    A `file` has ten chunks, and `unchunked` is one long task. A `busy` broadcast has ten waiting
    segments, and an `idle` one has none. A `transform` is busy too, and only the rows of nine
    segments are left of `rows`. The first has taken 0.1 s, or 10 s in `slow-rows`. A `camera`
    has segments without tasks.
    """
    owner, kind = description.split(":")
    plan = make_plan(str(number), owner)
    tasks = [make_task(str(index)) for index in range(10)]
    if kind in ("file", "unchunked"):
        return UploadJob(
            plan,
            DEFAULT_TASKS | {"chunks": tasks},
            done=set(),
            has_fallen_back=kind == "unchunked",
            now=0,
        )

    has_rows = kind in ("rows", "slow-rows")
    planned = plan_broadcast(0 if has_rows else None, 0 if kind == "transform" else None)
    broadcast = BroadcastJob(plan, planned, None, False, {"video": START, "rows": START}, now=0)
    for index in range(10):
        broadcast.add_segment(make_segment(index, 2 * index, 2, kind != "camera", has_rows), now=0)
        if has_rows or kind == "idle":
            broadcast.apply_outcome(f"live-{index}", build_success(spent_s=0.1), now=0)
    if has_rows:
        spent_s = 10 if kind == "slow-rows" else 0.1
        broadcast.apply_outcome("rows-0", {**build_success(), "spent_s": spent_s}, now=0)
    return broadcast


def make_jobs(descriptions: str) -> list[Job]:
    return [make_job(*numbered) for numbered in enumerate(descriptions.split())]


def launch(allocator: Allocator, jobs: list[Job], cores: int, now: float) -> list[tuple[Job, str]]:
    started = []
    for job, task in allocator.choose(jobs, cores, now):
        attempt = Attempt(job.id, task["name"], "", now, 1, expected_s=4, worker=WorkerHealth("1"))
        job.running[task["name"]] = [attempt]
        started.append((job, task["name"]))
    return started


@pytest.mark.parametrize(
    ("cores", "jobs", "now", "expected"),
    [
        (4, "a:idle a:idle a:idle a:idle f:file", 0, "ff"),
        (4, "a:idle a:idle a:idle a:idle f:file", 11, "ffff"),
        (4, "a:idle b:idle c:idle d:idle f:file", 0, "f"),
        (4, "a:camera b:camera c:camera d:camera f:file", 0, "ffff"),
        (1, "a:idle f:file", 0, "f"),
        (4, "a:busy", 0, "aaaa"),
        (4, "a:busy b:idle", 0, "aaa"),
        (2, "a:busy f:file", 0, "af"),
        (4, "a:busy a:busy a:busy f:file", 0, "aaff"),
        (4, "a:busy a:busy a:busy b:busy", 0, "aabb"),
        (4, "a:busy b:busy c:busy d:busy f:file", 0, "abcf"),
        (4, "a:idle a:idle w:unchunked w:unchunked", 0, "w"),
        (0, "a:busy f:file", 0, ""),
        (4, "a:transform", 0, "aa"),
        (4, "a:rows", 0, "aaa"),
        (4, "a:rows", 11, "aaaa"),
        (4, "a:rows f:file", 11, "aaff"),
        (4, "a:slow-rows", 11, "aaaa"),
        (4, "a:slow-rows b:slow-rows", 11, "aab"),
        (1, "a:slow-rows", 11, "a"),
        (4, "a:slow-rows b:rows", 9, "bb"),
        (2, "a:slow-rows b:rows", 11, "ab"),
        (3, "a:unchunked b:slow-rows c:slow-rows", 11, "abc"),
        (2, "a:rows b:busy", 0, "bb"),
        (4, "a:rows b:transform", 11, "aabb"),
    ],
)
def test_each_owner_gets_these_cores(cores: int, jobs: str, now: float, expected: str) -> None:
    started = launch(Allocator(), make_jobs(jobs), cores, now)
    assert "".join(sorted(job.owner for job, _ in started)) == expected


def test_with_more_broadcasts_than_cores_owners_take_turns_and_files_keep_a_core() -> None:
    allocator = Allocator()
    jobs = make_jobs("a:busy a:busy a:busy b:busy c:busy f:file")
    running = []
    finished: Counter[str] = Counter()
    for _ in range(60):
        running += launch(allocator, jobs, 2, 0)
        job, task = running.pop(0)
        del job.running[task]
        finished[job.owner] += 1
    assert finished == {"a": 10, "b": 10, "c": 10, "f": 30}
