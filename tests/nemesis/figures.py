"""Measures what gray faults cost an otherwise idle region, for docs/reference/benchmarks.md."""

import json
from random import Random

from common import until
from faults import FAULTS
from files import Files
from results import Figure
from target import Target

LIMIT_S = 600
TITLES = {
    "one_ffmpeg_hangs": "A tiny clip, whose ffmpeg hangs",
    "ffmpeg_crashes": "A tiny clip, while every ffmpeg crashes on the only worker",
}


def time_clip(files: Files) -> float:
    clip = files.upload("short")
    until("the clip is closed", files.is_idle, LIMIT_S)
    return clip.span.end - clip.span.start


def measure(target: Target, dice: Random) -> list[str]:
    """Prints the figures as JSON, and returns the violations."""
    target.region.scale_workers(1, 1)
    files = Files(target)
    undisturbed_s = time_clip(files)

    figures = []
    for kind, title in TITLES.items():
        with FAULTS[kind](target, dice) as is_over:
            took_s = time_clip(files)
            until(f"{kind} is over", is_over, LIMIT_S, every_s=1)
        figures.append(Figure(title, "s", took_s, "the same without a fault", undisturbed_s))
        target.region.settle()

    print(json.dumps(figures))
    return list(files.check())
