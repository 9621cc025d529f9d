"""Measures the delay of a live stream: from sending a frame until the web app's playlist has it."""

import contextlib
import re
import statistics
import subprocess
import time
import urllib.error
import urllib.request
from pathlib import Path

import inputs
from common import SAMPLES, cached, digest, row, table, until
from region import Region

DURATION_S = 300
RATE, KEYFRAME_S = 25, 2
OPTIONS = ("--instances", "processes", "--workers", "2", "--instance-type", "t3.medium")


def make_clip(directory: Path) -> None:
    encoder = f"-r {RATE} -c:v libx264 -preset veryfast -g {RATE * KEYFRAME_S} -sc_threshold 0"
    # Each loop leaves a gap in the audio's timestamps. Live video follows the clock of its audio,
    # so gaps would add repeated frames to the recording, which could hide lost ones.
    audio = "-af asetpts=N/SR/TB -c:a aac -ac 2"
    options = f"-t {DURATION_S} -vf scale=640:360 {encoder} {audio}"
    inputs.ffmpeg("-stream_loop -1 -i", SAMPLES / "clip-10s.mp4", options, directory / "clip.mp4")


def follow(
    region: Region, name: str, duration_s: int, fail_at_s: int | None
) -> tuple[list[float], str]:
    """Sends a stream. Returns the delay of each frame, and the job."""
    clip = cached("live", digest(Path(__file__), inputs.key()), make_clip) / "clip.mp4"
    token = region.json("user", "token", region.environment["VP_WEB_USER"])["token"]
    url = region.json("streams", "create", name)["rtmp"]
    words = ["-v", "error", "-nostdin", "-re", "-t", str(duration_s), "-i", clip, "-c", "copy"]
    delays_s: list[float] = []
    with contextlib.ExitStack() as running:
        begun = time.monotonic()
        publisher = running.enter_context(subprocess.Popen(["ffmpeg", *words, "-f", "flv", url]))
        running.callback(publisher.kill)
        marker = until("the job exists", lambda: list((region.results / "open").glob("*")), 60)
        job, shown = marker[0].name, 0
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
        figures = (
            statistics.median(delays_s),
            statistics.quantiles(delays_s, n=20)[-1],
            max(delays_s),
        )
        frames = region.record(job, "closed")["video"]["frames"]
        row(what, *(f"{seconds:.1f} s" for seconds in figures), duration_s * RATE, frames)
