"""The state file that the agent's probe reads, replaced by a rename, so that it is always complete.
"""

import json
import os
import time


def write(path, generation, batch, open_jobs, alarm):
    """`batch` is the last micro-batch (-1 before the first); the time is the writer's clock in Unix
    milliseconds. `alarm`: a problem for the operator, or empty.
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
    }
    new = f"{path}.new"
    with open(new, "w", encoding="utf-8") as out:
        json.dump(state, out)
    os.replace(new, path)
