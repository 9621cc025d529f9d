"""Estimates the work that waits. The leader sizes the workers by it. Pure: no I/O, no clock."""

from dataclasses import dataclass

from .work import CUT, JOIN, SOUND, WHOLE

# More workers do not make one long task faster.
LONGEST_S = 300
# Every task starts ffmpeg and calls S3.
SHORTEST_S = 1
# Pixels of the original that one core converts in a second, until a segment has been measured.
# From docs/benchmarks.md, with the recipe `web`.
PIXELS_PER_S = 40e6
# Assumed if ingest could not read the video: one minute of 720p.
UNKNOWN = {"duration_s": 60, "pixels": 1280 * 720, "frames_per_s": 30}
# CPU seconds for one second of video, of the tasks that encode no pictures.
RATES = {SOUND: 0.03, JOIN: 0.01, CUT: 0.01}


@dataclass(frozen=True)
class Demand:
    """CPU seconds and number of the unfinished tasks. `stuck`: the id of a stuck job, or ""."""

    work_s: int
    tasks: int
    stuck: str


def total(jobs, stuck, uploads):
    """`stuck`: names of jobs that more workers would not help. `uploads`: how many have no plan."""
    costs = [SHORTEST_S] * uploads
    for job in jobs:
        costs += [SHORTEST_S] if job.name in stuck or job.failure else _costs(job)
    return Demand(round(sum(costs)), len(costs), min(stuck, default=""))


def _costs(job):
    """CPU seconds of each unfinished task. The join counts only when it can run."""
    video = job.raw.get("video") or {}
    duration_s = video.get("duration_s") or UNKNOWN["duration_s"]
    rate = job.spent_s / job.converted_s if job.converted_s else _assumed_rate(video, duration_s)

    def cost(task):
        if task in RATES:
            return RATES[task] * duration_s
        if task == WHOLE:
            return rate * duration_s * (1 - (job.progress or 0))
        return rate * job.plan.parts[int(task)].length_s

    return [min(max(cost(task), SHORTEST_S), LONGEST_S) for task in job.todo or [JOIN]]


def _assumed_rate(video, duration_s):
    """CPU seconds for one second of this video."""
    stream = video.get("stream") or {}
    pixels = (stream.get("width") or 0) * (stream.get("height") or 0) or UNKNOWN["pixels"]
    frames_per_s = (video.get("frames") or 0) / duration_s or UNKNOWN["frames_per_s"]
    return pixels * frames_per_s / PIXELS_PER_S
