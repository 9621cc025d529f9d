"""Fencing: only the driver with the highest generation may claim jobs and publish their results
(docs/reference/storage.md).

All writes that other processes act on are conditional, so those of an older driver fail. `check`
only makes it stop sooner.
"""

from vpdriver.common import events
from vpdriver.common.errors import Fenced

from . import keys, validation
from .objects import Store, to_json
from .records import CheckpointOwner, JobResult, Live

ROOT = "driver/checkpoints/"


def write(store: Store, result: JobResult, etag: str | None) -> str | None:
    """Writes a claim or a final result over the claim of this or a lower generation.

    `etag` is that of our last write, if any. Returns the new ETag, or None if the job is over or
    not ours. Raises Fenced.
    """
    key = keys.result(result["job"])
    while not (new_etag := store.swap(key, result, etag)):
        stored, etag = store.get_json(key)
        if isinstance(stored, dict) and isinstance(stored.get("generation"), int):
            if stored["generation"] > result["generation"]:
                if stored["generation"] not in list_generations(store):
                    # The claim is respected, but it must not stop every driver, and so all jobs.
                    events.record("job claimed by an unknown driver", key, "delete this record")
                    return None
                raise Fenced(f"job {result['job']} is claimed by generation {stored['generation']}")
            if stored == result:
                # Our write has succeeded, but its response was lost.
                return etag
        if etag is None:
            continue
        if fault := validation.find_fault(stored, JobResult):
            validation.report_discarded(key, fault)
        elif stored["state"] != "processing":
            return None
    return new_etag


def write_window(store: Store, job_id: str, window: Live, generation: int, etag: str | None) -> str:
    """Like `write`, but a window names no generation, so each conflict needs a `check`."""
    key = keys.window(job_id)
    while not (new_etag := store.swap(key, window, etag)):
        _, etag = store.get_json(key)
        check(store, generation)
    return new_etag


def list_generations(store: Store) -> list[int]:
    """Lists all generations that ever took a directory, the highest first."""
    return sorted(
        (int(name) for name in store.list_directories(ROOT) if name.isdigit()), reverse=True
    )


def check(store: Store, generation: int) -> None:
    """Raises Fenced when a higher generation has taken its directory."""
    highest = max(list_generations(store), default=0)
    if highest > generation:
        raise Fenced(f"generation {highest} has taken over")


def take_directory(store: Store, generation: int, holder: str) -> None:
    """Creates this generation's directory, which fences lower ones. Raises Fenced."""
    owner = CheckpointOwner(generation=generation, holder=holder)
    store.put_if_absent(f"{ROOT}{generation}/owner.json", to_json(owner))
    check(store, generation)
