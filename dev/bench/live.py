"""Measures the delay of a live stream: from sending a frame until the web app's playlist has it, or
until a follower has its row.
"""

import contextlib
import itertools
import json
import operator
import re
import statistics
import subprocess
import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import inputs
from common import SAMPLES, cached, digest, note, row, table, until
from region import Region

DURATION_S = 300
RATE, KEYFRAME_S = 25, 2
OPTIONS = ("--instances", "processes", "--workers", "2", "--instance-type", "t3.medium")

MAX_ROW_DELAY_S = 6
MAX_ADDED_DELAY_S = 2
LIGHT_FUNCTION = "def rows(frame): yield {'red': frame.pixels[::8, ::8, 0].mean()}"
# Each call uses five times as much CPU time as its frame lasts.
SLOW_FUNCTION = f"""
import time

def rows(frame):
    deadline_s = time.process_time() + {5 / RATE}
    while time.process_time() < deadline_s:
        pass
    yield {{}}
"""


class Broadcast(NamedTuple):
    job: str
    # This is the monotonic time at which the publisher was started.
    begun: float
    publisher: subprocess.Popen[bytes]


class Delays(NamedTuple):
    median_s: float
    p95_s: float
    longest_s: float

    @staticmethod
    def from_samples(delays_s: list[float]) -> "Delays":
        p95_s = statistics.quantiles(delays_s, n=20)[-1]
        return Delays(statistics.median(delays_s), p95_s, max(delays_s))

    def format_cells(self) -> list[str]:
        return [f"{delay_s:.1f} s" for delay_s in self]


def make_clip(directory: Path) -> None:
    encoder = f"-r {RATE} -c:v libx264 -preset veryfast -g {RATE * KEYFRAME_S} -sc_threshold 0"
    audio = "-c:a aac -ac 2"
    options = f"-t {DURATION_S} -vf scale=640:360 {encoder} {audio}"
    inputs.ffmpeg("-stream_loop -1 -i", SAMPLES / "clip-10s.mp4", options, directory / "clip.mp4")


@contextlib.contextmanager
def publish(region: Region, url: str, duration_s: int) -> Iterator[Broadcast]:
    def list_open_jobs() -> set[str]:
        return {marker.name for marker in region.results.glob("open/*")}

    clip = cached("live", digest(Path(__file__), inputs.key()), make_clip) / "clip.mp4"
    source = ["-re", "-t", str(duration_s), "-i", str(clip)]
    other_jobs = list_open_jobs()

    begun = time.monotonic()
    with subprocess.Popen([*inputs.FFMPEG, *source, "-c", "copy", "-f", "flv", url]) as publisher:
        try:
            [job] = until("the job exists", lambda: list_open_jobs() - other_jobs, 60)
            yield Broadcast(job, begun, publisher)
        finally:
            publisher.kill()


def follow(
    region: Region, name: str, duration_s: int, fail_at_s: int | None
) -> tuple[list[float], str]:
    """Sends a stream. Returns the delay of each frame, and the job."""
    token = region.json("user", "token", region.environment["VP_WEB_USER"])["token"]
    url = region.json("streams", "create", name)["rtmp"]
    delays_s: list[float] = []
    with contextlib.ExitStack() as running:
        job, begun, publisher = running.enter_context(publish(region, url, duration_s))
        shown = 0
        playlist = urllib.request.Request(
            f"{region.environment['VP_WEB_URL'].rstrip('/')}/api/jobs/{job}/live/live-v0.m3u8",
            headers={"Authorization": f"Bearer {token}"},
        )
        # The last recording is complete only when the publisher has gone.
        while shown < duration_s // KEYFRAME_S - 1:
            time.sleep(0.2)
            if fail_at_s is not None and time.monotonic() - begun > fail_at_s:
                drill = [*region.vpctl, "drill", "--role", "spark-worker"]
                running.enter_context(subprocess.Popen(drill, stdout=subprocess.DEVNULL))
                fail_at_s = None
            if time.monotonic() - begun > duration_s + 120:
                raise SystemExit(f"bench: the playlist ends after {shown} segments")
            with contextlib.suppress(urllib.error.HTTPError):
                text = urllib.request.urlopen(playlist, timeout=30).read().decode()
                shown = 1 + int(re.findall(r"-(\d+)\.m4s", text)[-1])
            new = range(len(delays_s), shown * KEYFRAME_S * RATE)
            delays_s += [time.monotonic() - begun - frame / RATE for frame in new]
        publisher.wait()
    region.run("streams", "delete", name)
    region.finish(job)
    return delays_s, job


def measure(region: Region) -> None:
    region.transcode_clip()
    table("live stream, 360p", "median", "p95", "longest", "frames sent", "in the recording")
    for what, duration_s, fail_at_s in [
        ("5 min", DURATION_S, None),
        ("a worker is terminated", 90, 20),
    ]:
        until("no job is open", lambda: not list((region.results / "open").glob("*")), 60)
        delays_s, job = follow(region, what, duration_s, fail_at_s)
        frames = region.record(job, "closed")["video"]["frames"]
        row(what, *Delays.from_samples(delays_s).format_cells(), duration_s * RATE, frames)


def follow_rows(region: Region, duration_s: int) -> list[float]:
    """Sends a stream to a light function. Returns the delay of each frame's row."""
    region.add_rows_recipe("light", LIGHT_FUNCTION)
    url = region.json("streams", "create", "light", "--recipe", "light")["rtmp"]
    frames = duration_s * RATE

    delays_s = []
    with publish(region, url, duration_s + KEYFRAME_S) as (job, begun, _):
        limit = ["timeout", str(duration_s + 120)]
        command = [*limit, *region.vpctl, "jobs", "rows", job, "--follow"]
        with subprocess.Popen(command, stdout=subprocess.PIPE) as follower:
            assert follower.stdout
            for line in itertools.islice(follower.stdout, frames):
                delays_s.append(time.monotonic() - begun - json.loads(line)["time_s"])
            follower.terminate()
    if len(delays_s) < frames:
        raise SystemExit(f"bench: the follower has only {len(delays_s)} of {frames} rows")

    region.run("streams", "delete", "light")
    region.finish(job)
    return delays_s


def follow_beside_slow_function(region: Region, duration_s: int) -> list[float]:
    """Returns the delay of each frame of a stream, while another owner's rows fall behind."""
    region.add_rows_recipe("slow", SLOW_FUNCTION)
    region.run("user", "add", "neighbour")
    streams = ["streams", "--owner", "neighbour"]
    url = region.json(*streams, "create", "slow", "--recipe", "slow")["rtmp"]

    with publish(region, url, DURATION_S) as (job, _, _):

        def read_lag_s() -> float:
            progress = region.record(job, "result").get("live", {}).get("rows")
            return progress["lag_s"] if progress and progress["end"] else 0

        # From then on, the function has work for every core.
        until("the slow function lags", lambda: read_lag_s() >= 5 * KEYFRAME_S, 120)
        delays_s, _ = follow(region, "beside", duration_s, fail_at_s=None)
        note(f"the slow function is {read_lag_s():.0f} s behind")

    region.discard(job)
    region.run(*streams, "delete", "slow")
    return delays_s


def measure_functions(region: Region) -> bool:
    """Returns whether both targets are met."""
    region.transcode_clip()
    table("functions on a live stream, 360p", "median", "p95", "longest")
    rows = Delays.from_samples(follow_rows(region, 120))
    row("a frame is sent → the follower has its row", *rows.format_cells())
    row("limit", "", f"{MAX_ROW_DELAY_S} s", "")

    alone = Delays.from_samples(follow(region, "alone", 90, fail_at_s=None)[0])
    row("a stream alone", *alone.format_cells())
    beside = Delays.from_samples(follow_beside_slow_function(region, 90))
    row("beside another owner's function that is five times too slow", *beside.format_cells())

    added = Delays(*map(operator.sub, beside, alone))
    row("difference", *added.format_cells())
    row("limit", *[f"{MAX_ADDED_DELAY_S} s"] * len(added))
    return rows.p95_s <= MAX_ROW_DELAY_S and max(added) <= MAX_ADDED_DELAY_S
