"""Checks what streams cost in S3 requests and CPU time, and that nothing grows with age."""

import contextlib
import json
import math
import os
import statistics
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import billing
import inputs
import live
import soak
import viewers
from common import SAMPLES, Limit, cached, check_limits, digest, minutes, note, row, table, until
from region import ROWS_FILE, Region, start

# The first part is deleted about 80 s after the start, and then one each minute.
KEEP_S = 15
WARM_UP_S = 40
# Two parts are written and deleted in this time.
MEASURED_S = 120
# This is enough for what does not depend on the parts.
SHORT_S = 30
RECORDED_CAMERAS = 8
VIEWERS = 10
# The emulator's services, and the Lambdas that it runs, are no part of a cluster.
INSTANCE_VARIABLE = b"VP_INSTANCE_ROOT="

SOAK_S = 1800
SOAK_CAMERAS = 4
SOAK_PART_S = 6
SOAK_KEEP_S = 120
SOAK_PERIODS = 6
SAMPLE_EVERY_S = 10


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


def add_camera_recipe(region: Region) -> None:
    video = {"name": "hls.m3u8", "kind": "hls"}
    region.add_recipe("recorded", {"live_video": "copy", "outputs": [video]})


def add_analysis_recipe(region: Region) -> None:
    region.add_rows_recipe("light", live.LIGHT_FUNCTION)
    rows = {"name": ROWS_FILE, "kind": "rows", "function": "light"}
    region.add_recipe("analysed", {"live_video": "copy", "outputs": [rows]})


def list_open_jobs(region: Region) -> set[str]:
    return {marker.name for marker in region.results.glob("open/*")}


@contextlib.contextmanager
def publish(region: Region, clip: Path, recipes: list[str], keep_s: int) -> Iterator[None]:
    """Sends the clip in a loop to one stream for each recipe. Exits if a publisher ends."""
    with contextlib.ExitStack() as stack:
        other_jobs = list_open_jobs(region)
        stack.callback(until, "their jobs end", lambda: list_open_jobs(region) <= other_jobs, 300)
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
    requests: billing.Requests
    duration_s: float
    cores: float

    @property
    def writes_and_listings_per_minute(self) -> float:
        return 60 * self.requests.writes_and_listings.total() / self.duration_s

    @property
    def reads_per_minute(self) -> float:
        return 60 * self.requests.reads / self.duration_s


def measure_use(region: Region, duration_s: float) -> Use:
    requests = billing.count_requests(region)
    cpu_s = count_cpu_s(region)

    time.sleep(duration_s)
    cores = (count_cpu_s(region) - cpu_s) / duration_s
    return Use(billing.count_requests(region).since(requests), duration_s, cores)


def measure_stream(region: Region) -> Use:
    """Measures the only stream, which has just begun. Exits if it is not archived."""
    time.sleep(WARM_UP_S)
    use = measure_use(region, MEASURED_S)
    note(f"one stream: {use}")

    # The parts themselves may have expired.
    kinds = use.requests.writes_and_listings
    if not any(kind.startswith("PUT archive/N/parts/video/") for kind in kinds):
        sys.exit("bench: no part of the stream was archived; see build/bench/logs/")
    return use


def measure_stored_bytes_per_s(region: Region, job: str) -> float:
    segments = until("a segment is stored", lambda: region.list_segments(job), 60)
    content = segments[-1].read_bytes()
    return len(content) / json.loads(content.partition(b"\n")[0])["duration_s"]


def count_added_per_minute(alone: Use, watched: Use) -> float:
    """Counts the writes and listings that exceed what the stream makes without viewers."""
    added = 0
    for kind, count in watched.requests.writes_and_listings.items():
        usual = alone.requests.writes_and_listings[kind] * watched.duration_s / alone.duration_s
        # A periodic request falls into an interval once more or less, depending on its phase.
        allowed = math.ceil(usual) + 1 if usual else 0
        if count > allowed:
            note(f"with viewers, there are {count} instead of {usual:.1f} times {kind}")
            added += count - round(usual)
    return 60 * added / watched.duration_s


def check_camera() -> bool:
    """Returns whether a recorded camera's price, requests and CPU time are within their limits."""
    clip = find_camera_clip()
    with start(*live.OPTIONS) as region:
        region.set_limits(streams=RECORDED_CAMERAS)
        add_camera_recipe(region)
        client = viewers.Client(region)

        with publish(region, clip, ["recorded"], KEEP_S):
            alone = measure_stream(region)
            [job] = list_open_jobs(region)
            stored_bytes_per_s = measure_stored_bytes_per_s(region, job)

            subjects = [f"jobs/{job}", f"streams/{region.record(job, 'submitted')['stream']}"]
            with viewers.watch(client, VIEWERS // 2 * subjects):
                watched = measure_use(region, SHORT_S)
            note(f"with viewers: {watched}")

            with publish(region, clip, (RECORDED_CAMERAS - 1) * ["recorded"], KEEP_S):
                time.sleep(SHORT_S / 2)
                all_cameras = measure_use(region, 2 * SHORT_S)
                recorded = [job for job in list_open_jobs(region) if region.list_segments(job)]
                if len(recorded) < RECORDED_CAMERAS:
                    sys.exit(f"bench: only {len(recorded)} cameras are recorded")

        # This comes last, because JVMs that still compile would make the cameras look cheap.
        until("the broadcasts expire", lambda: not any(region.results.glob("jobs/*/*")), 300)
        idle = measure_use(region, SHORT_S)
        note(f"idle: {idle}")

    cores = all_cameras.cores - idle.cores
    writes = alone.writes_and_listings_per_minute - idle.writes_and_listings_per_minute
    sent_bytes_per_s = clip.stat().st_size / inputs.measure_duration_s(clip)
    camera = billing.Camera(
        writes_and_listings_per_minute=writes,
        reads_per_minute=max(0, alone.reads_per_minute - idle.reads_per_minute),
        sent_bytes_per_s=sent_bytes_per_s,
        # The clip reaches its bitrate with filler data, which vp may drop but a camera lacks.
        stored_bytes_per_s=max(stored_bytes_per_s, sent_bytes_per_s),
        cores=cores / RECORDED_CAMERAS,
    )
    note(str(camera))
    dollars = billing.calculate_dollars(camera)
    table("a recorded camera of 4 Mbit/s", "$ a month")
    for item, price in dollars.items():
        row(item, f"{price:.2f}")

    return check_limits(
        Limit("dollars a month for a recorded camera", sum(dollars.values()), 25),
        Limit("its S3 writes and listings a minute, beyond the idle cluster", writes, 25),
        Limit("those that ten viewers add", count_added_per_minute(alone, watched), 0),
        Limit("cores for eight such cameras of 1080p, beyond the idle cluster", cores, 0.3),
    )


def check_function() -> bool:
    """Returns whether the requests and the delays of a function's rows are within their limits."""
    clip = soak.find_clip()
    with start(*live.OPTIONS) as region:
        region.transcode_clip()
        delays_s = live.follow_rows(region)
        with publish(region, clip, ["light"], KEEP_S):
            writes = measure_stream(region).writes_and_listings_per_minute

    running_s = live.find_p95(delays_s[live.START_UP_S * live.RATE :])
    return check_limits(
        Limit("S3 writes and listings a minute, with a function", writes, 250),
        Limit("seconds from a frame to its row, 95th percentile", running_s, 4.5),
        Limit("seconds to the first row", delays_s[0], 7),
    )


def measure_memory_mib(region: Region, slot: str, names: set[str]) -> int:
    total_kib = 0
    for process in list_processes(region, f"VP_SLOT={slot}".encode()):
        with contextlib.suppress(OSError, IndexError):
            if (process / "comm").read_text().strip() in names:
                total_kib += soak.read_status(process, "VmRSS")
    return total_kib // 1024


def take_sample(region: Region) -> Sample:
    use = measure_use(region, SAMPLE_EVERY_S)
    return Sample(
        driver_mib=measure_memory_mib(region, "driver", {"python", "java"}),
        ingest_mib=measure_memory_mib(region, "live", {"vp-live", "vp-receiver", "ffmpeg"}),
        workers_mib=measure_memory_mib(region, "spark-worker", {"vp-worker", "java"}),
        objects=sum(len(files) for _, _, files in os.walk(region.results)),
        requests=round(use.writes_and_listings_per_minute),
    )


def check_growth() -> bool:
    """Returns whether every figure has levelled off after the first half of the run."""
    clip = soak.find_clip()
    table("until", "driver, MiB", "ingest, MiB", "workers, MiB", "objects", "requests a minute")
    means: list[list[float]] = []
    with start(*live.OPTIONS, change=lambda _: None) as region:
        region.set_limits(streams=SOAK_CAMERAS, part_s=SOAK_PART_S)
        add_camera_recipe(region)
        add_analysis_recipe(region)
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
