"""Measures how long a running job waits after an instance is terminated through EC2."""

import time
from collections.abc import Callable
from typing import NamedTuple

import live
from common import SAMPLES, note, row, spread, table, until
from region import Region, start

# Together, these keep one worker busy for longer than any recovery takes.
VIDEOS = [SAMPLES / "clip-90s.mp4"] * 2


class Figure(NamedTuple):
    title: str
    # This terminates an instance, and returns the time of the recovery in milliseconds.
    measure: Callable[[Region], float]
    # The targets are in seconds, by the kind of instances.
    targets_s: dict[str, int]


def wait_for_next_task(region: Region, after_ms: float) -> float:
    """Returns the Unix time in milliseconds at which a worker began its next successful task."""

    def find_starts() -> list[float]:
        finished = [line for line in region.driver_log() if line["message"] == "task done"]
        starts = [line["time_unix_ms"] - line["spent_s"] * 1000 for line in finished]
        return [start_ms for start_ms in starts if start_ms > after_ms]

    return min(until("a task has run", find_starts, 300, every_s=1))


def time_next_task(region: Region, role: str) -> float:
    terminated_ms = time.time() * 1000
    report = region.json("drill", "--role", role)

    # A task that the old instance still managed to start does not count.
    fenced_ms = terminated_ms + report["fenced_ms"]
    return wait_for_next_task(region, fenced_ms) - terminated_ms


def time_quorum_members(region: Region) -> float:
    slots = region.json("status")["slots"]

    def find_holders(role: str) -> set[str]:
        return {slot["instance"] for slot in slots if slot["role"] == role}

    # The driver's node is spared, because the job would stop with it and leave the CPU idle.
    nodes = (find_holders("kafka") & find_holders("zookeeper")) - find_holders("driver")
    moves = region.json("drill", min(nodes))["slots"]
    members = [move for move in moves if move["slot"].startswith(("kafka-", "zookeeper-"))]
    return max(move["healthy_ms"] for move in members)


FIGURES = [
    Figure(
        "the driver → the next task starts",
        lambda region: time_next_task(region, "driver"),
        {"processes": 20, "machines": 45},
    ),
    Figure(
        "the only worker → the next task starts",
        lambda region: time_next_task(region, "spark-worker"),
        {"processes": 20, "machines": 35},
    ),
    Figure(
        "a broker and a ZooKeeper server → both are healthy",
        time_quorum_members,
        {"processes": 20, "machines": 35},
    ),
]


def measure_during_job(region: Region, figure: Figure) -> float:
    jobs = [region.submit(video) for video in VIDEOS]
    wait_for_next_task(region, time.time() * 1000)

    elapsed_ms = figure.measure(region)
    note(f"{figure.title}: {elapsed_ms / 1000:.1f} s")

    for job in jobs:
        region.discard(job)
    region.settle()
    return elapsed_ms


def time_recording(region: Region) -> float:
    """Returns the seconds from the start of a disturbed broadcast until it has its recording."""
    _, job = live.follow(region, "resume", duration_s=60, fail_at_s=20)
    return region.finish(job)


def measure(instances: str, turns: int) -> None:
    """Prints each figure for a region whose `instances` are `processes` or `machines`."""
    with start("--instances", instances, "--workers", "1") as region:
        table(f"{instances}: from the termination of the instance with", "measured", "target")
        for figure in FIGURES:
            times_ms = [measure_during_job(region, figure) for _ in range(turns)]
            row(figure.title, spread(times_ms), f"≤ {figure.targets_s[instances]} s")

        print(
            "\nA broadcast of 60 s whose only worker was terminated had its recording "
            f"{time_recording(region):.0f} s after it began."
        )
