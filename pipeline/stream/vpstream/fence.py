"""Fencing of the driver (contracts.md §5): only the highest generation may claim jobs and publish
their results.

All writes that other programs act on are conditional, so those of an older driver fail. `check`
only makes it stop sooner. Each generation has its own checkpoint folder.
"""

from .errors import Fenced

ROOT = "stream/checkpoints/"


def decide(record, generation, has_object):
    """What to do with a job's result.json: `claim`, `mine`, `over` or `higher`."""
    if not has_object:
        return "claim"
    if not isinstance(record, dict) or type(record.get("generation")) is not int:
        return "claim"
    if record["generation"] > generation:
        return "higher"
    if record.get("state") != "processing":
        return "over"
    return "mine" if record["generation"] == generation else "claim"


def claim(store, job, generation, reason=None, progress=None):
    """Claims an open job, or updates our claim. Returns its ETag, or None when the job is over.
    Raises Fenced.

    `reason`: why the job makes no progress. `progress`: of a whole conversion, from 0 to 1.
    """
    key = f"jobs/{job}/result.json"
    wanted = {"job": job, "state": "processing", "generation": generation, "outputs": []}
    wanted |= {"reason": reason, "progress": progress}
    while True:
        record, etag = store.get_json(key)
        verdict = decide(record, generation, etag is not None)
        if verdict == "higher":
            raise Fenced(f"job {job} is claimed by generation {record['generation']}")
        if verdict == "over":
            return None
        if record == wanted:
            return etag
        store.swap(
            key, wanted, etag
        )  # the loop reads the claim again, because the answer may have been lost


def publish(store, job, etag, result):
    """Replaces our claim with the final result. Raises Fenced if a higher generation has claimed
    the job.
    """
    key = f"jobs/{job}/result.json"
    while not store.swap(key, result, etag):
        record, etag = store.get_json(key)
        verdict = decide(record, result["generation"], record is not None)
        if verdict == "higher":
            raise Fenced(f"job {job} is claimed by generation {record['generation']}")
        if verdict == "over":
            return


def generations(store):
    """All generations that ever took a checkpoint folder."""
    return sorted(int(name) for name in store.folders(ROOT) if name.isdigit())


def check(store, generation):
    """Raises Fenced when a higher generation has taken its folder."""
    highest = max(generations(store), default=0)
    if highest > generation:
        raise Fenced(f"generation {highest} has taken over")


def take_folder(store, generation, holder):
    """Creates this generation's checkpoint folder, once, from the newest lower one with a committed
    batch. Returns its key prefix.
    """
    folder = f"{ROOT}{generation}/"
    store.put_if_absent(
        folder + "owner.json", b'{"generation":%d,"holder":"%s"}' % (generation, holder.encode())
    )
    check(store, generation)
    if store.exists(folder + "seeded.json"):
        return folder
    source = None
    for lower in sorted((g for g in generations(store) if g < generation), reverse=True):
        below = f"{ROOT}{lower}/"
        keys = store.keys(below)
        batch = last_committed(keys, below)
        if batch is not None:
            source = lower
            for key in to_copy(keys, below, batch):
                data = store.get(key)
                if data is not None:
                    store.put_if_absent(folder + key[len(below) :], data)
            break
    store.put_if_absent(folder + "seeded.json", b'{"from":%s}' % str(source or 0).encode())
    return folder


def last_committed(keys, below):
    """The newest batch that has both its offsets and its commit, or None."""
    both = [
        int(name)
        for name in (
            key[len(below) + len("q/commits/") :]
            for key in keys
            if key.startswith(below + "q/commits/")
        )
        if name.isdigit() and f"{below}q/offsets/{name}" in keys
    ]
    return max(both, default=None)


def to_copy(keys, below, batch):
    """Keys of the query's metadata, and of its offsets and commits up to `batch`. Leaves out
    unfinished batches.
    """
    chosen = []
    for key in sorted(keys):
        folder, _, name = key[len(below) :].rpartition("/")
        if folder in ("q/offsets", "q/commits") and name.isdigit() and int(name) <= batch:
            chosen.append(key)
        elif (folder == "q" and name == "metadata") or (
            folder.startswith("q/sources/") and not name.startswith(".")
        ):
            chosen.append(key)
    return chosen
