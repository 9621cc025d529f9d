"""Discards a checkpoint from which the query cannot continue.

Only Spark knows which files it accepts, so a checkpoint counts as valid if the query advances.
Discarding a good one does no harm, because a record that is read again gets the same S3 key.
"""

import json

from . import events
from .blocks import PARTITIONS, TOPIC
from .objects import Store
from .validation import find_fault

# Failures further apart have separate causes, although an idle query commits nothing in between.
RELATED_WITHIN_S = 120.0


class Checkpoint:
    def __init__(self, store: Store, directory: str) -> None:
        """`directory` is the key prefix of this driver's generation."""
        self.store = store
        self.prefix = f"{directory}q/"
        # An empty checkpoint begins at these offsets by partition, or else at the earliest.
        self.initial_offsets: dict[int, int] = {}
        self.failed_at = 0.0
        self.commits_at_failure: set[str] | None = None

    @property
    def starting_offsets(self) -> str:
        """The value of Spark's option `startingOffsets`."""
        return json.dumps({TOPIC: self.initial_offsets}) if self.initial_offsets else "earliest"

    def read_ranges(self, batch: int) -> dict[int, range]:
        """Returns the offsets that Spark has planned for a batch, by partition.

        The result is empty if its file is damaged. Raises Interrupted.
        """
        starts = self._read_offsets(batch - 1) or self.initial_offsets
        ends = self._read_offsets(batch) or {}
        return {partition: range(starts.get(partition, 0), end) for partition, end in ends.items()}

    def list_commits(self) -> set[str]:
        return self.store.list_names(f"{self.prefix}commits/")

    def forget_unfinished_batch(self) -> None:
        """Makes the next query plan that batch anew, from the same offsets. Raises Interrupted.

        Spark 4.1.1 would replay it, and then fail with a NullPointerException in its Kafka metrics.
        """
        numbers = [int(name) for name in self.list_commits() if name.isdecimal()]
        self.store.delete(f"{self.prefix}offsets/{max(numbers, default=-1) + 1}")

    def note_failure(self, cause: str, now: float) -> None:
        """Discards the checkpoint if the query has failed twice without a commit in between.

        The query must have ended. Raises Interrupted: then call it again with the same arguments.
        """
        commits = self.list_commits()
        if commits == self.commits_at_failure and now - self.failed_at < RELATED_WITHIN_S:
            self._discard(commits, cause)
            self.commits_at_failure = None
        else:
            self.commits_at_failure = commits
        self.failed_at = now

    def _discard(self, commits: set[str], cause: str) -> None:
        # The new query starts after the last intact batch, because new blocks would otherwise wait
        # behind everything that Kafka has kept of the last day.
        newest_first = sorted((int(name) for name in commits if name.isdecimal()), reverse=True)
        intact_offsets = filter(None, map(self._read_offsets, newest_first))
        self.initial_offsets = next(intact_offsets, self.initial_offsets)

        events.record("checkpoint discarded", self.prefix, cause)
        # In this order the marker of a directory is deleted after its files.
        for name in sorted(self.store.list_names(self.prefix), reverse=True):
            self.store.delete(self.prefix + name)

    def _read_offsets(self, batch: int) -> dict[int, int] | None:
        """Returns a batch's end in each partition, or None if its file is missing or damaged."""
        body, _ = self.store.get(f"{self.prefix}offsets/{batch}") or (b"", None)
        try:
            # The lines before the last one have Spark's version and settings.
            stored = json.loads(body.splitlines()[-1])[TOPIC]
            offsets = {partition: stored[str(partition)] for partition in range(PARTITIONS)}
        except (LookupError, RecursionError, TypeError, ValueError):
            return None

        return None if find_fault(list(offsets.values()), list[int]) else offsets
