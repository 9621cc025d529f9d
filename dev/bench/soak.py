"""Looks for leaks in a driver that runs for hours, with a broadcast and a clip every 20 s."""

import contextlib
import os
import statistics
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import inputs
import live
from common import HOUR_S, cached, digest, minutes, note, row, table, until
from region import Region, start

DURATION_S = 2 * HOUR_S
CLIP_EVERY_S = 20
# The run is reported in this many periods. The first half is for warming up.
PERIODS = 8
# A figure has levelled off if its median in the last period is at most this multiple of its median
# in the first period of the second half.
MAX_GROWTH = 1.1


class Sample(NamedTuple):
    python_mib: int
    jvm_mib: int
    threads: int
    intermediate_objects: int


def find_driver(region: Region) -> dict[str, Path]:
    """Returns the directories in /proc of the driver's processes, by binary."""
    processes = {}
    for process in Path("/proc").glob("[0-9]*"):
        # The process may have ended, or belong to another user.
        with contextlib.suppress(OSError):
            environment = (process / "environ").read_bytes()
            if b"VP_SLOT=driver-1\0" in environment and bytes(region.state) in environment:
                processes[(process / "comm").read_text().strip()] = process
    return processes


def read_status(process: Path, field: str) -> int:
    _, _, rest = (process / "status").read_text().partition(f"\n{field}:")
    return int(rest.split()[0])


def take_sample(region: Region, driver: dict[str, Path]) -> Sample:
    if not driver["python"].exists():
        sys.exit("bench: the driver has ended; see build/bench/logs/driver-1.log")

    directories = os.walk(region.results / "work")
    return Sample(
        python_mib=read_status(driver["python"], "VmRSS") // 1024,
        jvm_mib=read_status(driver["java"], "VmRSS") // 1024,
        threads=read_status(driver["python"], "Threads") + read_status(driver["java"], "Threads"),
        intermediate_objects=sum(len(files) for _, _, files in directories),
    )


def make_clip(directory: Path) -> None:
    """The video is tiny, because the driver's work depends only on the number of tasks."""
    video = "-f lavfi -i testsrc2=size=160x90:rate=25"
    audio = "-f lavfi -i sine=sample_rate=48000"
    encoder = "-t 16 -c:v libx264 -g 50 -bf 0 -c:a aac"
    inputs.ffmpeg(video, audio, encoder, directory / "clip.mp4")


def find_clip() -> Path:
    return cached("soak", digest(Path(__file__), inputs.key()), make_clip) / "clip.mp4"


@contextlib.contextmanager
def broadcast(region: Region, clip: Path) -> Iterator[str]:
    """Publishes the clip in a loop, and yields the job. No other job may be open."""
    # A copy of so small a video would need no task.
    output = {"name": "hls.m3u8", "kind": "hls", "video": {"copy": False}}
    region.add_recipe("encoded", {"outputs": [output]})
    url = region.json("streams", "create", "soak", "--recipe", "encoded")["rtmp"]
    source = ["-re", "-stream_loop", "-1", "-i", clip]
    command = ["ffmpeg", "-v", "error", "-nostdin", *source, "-c", "copy", "-f", "flv", url]
    with subprocess.Popen(command) as publisher:
        try:
            markers = until("the job exists", lambda: list(region.results.glob("open/*")), 60)
            yield markers[0].name
            if publisher.poll() is not None:
                sys.exit("bench: the broadcast has ended early; see build/bench/logs/")
        finally:
            publisher.kill()
    region.run("streams", "delete", "--yes", "soak")


def report(periods: list[list[Sample]]) -> bool:
    """Prints each period's medians, and returns whether all of them have levelled off."""
    table("the driver until", "Python, MiB", "JVM, MiB", "threads", "intermediate objects")
    medians = []
    for number, samples in enumerate(periods, 1):
        medians.append([statistics.median_high(values) for values in zip(*samples, strict=True)])
        row(minutes(number * len(samples) * CLIP_EVERY_S), *medians[-1])

    pairs = zip(medians[PERIODS // 2], medians[-1], strict=True)
    verdicts = [last <= warm * MAX_GROWTH for warm, last in pairs]
    row("levels off", *("yes" if is_level else "**no**" for is_level in verdicts))
    return all(verdicts)


def check() -> bool:
    """Returns whether nothing keeps growing. Exits if a job fails or the driver ends."""
    clip = find_clip()
    clips_per_period = DURATION_S // CLIP_EVERY_S // PERIODS
    periods: list[list[Sample]] = [[] for _ in range(PERIODS)]

    # With `change`, the region has its own copy of the code, so you can go on editing yours.
    with start(*live.OPTIONS, change=lambda _: None) as region:
        driver = find_driver(region)
        with broadcast(region, clip) as broadcast_job:
            jobs = [broadcast_job]
            begun = time.monotonic()
            for number in range(PERIODS * clips_per_period):
                jobs.append(region.submit(clip))
                time.sleep(max(0, begun + (number + 1) * CLIP_EVERY_S - time.monotonic()))

                sample = take_sample(region, driver)
                periods[number // clips_per_period].append(sample)
                note(str(sample))
            is_level = report(periods)

        for job in jobs:
            region.finish(job)
        note(f"all {len(jobs)} jobs are done")
    return is_level
