"""Fencing of the driver (docs/reference/storage.md): only the highest generation may claim jobs and publish
their results.

All writes that other programs act on are conditional, so those of an older driver fail. `check`
only makes it stop sooner. Each generation has its own checkpoint directory.
"""

from . import events, keys, validation
from .errors import Fenced
from .objects import Store, to_json
from .records import JobResult

ROOT = "driver/checkpoints/"


def write(store: Store, result: JobResult, etag: str | None) -> str | None:
    """Writes a claim or a final result over the claim of this or a lower generation. `etag`: of our
    last write, if any. Returns the new ETag, or None if the job is over or not ours. Raises Fenced.
    """
    key = keys.result(result["job"])
    while not (written := store.swap(key, result, etag)):
        found, etag = store.get_json(key)
        if isinstance(found, dict) and isinstance(found.get("generation"), int):
            if found["generation"] > result["generation"]:
                if found["generation"] not in list_generations(store):
                    # The claim is respected, but it must not stop every driver, and so all jobs.
                    events.record("job claimed by an unknown driver", key, "delete this record")
                    return None
                raise Fenced(f"job {result['job']} is claimed by generation {found['generation']}")
            if found == result:  # the answer to our write was lost
                return etag
        if etag is None:
            continue
        if fault := validation.find_fault(found, JobResult):
            validation.report_discarded(key, fault)
        elif found["state"] != "processing":
            return None
    return written


def list_generations(store: Store) -> list[int]:
    """All generations that ever took a checkpoint directory, the highest first."""
    return sorted(
        (int(name) for name in store.list_directories(ROOT) if name.isdigit()), reverse=True
    )


def check(store: Store, generation: int) -> None:
    """Raises Fenced when a higher generation has taken its directory."""
    highest = max(list_generations(store), default=0)
    if highest > generation:
        raise Fenced(f"generation {highest} has taken over")


def take_directory(store: Store, generation: int, holder: str) -> str:
    """Creates this generation's checkpoint directory, once, from the newest lower one with a committed
    batch. Returns its key prefix.
    """
    directory = f"{ROOT}{generation}/"
    owner = {"generation": generation, "holder": holder}
    store.put_if_absent(directory + "owner.json", to_json(owner))
    check(store, generation)
    if not store.exists(directory + "seeded.json"):
        lower = (other for other in list_generations(store) if other < generation)
        source = next((other for other in lower if _copy(store, f"{ROOT}{other}/", directory)), 0)
        store.put_if_absent(directory + "seeded.json", to_json({"from": source}))
    return directory


def _copy(store: Store, source: str, target: str) -> bool:
    """Copies a checkpoint without its unfinished batches. False if it has no finished one."""
    names = store.list_names(source)
    commits = (name.removeprefix("q/commits/") for name in names)
    batches = [int(it) for it in commits if it.isdigit() and f"q/offsets/{it}" in names]
    if not batches:
        return False
    for name in sorted(names):
        directory, _, file = name.rpartition("/")
        is_batch = directory in ("q/offsets", "q/commits") and file.isdigit()
        is_source = directory.startswith("q/sources/") and not file.startswith(".")
        if is_batch and int(file) <= max(batches) or is_source or name == "q/metadata":
            if found := store.get(source + name):
                store.put_if_absent(target + name, found[0])
    return True
