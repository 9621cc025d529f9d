"""Follows the workers through a burst of videos, for the chart in docs/operating/scaling.md."""

import sys
import time
from concurrent.futures import Future, ThreadPoolExecutor

from chart import Sample
from region import CLIP, Region, has_workers, healthy_workers, start, workers

BURST = 20
LIMIT_S = 1200

Hashes = dict[str, str]


def transcode(region: Region, count: int) -> list[Hashes]:
    jobs = region.json("submit", *[str(CLIP)] * count, "--wait")
    return [{output["name"]: output["sha256"] for output in job["outputs"]} for job in jobs]


def record_samples(region: Region, burst: Future[list[Hashes]]) -> list[Sample]:
    """Returns once one worker is left. A sample lasts until the next, so equal ones are dropped."""
    begun = time.monotonic()
    samples: list[Sample] = []
    while (at_s := round(time.monotonic() - begun)) < LIMIT_S:
        status = region.json("status")
        group = workers(status)
        work_s = group["demand"] and group["demand"]["work_s"]
        sample = Sample(at_s, work_s, group["size"], healthy_workers(status))
        if not samples or sample != samples[-1]._replace(at_s=at_s):
            samples.append(sample)

        if burst.done() and has_workers(status, 1):
            return [*samples, sample._replace(at_s=at_s + 5)]
        time.sleep(2)
    sys.exit(f"bench: the burst has not ended after {LIMIT_S} s")


def measure() -> list[Sample]:
    """Exits if scaling has interrupted a task or changed a result."""
    with start("--instances", "processes", "--workers", "1") as region:
        (expected,) = transcode(region, 1)
        region.scale_workers(1, 4)
        with ThreadPoolExecutor() as pool:
            burst = pool.submit(transcode, region, BURST)
            samples = record_samples(region, burst)
        failures = [line for line in region.driver_log() if line["message"] == "task failed"]

    if failures:
        sys.exit(f"bench: scaling has interrupted tasks: {failures}")
    if not expected or burst.result() != [expected] * BURST:
        sys.exit("bench: the results differ from those of a cluster that does not scale")
    return samples
