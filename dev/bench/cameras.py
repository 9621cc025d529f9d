"""Checks what streams cost in S3 requests and CPU time, and that nothing grows with age."""

import contextlib
import os
import re
import statistics
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import inputs
import live
import soak
from common import SAMPLES, cached, digest, minutes, note, row, table, until
from region import ROWS_FILE, Region, start

# The first parts are not deleted yet, and the JVMs still compile.
WARM_UP_S = 60
MEASURED_S = 120
RECORDED_CAMERAS = 8
# A line of the S3 server's log. A listing is a GET of a bucket, without a key.
WRITE_OR_LISTING = re.compile(r"\| (PUT|POST) \||\| GET \| /[^/ ]+/? \|")
# The cluster writes these without any stream too, and only the emulator lists a job's result.
UNRELATED = re.compile(r"/status\.json|/history\.json|/logs/|prefix=\S*result\.json")
# The emulator's services, and the Lambdas that it runs, are no part of a cluster.
INSTANCE_VARIABLE = b"VP_INSTANCE_ROOT="

SOAK_S = 1800
SOAK_CAMERAS = 4
SOAK_PART_S = 6
SOAK_KEEP_S = 120
SOAK_PERIODS = 6
SAMPLE_EVERY_S = 10


class Limit(NamedTuple):
    title: str
    value: float
    most: float


class Sample(NamedTuple):
    driver_mib: int
    ingest_mib: int
    workers_mib: int
    objects: int
    requests: int


def make_clip(directory: Path) -> None:
    video = "-vf scale=1920:1080 -r 25 -c:v libx264 -preset veryfast -g 50 -sc_threshold 0 -bf 0"
    rate = "-b:v 4M -maxrate 4M -bufsize 4M -x264-params nal-hrd=cbr"
    options = f"-t 8 {video} {rate} -c:a aac -ac 1"
    inputs.ffmpeg("-i", SAMPLES / "clip-10s.mp4", options, directory / "clip.mp4")


def find_camera_clip() -> Path:
    return cached("camera", digest(Path(__file__), inputs.key()), make_clip) / "clip.mp4"


def add_recipes(region: Region) -> None:
    region.add_rows_recipe("light", live.LIGHT_FUNCTION)
    video = {"name": "hls.m3u8", "kind": "hls"}
    rows = {"name": ROWS_FILE, "kind": "rows", "function": "light"}
    region.add_recipe("recorded", {"live_video": "copy", "outputs": [video]})
    region.add_recipe("analysed", {"live_video": "copy", "outputs": [rows]})


@contextlib.contextmanager
def publish(region: Region, clip: Path, recipes: list[str], keep_s: int) -> Iterator[None]:
    """Sends the clip in a loop to one stream for each recipe. Exits if a publisher ends."""
    with contextlib.ExitStack() as stack:
        stack.callback(until, "all jobs end", lambda: not any(region.results.glob("open/*")), 300)
        publishers = []
        for recipe in recipes:
            options = ["--recipe", recipe, "--keep", f"{keep_s}s"]
            stream = region.json("streams", "create", "camera", *options)
            stack.callback(region.run, "streams", "delete", "--yes", stream["id"])

            source = ["-re", "-stream_loop", "-1", "-i", str(clip)]
            command = [*inputs.FFMPEG, *source, "-c", "copy", "-f", "flv", stream["rtmp"]]
            publishers.append(stack.enter_context(subprocess.Popen(command)))
            stack.callback(publishers[-1].kill)

        yield
        if any(publisher.poll() is not None for publisher in publishers):
            sys.exit("bench: a broadcast has ended early; see build/bench/logs/")


def count_requests(region: Region) -> int:
    """Counts the writes and listings so far, which cost twelve times as much as reads."""
    lines = (region.state / "logs/s3.log").read_text().splitlines()
    return sum(bool(WRITE_OR_LISTING.search(line)) for line in lines if not UNRELATED.search(line))


def list_processes(region: Region, variable: bytes) -> Iterator[Path]:
    for process in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            environment = (process / "environ").read_bytes()
            if variable in environment and bytes(region.state) in environment:
                yield process


def count_cpu_s(region: Region) -> float:
    """Sums the CPU time of all instances' processes, including their ended children."""
    ticks = 0
    for process in list_processes(region, INSTANCE_VARIABLE):
        with contextlib.suppress(OSError):
            fields = (process / "stat").read_text().rpartition(")")[2].split()
            ticks += sum(map(int, fields[11:15]))
    return ticks / os.sysconf("SC_CLK_TCK")


class Use(NamedTuple):
    requests_per_minute: float
    cores: float


def measure_use(region: Region) -> Use:
    time.sleep(WARM_UP_S)
    requests = count_requests(region)
    cpu_s = count_cpu_s(region)

    time.sleep(MEASURED_S)
    new_requests = count_requests(region) - requests
    return Use(60 * new_requests / MEASURED_S, (count_cpu_s(region) - cpu_s) / MEASURED_S)


def measure_streams(region: Region, clip: Path, recipes: list[str]) -> Use:
    with publish(region, clip, recipes, keep_s=WARM_UP_S):
        use = measure_use(region)
        jobs = [marker.name for marker in region.results.glob("open/*")]
        for job in jobs:
            archived_s = region.record(job, "result")["archive"]["video"]["time_s"]
            if archived_s < MEASURED_S - 1:
                sys.exit(f"bench: job {job} has archived only {archived_s:.0f} s")
    note(f"{recipes}: {use}")

    def have_expired() -> bool:
        return not any(any(region.results.glob(f"jobs/{job}/*")) for job in jobs)

    # The requests that delete these broadcasts would count towards the next measurement.
    until("the broadcasts expire", have_expired, 300)
    return use


def check_costs() -> bool:
    """Returns whether all figures are within their limits. The CPU includes the idle cluster's."""
    small_clip = soak.find_clip()
    camera_clip = find_camera_clip()
    with start(*live.OPTIONS) as region:
        region.set_limits(streams=RECORDED_CAMERAS)
        region.transcode_clip()
        delays_s = live.follow_rows(region)

        add_recipes(region)
        function = measure_streams(region, small_clip, ["light"])
        camera = measure_streams(region, camera_clip, ["recorded"])
        cameras = measure_streams(region, camera_clip, RECORDED_CAMERAS * ["recorded"])

    running_s = live.find_p95(delays_s[live.START_UP_S * live.RATE :])
    limits = [
        Limit(
            "S3 writes and listings a minute, with a function", function.requests_per_minute, 250
        ),
        Limit("the same for a recorded camera", camera.requests_per_minute, 100),
        Limit("cores for eight recorded cameras of 1080p", cameras.cores, 1),
        Limit("seconds from a frame to its row, 95th percentile", running_s, 4.5),
        Limit("seconds to the first row", delays_s[0], 7),
    ]
    table("figure", "measured", "limit")
    for title, value, most in limits:
        row(title, f"{value:.3g}" if value <= most else f"**{value:.3g}**", most)
    return all(value <= most for _, value, most in limits)


def measure_memory_mib(region: Region, slot: str, names: set[str]) -> int:
    total_kib = 0
    for process in list_processes(region, f"VP_SLOT={slot}".encode()):
        with contextlib.suppress(OSError, IndexError):
            if (process / "comm").read_text().strip() in names:
                total_kib += soak.read_status(process, "VmRSS")
    return total_kib // 1024


def take_sample(region: Region) -> Sample:
    requests = count_requests(region)
    time.sleep(SAMPLE_EVERY_S)
    return Sample(
        driver_mib=measure_memory_mib(region, "driver", {"python", "java"}),
        ingest_mib=measure_memory_mib(region, "live", {"vp-live", "vp-receiver", "ffmpeg"}),
        workers_mib=measure_memory_mib(region, "spark-worker", {"vp-worker", "java"}),
        objects=sum(len(files) for _, _, files in os.walk(region.results)),
        requests=(count_requests(region) - requests) * 60 // SAMPLE_EVERY_S,
    )


def check_growth() -> bool:
    """Returns whether every figure has levelled off after the first half of the run."""
    clip = soak.find_clip()
    table("until", "driver, MiB", "ingest, MiB", "workers, MiB", "objects", "requests a minute")
    means: list[list[float]] = []
    with start(*live.OPTIONS, change=lambda _: None) as region:
        region.set_limits(streams=SOAK_CAMERAS, part_s=SOAK_PART_S)
        add_recipes(region)
        with publish(region, clip, SOAK_CAMERAS // 2 * ["recorded", "analysed"], SOAK_KEEP_S):
            for period in range(1, SOAK_PERIODS + 1):
                count = SOAK_S // SOAK_PERIODS // SAMPLE_EVERY_S
                samples = [take_sample(region) for _ in range(count)]
                means.append([statistics.mean(values) for values in zip(*samples, strict=True)])
                row(minutes(period * SOAK_S / SOAK_PERIODS), *map(round, means[-1]))

    pairs = zip(means[SOAK_PERIODS // 2], means[-1], strict=True)
    verdicts = [last <= warm * soak.MAX_GROWTH for warm, last in pairs]
    row("levels off", *("yes" if is_level else "**no**" for is_level in verdicts))
    return all(verdicts)
