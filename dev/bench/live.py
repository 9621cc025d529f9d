"""Measures the delay from sending a frame until a playlist has it, or a follower has its row."""

import contextlib
import itertools
import json
import re
import statistics
import subprocess
import sys
import tempfile
import time
import urllib.error
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import NamedTuple

import inputs
import viewers
from common import SAMPLES, cached, digest, note, until
from region import Region, start
from results import Figure

CLIP_S = 300
# Each stream is measured for this long.
DURATION_S = 90
# The delays of the first seconds include the start of the function's process.
START_UP_S = 10
RATE = 25
KEYFRAME_S = 2
OPTIONS = ("--instances", "processes", "--workers", "2", "--instance-type", "t3.medium")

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


def make_clip(directory: Path) -> None:
    encoder = f"-r {RATE} -c:v libx264 -preset veryfast -g {RATE * KEYFRAME_S} -sc_threshold 0"
    audio = "-c:a aac -ac 2"
    options = f"-t {CLIP_S} -vf scale=640:360 {encoder} {audio}"
    inputs.ffmpeg("-stream_loop -1 -i", SAMPLES / "clip-10s.mp4", options, directory / "clip.mp4")


def build_sender(duration_s: int, clip: Path | None = None) -> list[str]:
    """Returns the beginning of an ffmpeg command that reads a clip, by default of 360p, live."""
    clip = clip or cached("live", digest(Path(__file__), inputs.key()), make_clip) / "clip.mp4"
    return [*inputs.FFMPEG, "-re", "-t", str(duration_s), "-i", str(clip)]


@contextlib.contextmanager
def publish(
    region: Region, url: str, duration_s: int, clip: Path | None = None
) -> Iterator[Broadcast]:
    def list_open_jobs() -> set[str]:
        return {marker.name for marker in region.results.glob("open/*")}

    command = [*build_sender(duration_s, clip), "-c", "copy", "-f", "flv", url]
    other_jobs = list_open_jobs()

    begun = time.monotonic()
    with subprocess.Popen(command) as publisher:
        try:
            [job] = until("the job exists", lambda: list_open_jobs() - other_jobs, 60)
            yield Broadcast(job, begun, publisher)
        finally:
            publisher.kill()


def watch_playlist(
    read_playlist: Callable[[], str], begun: float, duration_s: int = DURATION_S
) -> list[float]:
    """Returns the delay of each frame, except for the last segment, which needs a disconnection."""
    delays_s: list[float] = []
    segments = 0
    while segments < duration_s // KEYFRAME_S - 1:
        time.sleep(0.2)
        if time.monotonic() - begun > duration_s + 120:
            sys.exit(f"bench: the playlist ends after {segments} segments")

        # There is no playlist before the first segment.
        with contextlib.suppress(urllib.error.HTTPError, FileNotFoundError, IndexError):
            segments = 1 + int(re.findall(r"(\d+)\.m4s", read_playlist())[-1])
        new_frames = range(len(delays_s), segments * KEYFRAME_S * RATE)
        delays_s += [time.monotonic() - begun - frame / RATE for frame in new_frames]
    return delays_s


def follow_ffmpeg() -> list[float]:
    """Returns the delays of one ffmpeg that transcodes the clip to HLS in a directory."""
    encoder = f"-c:v libx264 -preset veryfast -g {RATE * KEYFRAME_S} -sc_threshold 0 -c:a aac"
    muxer = f"-hls_time {KEYFRAME_S} -hls_segment_type fmp4"
    with tempfile.TemporaryDirectory() as directory:
        playlist = Path(directory, "live.m3u8")
        command = [*build_sender(DURATION_S), *encoder.split(), *muxer.split(), str(playlist)]
        begun = time.monotonic()
        with subprocess.Popen(command):
            return watch_playlist(playlist.read_text, begun)


def follow_video(region: Region, name: str) -> list[float]:
    """Sends a stream, and returns the delay of each frame in the web app's playlist."""
    client = viewers.Client(region)
    url = region.json("streams", "create", name)["rtmp"]

    with publish(region, url, DURATION_S) as (job, begun, publisher):
        delays_s = watch_playlist(lambda: client.read_playlist(f"jobs/{job}"), begun)
        publisher.wait()

    region.run("streams", "delete", "--yes", name)
    region.finish(job)
    return delays_s


def follow_rows(region: Region) -> list[float]:
    """Sends a stream to a light function. Returns the delay of each frame's row."""
    region.add_rows_recipe("light", LIGHT_FUNCTION)
    url = region.json("streams", "create", "light", "--recipe", "light")["rtmp"]
    frames = DURATION_S * RATE

    delays_s = []
    with publish(region, url, DURATION_S + KEYFRAME_S) as (job, begun, _):
        limit = ["timeout", str(DURATION_S + 300)]
        command = [*limit, *region.vpctl, "jobs", "rows", job, "--follow"]
        with subprocess.Popen(command, stdout=subprocess.PIPE) as follower:
            assert follower.stdout
            for line in itertools.islice(follower.stdout, frames):
                delays_s.append(time.monotonic() - begun - json.loads(line)["time_s"])
            follower.terminate()
    if len(delays_s) < frames:
        sys.exit(f"bench: the follower has only {len(delays_s)} of {frames} rows")

    region.run("streams", "delete", "--yes", "light")
    region.finish(job)
    return delays_s


def follow_beside_slow_function(region: Region) -> list[float]:
    """Returns the delay of each frame of a stream, while another owner's rows fall behind."""
    region.add_rows_recipe("slow", SLOW_FUNCTION)
    region.run("user", "add", "neighbour")
    streams = ["streams", "--owner", "neighbour"]
    url = region.json(*streams, "create", "slow", "--recipe", "slow")["rtmp"]

    with publish(region, url, CLIP_S) as (job, _, _):

        def read_lag_s() -> float:
            progress = region.read_window(job).get("rows")
            return progress["lag_s"] if progress and progress["end"] else 0

        # From then on, the function has work for every core.
        until("the slow function lags", lambda: read_lag_s() >= 5 * KEYFRAME_S, 120)
        delays_s = follow_video(region, "beside")
        note(f"the slow function is {read_lag_s():.0f} s behind")
    return delays_s


def find_p95(delays_s: list[float]) -> float:
    return statistics.quantiles(delays_s, n=20)[-1]


def measure() -> list[Figure]:
    plain_s = find_p95(follow_ffmpeg())
    with start(*OPTIONS) as region:
        region.transcode_clip()
        rows_s = find_p95(follow_rows(region))
        alone_s = find_p95(follow_video(region, "alone"))
        beside_s = find_p95(follow_beside_slow_function(region))

    alone = "the playlist of a stream alone"
    beside = "The playlist beside another owner's function that is five times too slow"
    return [
        Figure("The playlist of a stream alone", "s", alone_s, "one ffmpeg writes HLS", plain_s),
        Figure(beside, "s", beside_s, alone, alone_s),
        Figure("The rows of a light function", "s", rows_s, alone, alone_s),
    ]
