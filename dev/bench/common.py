"""Paths, tables, waiting, and the cache in build/bench/."""

import hashlib
import math
import os
import shutil
import statistics
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

HERE = Path(__file__).resolve().parents[2]
COMPONENTS = Path(os.environ.get("VP_COMPONENTS") or HERE / "build/components")
SAMPLES = COMPONENTS / "samples"
CACHE = HERE / "build/bench"
HOUR_S = 3600
BEGUN = time.monotonic()


class Times(NamedTuple):
    wall_s: float
    # This is the whole computer's, so it includes that of an idle region.
    cpu_s: float


class Limit(NamedTuple):
    title: str
    value: float
    most: float


def table(*columns: str) -> None:
    print(f"\n| {' | '.join(columns)} |\n|{'---|' * len(columns)}", flush=True)


def row(*cells: object) -> None:
    print(f"| {' | '.join(map(str, cells))} |", flush=True)


def check_limits(*limits: Limit) -> bool:
    """Prints the figures, and returns whether all are within their limits."""
    table("figure", "measured", "limit")
    for title, value, most in limits:
        row(title, f"{value:.3g}" if value <= most else f"**{value:.3g}**", most)
    return all(value <= most for _, value, most in limits)


def note(text: str) -> None:
    """Progress goes to stderr, so that stdout has only the tables."""
    print(f"[{time.monotonic() - BEGUN:4.0f} s] {text}", file=sys.stderr, flush=True)


def minutes(duration_s: float) -> str:
    return f"{duration_s / 60:.3g} min"


def interpolate_bytes(points: list[tuple[int, float]], score: float) -> float:
    """Estimates the size at a quality score, from the two nearest pairs of size and score.

    Over a short range, a score is about linear in the logarithm of the size.
    """
    nearest = sorted(points, key=lambda point: abs(point[1] - score))[:2]
    scores = [point_score for _, point_score in nearest]
    logarithms = [math.log(size) for size, _ in nearest]
    line = statistics.linear_regression(scores, logarithms)
    return math.exp(line.intercept + line.slope * score)


def until[T](what: str, find: Callable[[], T], limit_s: float, every_s: float = 0.1) -> T:
    """Returns the first result of `find` that is true."""
    deadline = time.monotonic() + limit_s
    while not (found := find()):
        if time.monotonic() > deadline:
            sys.exit(f"waited {limit_s:.0f} s in vain until {what}")
        time.sleep(every_s)
    return found


def busy_s() -> float:
    """CPU seconds of all processes of the machine, without idle and stolen time."""
    fields = Path("/proc/stat").read_text().split()[1:8]
    return (sum(map(int, fields)) - int(fields[3]) - int(fields[4])) / os.sysconf("SC_CLK_TCK")


def timed(work: Callable[..., object], *arguments: object) -> Times:
    begun = time.monotonic()
    busy_before_s = busy_s()
    work(*arguments)
    return Times(time.monotonic() - begun, busy_s() - busy_before_s)


def digest(*parts: object) -> str:
    """A path stands for the content of its file, or of all files in its directory."""
    total = hashlib.sha256()
    for part in parts:
        if isinstance(part, Path):
            for file in sorted(part.rglob("*")) if part.is_dir() else [part]:
                if file.is_file() and file.suffix != ".pyc":
                    total.update(file.read_bytes())
        else:
            total.update(repr(part).encode())
    return total.hexdigest()[:12]


def cached(name: str, key: str, make: Callable[[Path], object]) -> Path:
    """A directory that `make` has filled. It is made anew if `key` has changed."""
    directory, fresh = CACHE / f"{name}.{key}", CACHE / f"{name}.new"
    if not directory.exists():
        for stale in CACHE.glob(f"{name}.*"):
            shutil.rmtree(stale)
        note(f"making {name}")
        fresh.mkdir(parents=True)
        make(fresh)
        fresh.rename(directory)
    return directory
