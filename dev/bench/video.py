"""Measures single videos against one ffmpeg: until they are downloaded, and until they play."""

import json
import os
import statistics
import subprocess
import sys
import tempfile
from pathlib import Path

import inputs
from common import COMPONENTS, HERE, SAMPLES, Times, note, timed
from region import SMALL, Region, start
from results import Figure

# Only short measurements are repeated, because a long one averages over the host's noise.
TURNS = 3
# A player can begin once it has a segment of this duration.
FIRST_SEGMENT_S = 2


def time_ffmpeg(clip: Path) -> Times:
    with tempfile.TemporaryDirectory() as directory:
        return timed(inputs.plain_ffmpeg, clip, Path(directory))


def time_vp(region: Region, clip: Path) -> Times:
    """Includes the upload and the download. vpctl fails unless the job is done."""
    with tempfile.TemporaryDirectory() as directory:
        submit = [*region.vpctl, "submit", str(clip), "--wait", "--output", directory]
        return timed(subprocess.check_output, submit)


def measure_five_minutes(region: Region) -> list[Figure]:
    source = inputs.find_five_minutes()
    plain = time_ffmpeg(source)
    ours = time_vp(region, source)
    return [
        Figure("5 min of 720p: time", "s", ours.wall_s, "one ffmpeg", plain.wall_s),
        Figure("5 min of 720p: CPU time", "s", ours.cpu_s, "one ffmpeg", plain.cpu_s),
    ]


def measure_short_clip(region: Region) -> Figure:
    clip = SAMPLES / "bigbuckbunny.mp4"
    plain_s = []
    ours_s = []
    for _ in range(TURNS):
        plain_s.append(time_ffmpeg(clip).wall_s)
        ours_s.append(time_vp(region, clip).wall_s)

    median = statistics.median
    return Figure("5 s of 720p: time", "s", median(ours_s), "one ffmpeg", median(plain_s))


def time_playback(region: Region, source: Path) -> float:
    """Returns the seconds from the end of an upload in the web app until the video plays there."""
    command = [COMPONENTS / "node/bin/node", HERE / "web/tests/first-frame.ts", source]
    environment = os.environ | region.environment
    browser = subprocess.run(command, env=environment, stdout=subprocess.PIPE, timeout=600)
    if browser.returncode != 0:
        sys.exit("bench: the browser has not played the video")
    uploaded, played = map(json.loads, browser.stdout.splitlines())

    # The job can begin before the web app has the answer.
    submitted = region.record(uploaded["job"], "submitted")
    uploaded_ms = min(uploaded["unix_ms"], submitted["submitted_unix_ms"])
    region.discard(uploaded["job"])
    return float(played["unix_ms"] - uploaded_ms) / 1000


def measure_playback(region: Region) -> Figure:
    source = inputs.find_hour()
    note("the web app uploads an hour of video")
    ours_s = [time_playback(region, source) for _ in range(TURNS)]

    encode = ("-i", source, f"-t {FIRST_SEGMENT_S} -c:v libx264 -preset veryfast -f mpegts")
    plain_s = [timed(inputs.ffmpeg, *encode, os.devnull).wall_s for _ in range(TURNS)]

    title = "An hour of 1080p: from its upload until it plays"
    baseline_title = f"one ffmpeg encodes its first {FIRST_SEGMENT_S} s"
    return Figure(title, "s", statistics.median(ours_s), baseline_title, statistics.median(plain_s))


def measure() -> list[Figure]:
    with start(*SMALL) as region:
        region.transcode_clip()
        return [*measure_five_minutes(region), measure_short_clip(region), measure_playback(region)]
