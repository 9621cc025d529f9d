"""The results of the benchmarks as data. All of one file are from one commit on one computer."""

import dataclasses
import datetime
import json
import os
import re
import subprocess
from pathlib import Path
from typing import Any, NamedTuple

from common import CACHE, HERE

PUBLISHED = HERE / "docs/reference/benchmarks.json"
# These depend on no region, and on the clips that are at hand, so they are published by themselves.
FOOTAGE = HERE / "docs/reference/footage.json"
FOOTAGE_BENCHMARKS = {"ladders", "shaka", "copies", "av1"}
UNFINISHED = CACHE / "results.json"
CODE_PATHS = [".", ":!docs", ":!*.md"]
# A commit that changes only other files does not make the results outdated.
MEASURED_PATHS = [*CODE_PATHS, ":!tests", ":!dev/bench"]


class Figure(NamedTuple):
    """A measurement of vp, beside that of a peer or a baseline in the same unit."""

    title: str
    unit: str
    value: float
    baseline_title: str
    baseline: float


class Ceiling(NamedTuple):
    """How many cores a stage can feed with some work, while each request to S3 is delayed."""

    work: str
    stage: str
    delay_ms: int
    item_s: float
    at_once: int
    cores: float


@dataclasses.dataclass
class Results:
    commit: str
    computer: str
    date: str
    # Each benchmark has figures, except that `ceilings` has ceilings and `scaling` has samples.
    benchmarks: dict[str, list[dict[str, Any]]]

    @staticmethod
    def load(path: Path) -> Results:
        return Results(**json.loads(path.read_text()))

    @staticmethod
    def resume() -> Results:
        """Returns the results that this code already has on this computer."""
        new = Results(find_commit(), describe_computer(), str(datetime.date.today()), {})
        # Uncommitted code may have changed since the last run.
        if new.is_uncommitted or not UNFINISHED.exists():
            return new

        kept = Results.load(UNFINISHED)
        return kept if (kept.commit, kept.computer) == (new.commit, new.computer) else new

    @property
    def is_uncommitted(self) -> bool:
        return self.commit.endswith("-dirty")

    def add(self, name: str, entries: list[dict[str, Any]]) -> None:
        self.benchmarks[name] = entries
        self.date = str(datetime.date.today())

    def save(self, path: Path = UNFINISHED) -> None:
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(json.dumps(dataclasses.asdict(self), indent=1) + "\n")

    def select(self, names: set[str]) -> Results:
        benchmarks = {name: entries for name, entries in self.benchmarks.items() if name in names}
        return dataclasses.replace(self, benchmarks=benchmarks)

    def list_figures(self, *names: str) -> list[Figure]:
        return [Figure(**entry) for name in names for entry in self.benchmarks[name]]


def find_commit() -> str:
    """Returns the last commit that has changed what is measured."""

    def run_git(*arguments: str) -> str:
        return subprocess.check_output(["git", *arguments], cwd=HERE, text=True).strip()

    commit = run_git("log", "--max-count=1", "--format=%h", "--", *MEASURED_PATHS)
    changes = run_git("status", "--porcelain", "--", *CODE_PATHS)
    return f"{commit}-dirty" if changes else commit


def describe_computer() -> str:
    processor = re.findall(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text())[0]
    processor = re.sub(r"\((R|TM)\)| Processor| CPU", "", processor)
    memory_gib = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") / 2**30
    return f"{os.cpu_count()} vCPUs ({processor}) and {memory_gib:.0f} GiB of memory"
