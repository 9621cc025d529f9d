"""The state file for the agent's probe. A rename replaces it, so it is always complete."""

import json
import time
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

# The coordinators cut a longer fact.
FACT_LENGTH = 4096


@dataclass(frozen=True)
class Demand:
    """CPU seconds and number of the unfinished tasks. `stuck`: the id of a stuck job, or ""."""

    work_s: int
    tasks: int
    stuck: str


def write(
    directory: str,
    generation: int,
    open_jobs: int,
    alarm: str,
    demand: Demand | None,
    busy: Mapping[str, int],
    events: str,
) -> None:
    """`alarm`: a problem for the operator, or empty. `demand`: None if it is unknown. `busy`:
    worker's address → running tasks. `events`: see events.py.
    """
    workers = "".join(f"{address}={tasks}," for address, tasks in sorted(busy.items()))
    # The probe in roles/driver/role.yaml depends on the order of the keys.
    state = {
        "generation": generation,
        "updated_unix_ms": time.time_ns() // 1_000_000,
        "open_jobs": open_jobs,
        "events": events,
        "alarm": alarm,
        "work_s": str(demand.work_s) if demand else "",
        "tasks": str(demand.tasks) if demand else "",
        "stuck": demand.stuck if demand else "",
        # Whole entries only. A worker that is left out seems idle, but still finishes its tasks.
        "busy": workers[: FACT_LENGTH + 1].rpartition(",")[0],
    }
    new = Path(directory, "progress.json.new")
    new.write_text(json.dumps(state))
    new.replace(Path(directory, "progress.json"))
