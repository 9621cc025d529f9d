"""Calculates how many cores each stage can feed whose capacity does not grow with the workers.

Real jobs with tiny frames run through a region whose S3 is delayed, and whose Lambdas have the
concurrency for 500 cores. A stage that needs `item_s` for one item, and handles `at_once` of them,
feeds `at_once / item_s` items a second, and each of those keeps a core busy for its CPU time.
"""

import collections
import contextlib
import json
import os
import re
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import NamedTuple

import inputs
from common import HERE, HOUR_S, note, timed, until
from region import CLIP, Region, start
from results import Ceiling, Figure

sys.path.append(str(HERE / "pipeline/driver"))
from vpdriver.common import capacity  # noqa: E402

CORES = 500
# The Lambdas are sized for the maximum, but only two workers ever run.
LARGE_WORKERS = ("--workers", f"2..{CORES // 2}", "--instance-type", "t3.medium")
DELAYS_MS = (30, 60)
CLIP_S = 10
MAX_RECORDS = capacity.choose_max_records(CORES)
# The largest upload that sends its bytes through Kafka has this many records.
HOUR_RECORDS = 256
TINY_HOUR = "kafka.mp4"
# The driver's CPU time is measured over a batch of this size.
BATCH_ITEMS = 128
# The driver also needs CPU time while no job advances, which is measured for this long.
WAITING_S = 15
# On a large cluster, the control loop's steps take this share of the driver's time.
STEPS_SHARE = 0.2
# The other stages are timed with batches of one item, which do not compete for this computer.
SINGLE_ITEMS = 3
PLANNED_BATCHES = 3
INVOCATION = re.compile(r'invocation succeeded lambda="(\w+)" duration_ms=(\d+)')


class Capacity(NamedTuple):
    item_s: float
    at_once: int


class Usage(NamedTuple):
    """The seconds that the stages have spent on some work."""

    lambdas_s: collections.Counter[str]
    micro_batches_s: list[float]
    feeder_s: float
    driver_cpu_s: float
    wall_s: float


@contextlib.contextmanager
def start_large(delay_ms: int) -> Iterator[Region]:
    delay = ("--s3-delay-ms", str(delay_ms))
    with start("--instances", "processes", *LARGE_WORKERS, *delay) as region:
        region.scale_workers(2, 2)
        yield region


def set_delay(region: Region, delay_ms: int) -> None:
    note(f"each request to S3 takes {delay_ms} ms")
    region.run("dev", "up", "--s3-delay-ms", str(delay_ms), "--no-wait")


def read_driver_cpu_s(region: Region) -> float:
    """All threads of the driver's Python count, although its S3 client can use other cores."""
    script = str(region.state / "images/default/driver/main.py").encode()
    for process in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            if (process / "cmdline").read_bytes().split(b"\0")[1:2] == [script]:
                fields = (process / "stat").read_text().rpartition(")")[2].split()
                user_ticks, system_ticks = fields[11:13]
                return (int(user_ticks) + int(system_ticks)) / os.sysconf("SC_CLK_TCK")
    sys.exit("bench: no driver runs")


def measure_usage(region: Region, work: Callable[[], object]) -> Usage:
    lambda_log = region.state / "logs/lambda.log"
    earlier_invocations = len(INVOCATION.findall(lambda_log.read_text()))
    earlier_lines = len(region.driver_log())
    cpu_before_s = read_driver_cpu_s(region)

    wall_s = timed(work).wall_s

    driver_cpu_s = read_driver_cpu_s(region) - cpu_before_s
    lines = region.driver_log()[earlier_lines:]
    lambdas_s: collections.Counter[str] = collections.Counter()
    for name, duration_ms in INVOCATION.findall(lambda_log.read_text())[earlier_invocations:]:
        lambdas_s[name] += int(duration_ms) / 1000  # type: ignore[assignment]

    def list_times_s(message: str) -> list[float]:
        return [line["elapsed_s"] for line in lines if line["message"] == message]

    feeder_s = sum(list_times_s("batch advanced"))
    return Usage(lambdas_s, list_times_s("batch stored"), feeder_s, driver_cpu_s, wall_s)


def read_concurrency(region: Region) -> dict[str, int]:
    """Reads the deployed stack. One owner gets only their message groups of `ingest`."""
    deployed = json.loads((region.state / "deployed.json").read_text())
    lambdas = {entry["handler"]: entry for entry in deployed["lambdas"]}
    return {
        "register": lambdas["register"]["concurrency"],
        "ingest": int(lambdas["register"]["environment"]["VP_GROUPS_PER_OWNER"]),
        "publish": lambdas["publish"]["concurrency"],
    }


def compute_lambda_capacities(region: Region, usage: Usage, item_count: int) -> dict[str, Capacity]:
    return {
        name: Capacity(usage.lambdas_s[name] / item_count, at_once)
        for name, at_once in read_concurrency(region).items()
    }


def start_batch(region: Region, source: str, *options: str) -> dict:
    destination = f"s3://site/{os.urandom(4).hex()}/"
    command = ["batch", "start", f"s3://archive/{source}/", "--to", destination, "--yes"]
    return json.loads(subprocess.check_output([*region.vpctl, "-o", "json", *command, *options]))


def run_batch(region: Region, source: str) -> None:
    batch = start_batch(region, source, "--recipe", "360p", "--wait")
    if batch["failed"] or not batch["done"]:
        sys.exit(f"bench: the batch has not delivered all clips: {batch}")


def cancel_batches(region: Region, batches: list[dict]) -> None:
    for batch in batches:
        region.run("batch", "cancel", batch["batch"])
    until("the batches have ended", lambda: not any(region.results.glob("open/*")), 300)


def measure_waiting_load(region: Region) -> float:
    """Returns the share of a core that the driver needs during a batch in which no task ends."""
    jobs = region.results / "jobs"
    claim_count = len(list(jobs.glob("*/result.json"))) + capacity.MIN_WINDOW
    batch = start_batch(region, "window", "--recipe", "av1")
    until("all jobs are claimed", lambda: len(list(jobs.glob("*/result.json"))) == claim_count, 300)

    usage = measure_usage(region, lambda: time.sleep(WAITING_S))
    cancel_batches(region, [batch])
    note(f"a waiting driver uses {usage.driver_cpu_s / usage.wall_s:.1%} of a core")
    return usage.driver_cpu_s / usage.wall_s


def compute_driver_s(usage: Usage, waiting_load: float) -> float:
    """Returns for how long the work occupies the driver of a large cluster."""
    work_s = usage.driver_cpu_s - waiting_load * usage.wall_s
    note(f"the driver has used {usage.driver_cpu_s:.1f} s of CPU time in {usage.wall_s:.0f} s")
    # If waiting explains all of it, the whole time is still an upper bound.
    return (work_s if work_s > 0 else usage.driver_cpu_s) / (1 - STEPS_SHARE)


def time_micro_batches_s(region: Region) -> list[float]:
    """Sends an hour's bytes through Kafka, in a clip whose only task waits for all of them."""
    clip = inputs.find_tiny_clip().read_bytes()
    box_size = inputs.find_tiny_hour(TINY_HOUR).stat().st_size - len(clip)
    padding = box_size.to_bytes(4) + b"free" + os.urandom(box_size - 8)

    with tempfile.NamedTemporaryFile(suffix=".mp4") as padded:
        padded.write(clip + padding)
        padded.flush()
        usage = measure_usage(region, lambda: region.finish(region.submit(Path(padded.name))))
    return usage.micro_batches_s


def time_clips(region: Region, waiting_load: float, micro_batch_s: float) -> dict[str, Capacity]:
    many = measure_usage(region, lambda: run_batch(region, "many"))
    few = measure_usage(region, lambda: [run_batch(region, "one") for _ in range(SINGLE_ITEMS)])

    stages = compute_lambda_capacities(region, few, SINGLE_ITEMS)
    # A clip has one empty record, which takes no longer than a full one of the hour.
    stages["Kafka's intake"] = Capacity(micro_batch_s, MAX_RECORDS)
    stages["driver"] = Capacity(compute_driver_s(many, waiting_load) / BATCH_ITEMS, 1)
    stages["feeder"] = Capacity(few.feeder_s / SINGLE_ITEMS, capacity.FEEDER_THREADS)
    return stages


def time_hours(region: Region, waiting_load: float, intake_s: float) -> dict[str, Capacity]:
    video = inputs.find_tiny_hour(TINY_HOUR)
    hour = measure_usage(region, lambda: region.finish(region.submit(video)))

    stages = compute_lambda_capacities(region, hour, item_count=1)
    stages["Kafka's intake"] = Capacity(intake_s, MAX_RECORDS // HOUR_RECORDS)
    stages["driver"] = Capacity(compute_driver_s(hour, waiting_load), 1)
    return stages


def measure() -> list[Ceiling]:
    ceilings = []
    with start_large(DELAYS_MS[0]) as region:
        tiny_clip = inputs.find_tiny_clip()
        region.create_library(tiny_clip, "many", BATCH_ITEMS)
        region.create_library(tiny_clip, "one", 1)
        region.create_library(CLIP, "window", capacity.MIN_WINDOW)
        waiting_load = measure_waiting_load(region)

        real_job = region.submit(CLIP)
        region.finish(real_job)
        clip_cpu_s = region.record(real_job, "closed")["cpu_s"]
        note(f"a real clip takes {clip_cpu_s:.1f} s of CPU time")

        for delay_ms in DELAYS_MS:
            set_delay(region, delay_ms)
            micro_batches_s = time_micro_batches_s(region)
            clips = time_clips(region, waiting_load, max(micro_batches_s))
            hours = time_hours(region, waiting_load, sum(micro_batches_s))
            for work, cpu_s, stages in [
                ("A batch of clips of 10 s", clip_cpu_s, clips),
                ("Uploads of an hour", clip_cpu_s * HOUR_S / CLIP_S, hours),
            ]:
                for stage, (item_s, at_once) in stages.items():
                    cores = at_once / item_s * cpu_s
                    ceilings.append(Ceiling(work, stage, delay_ms, item_s, at_once, cores))
    return ceilings


def measure_planning_rate(region: Region) -> float:
    """Returns the items that are planned in a second, while no worker needs the CPU."""
    jobs = region.results / "jobs"
    earlier_plans = set(jobs.glob("*/plan.json"))
    batches = [start_batch(region, "window") for _ in range(PLANNED_BATCHES)]

    def list_plans() -> set[Path]:
        return set(jobs.glob("*/plan.json")) - earlier_plans

    item_count = PLANNED_BATCHES * capacity.MIN_WINDOW
    until("all items are planned", lambda: len(list_plans()) == item_count, 300, every_s=1)
    began_at = min(plan.with_name("submitted.json").stat().st_mtime for plan in list_plans())
    ended_at = max(plan.stat().st_mtime for plan in list_plans())

    cancel_batches(region, batches)
    return item_count / (ended_at - began_at)


def measure_planning() -> list[Figure]:
    with start_large(delay_ms=0) as region:
        region.create_library(CLIP, "window", capacity.MIN_WINDOW)
        region.scale_workers(0, 0)
        # The first run only warms the Lambdas' processes.
        measure_planning_rate(region)
        undelayed = measure_planning_rate(region)
        set_delay(region, DELAYS_MS[-1])
        delayed = measure_planning_rate(region)

    title = f"Items of a batch that are planned in a second, at {DELAYS_MS[-1]} ms"
    return [Figure(title, "items", delayed, "the same without a delay", undelayed)]
