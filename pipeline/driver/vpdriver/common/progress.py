"""The state file for the agent's probe. A rename replaces it, so it is always complete."""

import json
import time
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

# The coordinators cut a longer fact.
MAX_FACT_LENGTH = 4096


@dataclass(frozen=True)
class Work:
    """One job's part of the `Demand`."""

    cpu_s: float
    tasks: int


@dataclass(frozen=True)
class Demand:
    """The waiting work, by which the coordinators scale the workers."""

    # This is the estimated CPU time of all unfinished tasks.
    work_s: int
    tasks: int
    # This names one job that more workers would not help, if there is any.
    stuck_job: str = ""


def write_refusal(directory: str, reason: str) -> None:
    """Makes the probe fail. `vpctl status` quotes the reason."""
    _replace(directory, reason)


def write(
    directory: str,
    generation: int,
    counts: Mapping[str, int],
    alarm: str,
    progress: str,
    demand: Demand | None,
    busy: Mapping[str, int],
    oldest_jobs: Mapping[str, str],
    faulty: Mapping[str, str],
    events: str,
) -> None:
    """Replaces the file. docs/internals/driver.md explains the facts.

    `demand` is None while it is unknown. By worker address, `busy` counts the running tasks,
    `oldest_jobs` names the job of the oldest one, and `faulty` has the symptoms.
    """
    # The probe in roles/driver/role.yaml depends on the order of the keys.
    state = {
        "generation": generation,
        "updated_unix_ms": time.time_ns() // 1_000_000,
        "counts": ",".join(f"{name}={count}" for name, count in counts.items()),
        "events": events,
        "alarm": alarm,
        "progress": progress,
        "work_s": str(demand.work_s) if demand else "",
        "tasks": str(demand.tasks) if demand else "",
        "stuck": demand.stuck_job if demand else "",
        "busy": _format_busy_workers(busy, oldest_jobs),
        "faulty": _format_workers(faulty),
    }
    _replace(directory, json.dumps(state))


def _replace(directory: str, content: str) -> None:
    temporary = Path(directory, "progress.json.new")
    temporary.write_text(content)
    temporary.replace(Path(directory, "progress.json"))


def _format_busy_workers(busy: Mapping[str, int], oldest_jobs: Mapping[str, str]) -> str:
    """A worker that is left out seems idle, so the jobs are left out first."""
    details = {
        address: f"{tasks}:{oldest_jobs[address]}" if address in oldest_jobs else tasks
        for address, tasks in busy.items()
    }
    with_jobs = _format_workers(details)
    has_all_workers = with_jobs.count("=") == len(busy)
    return with_jobs if has_all_workers else _format_workers(busy)


def _format_workers(values: Mapping[str, object]) -> str:
    """Lists as many workers as fit into a fact."""
    entries = "".join(f"{address}={values[address]}," for address in sorted(values))
    complete_entries, _, _ = entries[: MAX_FACT_LENGTH + 1].rpartition(",")
    return complete_entries
