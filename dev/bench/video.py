"""Measures transcodes with real encoders: against one ffmpeg, and until the web app plays."""

import json
import os
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import inputs
from common import COMPONENTS, HERE, HOUR_S, SAMPLES, note, row, spread, table, timed, until
from region import CLIP, Region

# Title → lines of a video of five minutes.
CLIPS = {"10 s, 720p": None, "5 min, 720p": 720, "5 min, 1080p": 1080}
# Spark ends the Python processes of a worker that has had no task for a minute.
LONG_PAUSE_S = 75


def compare(region: Region, clip: Path) -> tuple[float, ...]:
    with tempfile.TemporaryDirectory() as name:
        directory, jobs = Path(name), []
        plain = timed(inputs.plain_ffmpeg, clip, directory)
        note(f"ffmpeg: {plain[0]:.1f} s, {plain[1]:.1f} CPU s")
        submit = ("submit", str(clip), "--wait", "--output", str(directory / "made"))
        ours = timed(lambda: jobs.extend(region.json(*submit)))
        note(f"vp: {ours[0]:.1f} s, {ours[1]:.1f} CPU s")
        region.finish(jobs[0]["job"])
        region.discard(jobs[0]["job"])
        (made,) = (directory / "made").rglob("video.mp4")
        size = made.stat().st_size / (directory / "video.mp4").stat().st_size
    return (*plain, *ours, ours[0] / plain[0], ours[1] / plain[1], size - 1)


def against_ffmpeg(region: Region, turns: int, titles: list[str]) -> None:
    """Transcodes videos alternately with the cluster, from upload to download, and one ffmpeg."""
    clips = {one: inputs.five_minutes(lines) if (lines := CLIPS[one]) else CLIP for one in titles}
    region.transcode_clip()
    table("video", "ffmpeg: time, CPU time", "vp: time, CPU time", "time", "CPU time", "size")
    for title, clip in clips.items():
        columns = zip(*(compare(region, clip) for _ in range(turns)), strict=True)
        plain_s, plain_cpu_s, ours_s, ours_cpu_s, wall, cpu, size = map(statistics.median, columns)
        times = f"{plain_s:.1f} s, {plain_cpu_s:.1f} s", f"{ours_s:.1f} s, {ours_cpu_s:.1f} s"
        row(title, *times, f"{wall:.2f}×", f"{cpu:.2f}×", f"{size:+.1%}")


def short_clip(region: Region, turns: int) -> None:
    """Measures the fixed cost of a job, from the start of its upload to the end of its download."""
    region.transcode_clip()
    clip = SAMPLES / "bigbuckbunny.mp4"
    runs = [compare(region, clip) for _ in range(turns)]
    plain_ms = [1000 * plain_s for plain_s, *_ in runs]
    extra_ms = [1000 * (ours_s - plain_s) for plain_s, _, ours_s, *_ in runs]
    table("5 s of 720p on an idle cluster", "measured", "target")
    row("plain ffmpeg", spread(plain_ms), "")
    row("vp's time beyond that", spread(extra_ms), "≤ 3 s")

    time.sleep(LONG_PAUSE_S)
    plain_s, _, ours_s, *_ = compare(region, clip)
    row(f"the same after {LONG_PAUSE_S} s without a job", f"{ours_s - plain_s:.1f} s", "≤ 3 s")


def watch(region: Region, source: Path) -> list[float]:
    """Milliseconds from the end of the upload until the plan, `playable_s` and playback."""
    command = [COMPONENTS / "node/bin/node", HERE / "web/tests/first-frame.ts", source]
    environment = os.environ | region.environment
    with subprocess.Popen(command, env=environment, stdout=subprocess.PIPE) as browser:

        def read() -> dict:
            return json.loads(browser.stdout.readline() or sys.exit("bench: the browser failed"))

        def is_playable() -> bool:
            result = region.record(job, "result")
            if result and result["state"] != "processing":
                sys.exit(f"bench: job {job} is {result['state']}: {result['reason']}")
            return bool(result.get("playable_s"))

        try:
            note("the web app uploads the video")
            uploaded = read()
            job = uploaded["job"]
            until("the beginning is transcoded", is_playable, 180, every_s=0.05)
            playable_ms = time.time() * 1000
            played_ms = read()["unix_ms"]
        except BaseException:
            browser.terminate()
            raise
    # The job can begin before the web app has the answer.
    zero_ms = min(uploaded["unix_ms"], region.record(job, "submitted")["submitted_unix_ms"])
    planned_ms = (region.results / "jobs" / job / "plan.json").stat().st_mtime * 1000
    times_ms = [at - zero_ms for at in (planned_ms, playable_ms, played_ms)]
    note("planned, playable, plays: " + ", ".join(f"{ms / 1000:.1f} s" for ms in times_ms))
    region.discard(job)
    return times_ms


def first_frame(region: Region, turns: int) -> None:
    source = inputs.large(HOUR_S)
    region.transcode_clip()
    planned, playable, played = zip(*(watch(region, source) for _ in range(turns)), strict=True)
    size = f"{source.stat().st_size / 1e9:.1f} GB"
    table(f"an hour of 1080p ({size}) on 2 cores: upload complete →", "measured", "target")
    row("plan.json", spread(planned), "")
    row("the first `playable_s`", spread(playable), "")
    row("the web app has played 0.2 s", spread(played), "≤ 6 s")
