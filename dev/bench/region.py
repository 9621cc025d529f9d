"""Starts a local region, and follows its jobs."""

import contextlib
import functools
import json
import os
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from common import CACHE, HERE, SAMPLES, note, until

# One worker, whose two cores are those of the machine. Each core node has room for the driver.
SMALL = ("--instances", "processes", "--workers", "1", "--instance-type", "t3.medium")
CLIP = SAMPLES / "clip-10s.mp4"
ROWS_FILE = "rows.jsonl"


class Region:
    def __init__(self, clone: Path, name: str, state: Path) -> None:
        self.state = state
        self.vpctl = [str(clone / "bin/vpctl"), "--region-name", name, "--state-dir", str(state)]

    def run(self, *words: str) -> str:
        """Runs vpctl. Ignores its exit code, which also reports whether the cluster is healthy."""
        return subprocess.run([*self.vpctl, *words], stdout=subprocess.PIPE, text=True).stdout

    def json(self, *words: str) -> Any:
        return json.loads(self.run("-o", "json", *words))

    @functools.cached_property
    def environment(self) -> dict[str, str]:
        return self.json("dev", "env")

    @property
    def results(self) -> Path:
        """The directory of the results bucket. To read it causes no request to S3."""
        return self.state / "s3" / self.environment["VP_RESULTS_BUCKET"]

    def events(self, after: int) -> list[dict]:
        lines = subprocess.check_output(
            [*self.vpctl, "-o", "json", "events", "--after", str(after)], text=True
        )
        return [json.loads(line) for line in lines.splitlines()]

    def settle(self) -> None:
        def is_healthy() -> bool:
            return subprocess.run([*self.vpctl, "status"], capture_output=True).returncode == 0

        until("the cluster is healthy", is_healthy, 180, every_s=1)

    def scale_workers(self, least: int, most: int) -> None:
        """Sets the bounds, and waits until `least` healthy workers are left."""
        for bound in (least, most):
            self.run("scale", "workers", "--min", str(least), "--max", str(bound))
            what = f"there are {least} workers"
            until(what, lambda: has_workers(self.json("status"), least), 420, every_s=1)

    def read_log(self, slot: str) -> str:
        """Returns the slot's log from all instances that have held it."""
        return self.run("dev", "logs", slot, "--lines", "1000000")

    def driver_log(self) -> list[dict]:
        """The JSON lines of all drivers."""
        lines = []
        for line in self.read_log("driver-1").splitlines():
            if line.startswith('{"time_unix_ms"'):
                with contextlib.suppress(ValueError):
                    lines.append(json.loads(line))
        return lines

    def record(self, job: str, name: str) -> dict:
        """Empty if it does not exist."""
        try:
            return json.loads((self.results / "jobs" / job / f"{name}.json").read_text())
        except FileNotFoundError:
            return {}

    def read_window(self, job: str) -> dict:
        """Empty until a segment of the broadcast has had a task."""
        try:
            return json.loads((self.results / "work" / job / "window.json").read_text())
        except FileNotFoundError:
            return {}

    def list_segments(self, job: str) -> list[Path]:
        """Lists the objects that viewers of a broadcast get as `v0`, oldest first."""
        return sorted(self.results.glob(f"archive/{job}/segments/*"))

    def list_parts(self, job: str) -> list[Path]:
        """Lists the indexes of a broadcast's archived video, oldest first."""
        return sorted(self.results.glob(f"archive/{job}/parts/video/*"))

    def measure_archived_s(self, job: str) -> float:
        """Returns where a broadcast's newest part ends on its timeline."""
        parts = self.list_parts(job)
        return json.loads(parts[-1].read_text())["end"]["time_s"] if parts else 0

    def add_rows_recipe(self, name: str, code: str) -> None:
        """Adds a function and a recipe with this name, whose only output is `ROWS_FILE`."""
        output = {"name": ROWS_FILE, "kind": "rows", "function": name}
        with tempfile.TemporaryDirectory() as scratch:
            function = Path(scratch, name)
            function.mkdir()
            (function / "function.py").write_text(code)
            subprocess.check_output([*self.vpctl, "functions", "add", function, "--replace"])
        self.add_recipe(name, {"outputs": [output]})

    def add_recipe(self, name: str, fields: dict[str, Any]) -> None:
        with tempfile.TemporaryDirectory() as scratch:
            recipe = Path(scratch, f"{name}.yaml")
            recipe.write_text(json.dumps({"summary": name, **fields}))
            subprocess.check_output([*self.vpctl, "recipes", "add", recipe, "--replace"])

    def set_limits(self, **limits: float) -> None:
        """Replaces the web app's settings with these limits for users."""
        with tempfile.TemporaryDirectory() as scratch:
            settings = Path(scratch, "settings.json")
            settings.write_text(json.dumps({"limits": limits}))
            subprocess.check_output([*self.vpctl, "web-settings", settings])

    def submit(self, video: Path) -> str:
        (submission,) = self.json("submit", str(video))
        return submission["job"]

    def finish(self, job: str, limit_s: float = 600) -> float:
        """Waits for a job. Returns the seconds from the end of its upload until it was closed."""
        noted = time.monotonic()

        def find_closed() -> dict:
            nonlocal noted
            if time.monotonic() - noted > 30:
                noted, chunks = time.monotonic(), self.record(job, "result").get("chunks", "")
                note(f"{chunks.count('1')} of {len(chunks)} chunks are done")
            return self.record(job, "closed")

        closed = until(f"job {job} is closed", find_closed, limit_s)
        if closed["state"] != "done":
            sys.exit(f"bench: job {job} is {closed['state']}: {closed['reason']}")
        return (closed["closed_unix_ms"] - self.record(job, "submitted")["submitted_unix_ms"]) / 1e3

    def transcode_clip(self) -> float:
        """The first job starts the workers' Python processes, so this also warms them."""
        return self.finish(self.submit(CLIP))

    def create_library(self, clip: Path, prefix: str, count: int) -> None:
        """Links copies of a clip into the bucket `archive`. Its own job warms the workers."""
        job = self.submit(clip)
        self.finish(job)
        submitted = self.record(job, "submitted")
        # Unlike the clip, this file has its ETag in an extended attribute.
        uploaded = self.state / "s3" / submitted["bucket"] / submitted["key"]

        directory = self.state / "s3/archive" / prefix
        directory.mkdir()
        for number in range(count):
            os.link(uploaded, directory / f"{number}.mp4")

    def discard(self, job: str) -> None:
        """Cancels a job if it runs, and deletes it."""
        self.run("jobs", "cancel", job)
        until(f"job {job} is closed", lambda: self.record(job, "closed"), 180)
        self.run("jobs", "delete", "--yes", job)


@contextlib.contextmanager
def start(
    *options: str,
    name: str = "bench",
    logs: Path = CACHE / "logs",
    change: Callable[[Path], None] | None = None,
) -> Iterator[Region]:
    """Yields a new, healthy region. `change` may edit its own copies of the roles and driver."""
    with tempfile.TemporaryDirectory(prefix=f"vp-{name}-") as temporary:
        directory = Path(temporary)
        own = ("roles", "pipeline") if change else ()
        for part in "bin build roles ami deploy dev pipeline systemd web".split():
            if part in ("bin", *own):
                shutil.copytree(HERE / part, directory / part)
            else:
                (directory / part).symlink_to(HERE / part)
        if change:
            change(directory)
        region = Region(directory, name, directory / "state")
        note("starting a region")
        try:
            up = [*region.vpctl, "dev", "up", *options]
            if subprocess.run(up, stdout=subprocess.DEVNULL).returncode != 0:
                sys.exit(f"{name}: the region could not be started")
            region.settle()
            yield region
        finally:
            with contextlib.suppress(OSError):
                save_logs(region, logs)
            region.run("dev", "down", "--yes")


def can_boot_machines() -> bool:
    return os.geteuid() == 0 and (HERE / "build/image/usr").exists()


def save_logs(region: Region, logs: Path) -> None:
    shutil.rmtree(logs, ignore_errors=True)
    shutil.copytree(region.state / "logs", logs)
    for slot in {directory.name for directory in region.state.glob("instances/*/*/slots/*")}:
        (logs / f"{slot}.log").write_text(region.read_log(slot))


def workers(status: dict) -> dict:
    return next(group for group in status["groups"] if group["name"] == "workers")


def healthy_workers(status: dict) -> int:
    slots = [slot for slot in status["slots"] if slot["role"] == "spark-worker"]
    return sum(slot["phase"] == "healthy" for slot in slots)


def has_workers(status: dict, count: int) -> bool:
    numbers = [workers(status)[key] for key in ("size", "ready", "booting", "leaving")]
    return numbers == [count, count, 0, 0] and healthy_workers(status) == count
