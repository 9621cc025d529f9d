"""Measures batches: their cost against plain ffmpeg, their size, and their effect on an upload."""

import os
import shutil
import statistics
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

import inputs
import soak
from common import note, row, table, timed, until
from region import CLIP, Region

# All clips are equal, so plain ffmpeg transcodes only this many, both before and after the batch,
# and its times are scaled up.
PLAIN_CLIPS = 12
SMALL_BATCH = 100
LARGE_BATCH = 100_000
# Requests are counted while this many videos are transcoded.
OBSERVED_VIDEOS = 10
# The local S3 server reads a whole directory for each page of a listing, which AWS does not.
CLIPS_PER_DIRECTORY = 1000
# ext4 allows 65,000 links to a file.
LINKS_PER_FILE = 50_000


class Load(NamedTuple):
    first_result_s: float
    requests_per_video: float
    driver: soak.Sample


def create_library(region: Region, prefix: str, clips: int) -> None:
    """Links an uploaded clip into the bucket `archive`. Its job also warms the workers."""
    job = region.submit(CLIP)
    region.finish(job)
    submitted = region.record(job, "submitted")
    # Unlike the sample, this file has its ETag in an extended attribute.
    uploaded = region.state / "s3" / submitted["bucket"] / submitted["key"]

    note(f"creating {clips:,} objects")
    for number in range(clips):
        directory = region.state / "s3/archive" / prefix / f"{number // CLIPS_PER_DIRECTORY:03}"
        directory.mkdir(parents=True, exist_ok=True)
        path = directory / f"{number:06}.mp4"
        if number % LINKS_PER_FILE == 0:
            original = shutil.copy2(uploaded, path)
        else:
            os.link(original, path)
    os.sync()


def start_batch(region: Region, prefix: str, *options: str) -> dict:
    locations = [f"s3://archive/{prefix}/", "--to", f"s3://site/{prefix}/"]
    return region.json("batch", "start", *locations, "--yes", *options)


def cancel_batch(region: Region, batch: str) -> None:
    region.run("batch", "cancel", batch)
    report = region.json("batch", "show", batch, "--wait")
    if report["failed"] or report["state"] != "cancelled":
        sys.exit(f"bench: the batch did not run cleanly until it was cancelled: {report}")


def count_delivered(region: Region, prefix: str) -> int:
    """Looks into the directory of the bucket `site`, which causes no request."""
    return len(list((region.state / "s3/site" / prefix).glob("*/*/video.mp4")))


def run_plain_ffmpeg() -> None:
    """Keeps two ffmpeg running, as `xargs -P2` does."""

    def transcode(clip: Path) -> None:
        with tempfile.TemporaryDirectory() as directory:
            inputs.plain_ffmpeg(clip, Path(directory))

    with ThreadPoolExecutor(2) as pool:
        list(pool.map(transcode, [CLIP] * PLAIN_CLIPS))


def compare_with_ffmpeg(region: Region, clips: int) -> None:
    create_library(region, "clips", clips)
    before_s = timed(run_plain_ffmpeg)
    batch_times_s = timed(start_batch, region, "clips", "--wait")
    after_s = timed(run_plain_ffmpeg)
    note(f"ffmpeg took {before_s[0]:.1f} s before the batch, and {after_s[0]:.1f} s after it")
    pairs_s = zip(before_s, after_s, strict=True)
    plain_times_s = [statistics.mean(pair_s) * clips / PLAIN_CLIPS for pair_s in pairs_s]

    delivered = count_delivered(region, "clips")
    if delivered != clips:
        sys.exit(f"bench: the batch has delivered {delivered} of {clips} clips")

    plain_title = f"two ffmpeg at a time, scaled up from {2 * PLAIN_CLIPS} clips"
    table(f"{clips} clips of 10 s", plain_title, "a batch", "ratio", "target")
    titles = ("time", "CPU time")
    for title, plain_s, batch_s in zip(titles, plain_times_s, batch_times_s, strict=True):
        row(title, f"{plain_s:.0f} s", f"{batch_s:.0f} s", f"{batch_s / plain_s:.2f}×", "≤ 1.25×")


def start_and_observe(region: Region, clips: int) -> tuple[str, Load]:
    """Returns the id of a new batch, which keeps running, and the load that it causes."""
    prefix = f"size-{clips}"
    create_library(region, prefix, clips)

    def wait_for_results(count: int) -> None:
        until(f"{count} clips are delivered", lambda: count_delivered(region, prefix) >= count, 300)

    begun = time.monotonic()
    batch = start_batch(region, prefix)["batch"]
    note(f"`batch start` took {time.monotonic() - begun:.1f} s")
    wait_for_results(1)
    first_result_s = time.monotonic() - begun

    # The log does not say who sent a request, so the driver's are counted with all others.
    with open(region.state / "logs/s3.log") as log:
        log.seek(0, os.SEEK_END)
        wait_for_results(1 + OBSERVED_VIDEOS)
        requests = sum("| vgw |" in line for line in log)

    driver = soak.take_sample(region, soak.find_driver(region))
    return batch, Load(first_result_s, requests / OBSERVED_VIDEOS, driver)


def compare_sizes(region: Region, turns: int) -> None:
    """Runs the beginning of a small and of a large batch, and uploads clips during the latter."""
    batch, small = start_and_observe(region, SMALL_BATCH)
    cancel_batch(region, batch)
    alone_s = statistics.median(region.transcode_clip() for _ in range(turns))

    batch, large = start_and_observe(region, LARGE_BATCH)
    during_s = statistics.median(region.transcode_clip() for _ in range(turns))
    cancel_batch(region, batch)

    columns = ("the region's requests to S3 per video", "the driver's Python", "its JVM")
    table("objects in a batch", "first result", *columns)
    for clips, load in ((SMALL_BATCH, small), (LARGE_BATCH, large)):
        memory = (f"{load.driver.python_mib} MiB", f"{load.driver.jvm_mib} MiB")
        row(f"{clips:,}", f"{load.first_result_s:.1f} s", round(load.requests_per_video), *memory)
    row("target", "≤ 30 s", "equal", "equal", "equal")

    table("an upload of 10 s alone", "during the large batch", "difference", "target")
    row(f"{alone_s:.1f} s", f"{during_s:.1f} s", f"{during_s - alone_s:+.1f} s", "≤ 10 s")
