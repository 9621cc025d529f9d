"""The state file for the agent's probe. A rename replaces it, so it is always complete."""

import json
import os
import time

# The coordinators cut a longer fact.
FACT_LENGTH = 4096


def write(path, generation, batch, open_jobs, alarm, demand, busy):
    """`batch` is the last micro-batch (-1 before the first); the time is the writer's clock in Unix
    milliseconds. `alarm`: a problem for the operator, or empty. `demand`: None if it is unknown.
    `busy`: worker's address → running tasks.

    The probe in roles/stream/role.yaml depends on the order of the keys.
    """
    if not path:
        return
    state = {
        "generation": generation,
        "state": "running",
        "batch": batch,
        "updated_unix_ms": time.time_ns() // 1_000_000,
        "open_jobs": open_jobs,
        "alarm": alarm,
        "work_s": str(demand.work_s) if demand else "",
        "tasks": str(demand.tasks) if demand else "",
        "stuck": demand.stuck if demand else "",
        "busy": _listed(busy),
    }
    new = f"{path}.new"
    with open(new, "w", encoding="utf-8") as out:
        json.dump(state, out)
    os.replace(new, path)


def _listed(busy):
    """Whole entries only. A worker that is left out seems idle, but still finishes its tasks."""
    text = "".join(f"{address}={tasks}," for address, tasks in sorted(busy.items()))
    return text[: FACT_LENGTH + 1].rpartition(",")[0]
