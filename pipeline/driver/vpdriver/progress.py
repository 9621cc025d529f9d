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


def write(
    directory: str,
    generation: int,
    counts: Mapping[str, int],
    alarm: str,
    demand: Demand | None,
    busy: Mapping[str, int],
    events: str,
) -> None:
    """Replaces the file. docs/internals/driver.md explains the facts.

    `demand` is None while it is unknown. `busy` counts the running tasks by worker address.
    """
    # The probe in roles/driver/role.yaml depends on the order of the keys.
    state = {
        "generation": generation,
        "updated_unix_ms": time.time_ns() // 1_000_000,
        "counts": ",".join(f"{name}={count}" for name, count in counts.items()),
        "events": events,
        "alarm": alarm,
        "work_s": str(demand.work_s) if demand else "",
        "tasks": str(demand.tasks) if demand else "",
        "stuck": demand.stuck_job if demand else "",
        "busy": _format_busy_workers(busy),
    }
    temporary = Path(directory, "progress.json.new")
    temporary.write_text(json.dumps(state))
    temporary.replace(Path(directory, "progress.json"))


def _format_busy_workers(busy: Mapping[str, int]) -> str:
    """Lists as many workers as fit. One that is left out seems idle, but finishes its tasks."""
    entries = "".join(f"{address}={tasks}," for address, tasks in sorted(busy.items()))
    complete_entries, _, _ = entries[: MAX_FACT_LENGTH + 1].rpartition(",")
    return complete_entries
