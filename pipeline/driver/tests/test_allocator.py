"""How broadcasts and files share the cores."""

from collections import Counter

import pytest

from test_processor import make_task
from vpdriver.allocator import Allocator
from vpdriver.broadcast import Broadcast
from vpdriver.job import Attempt, Job
from vpdriver.processor import UNCHUNKED


def make_job(number, description):
    """`description`: OWNER:KIND. A `busy` broadcast has ten segments that wait, an `idle` none."""
    owner, kind = description.split(":")
    plan = {"job": str(number), "owner": owner}
    tasks = [make_task(str(index)) for index in range(10)]
    if kind in ("file", "whole"):
        return Job(plan, UNCHUNKED | {"ranges": tasks}, set(), kind == "whole", 0)

    broadcast = Broadcast(plan, UNCHUNKED, None, 0)
    if kind == "busy":
        for task in tasks:
            broadcast.add({"task": task, "durations": {"video_s": 2, "audio_s": 2}, "notes": []})
    return broadcast


def make_jobs(descriptions):
    return [make_job(*numbered) for numbered in enumerate(descriptions.split())]


def launch(allocator, jobs, cores, now):
    started = []
    for job, task in allocator.choose(jobs, cores, now):
        job.running[task["name"]] = [Attempt(job.name, task["name"], "", now, 1)]
        started.append((job, task["name"]))
    return started


@pytest.mark.parametrize(
    ("cores", "jobs", "now", "wanted"),
    [
        (4, "a:idle a:idle a:idle a:idle f:file", 0, "ff"),
        (4, "a:idle a:idle a:idle a:idle f:file", 11, "ffff"),
        (4, "a:idle b:idle c:idle d:idle f:file", 0, "f"),
        (1, "a:idle f:file", 0, "f"),
        (4, "a:busy", 0, "aaaa"),
        (4, "a:busy b:idle", 0, "aaa"),
        (2, "a:busy f:file", 0, "af"),
        (4, "a:busy a:busy a:busy f:file", 0, "aaff"),
        (4, "a:busy a:busy a:busy b:busy", 0, "aabb"),
        (4, "a:busy b:busy c:busy d:busy f:file", 0, "abcf"),
        (4, "a:idle a:idle w:whole w:whole", 0, "w"),
        (0, "a:busy f:file", 0, ""),
    ],
)
def test_each_owner_gets_these_cores(cores, jobs, now, wanted):
    started = launch(Allocator(), make_jobs(jobs), cores, now)
    assert "".join(sorted(job.owner for job, _ in started)) == wanted


def test_with_more_broadcasts_than_cores_owners_take_turns_and_files_keep_a_core():
    allocator = Allocator()
    jobs = make_jobs("a:busy a:busy a:busy b:busy c:busy f:file")
    running = []
    finished = Counter()
    for _ in range(60):
        running += launch(allocator, jobs, 2, 0)
        job, task = running.pop(0)
        del job.running[task]
        finished[job.owner] += 1
    assert finished == {"a": 10, "b": 10, "c": 10, "f": 30}
