"""Keeps the intake's position in Kafka.

Spark's checkpoint is on the local disk, because on S3 each micro-batch would cost dozens of
requests. Only its offsets go to S3, from time to time. A new driver thus reads a few seconds of
records again, which does no harm, because each gets the same S3 key.
"""

import json
import math
import shutil
from pathlib import Path

from vpdriver.storage import validation
from vpdriver.storage.blocks import PARTITIONS, TOPIC
from vpdriver.storage.fence import ROOT
from vpdriver.storage.objects import Store, to_json
from vpdriver.storage.records import KafkaOffsets

OFFSETS_KEY = f"{ROOT}offsets.json"
SAVE_EVERY_S = 15.0


class Checkpoint:
    def __init__(self, store: Store, directory: Path) -> None:
        """Raises Interrupted."""
        self.store = store
        self.directory = directory
        shutil.rmtree(directory, ignore_errors=True)

        saved = validation.read_or_discard(store, OFFSETS_KEY, KafkaOffsets)
        is_complete = saved and len(saved["offsets"]) == PARTITIONS
        # The query begins at these offsets by partition, or else at the earliest.
        self.initial_offsets = dict(enumerate(saved["offsets"])) if saved and is_complete else {}
        self.saved_offsets = self.initial_offsets
        self.saved_at = -math.inf

    @property
    def starting_offsets(self) -> str:
        """The value of Spark's option `startingOffsets`."""
        return json.dumps({TOPIC: self.initial_offsets}) if self.initial_offsets else "earliest"

    def reset(self) -> None:
        """Makes the next query begin after the last committed batch, with an empty checkpoint.

        Otherwise a damaged file in the checkpoint would stop every later query too.
        """
        self.initial_offsets = self._read_committed_offsets()
        shutil.rmtree(self.directory, ignore_errors=True)

    def save_if_due(self, now: float) -> None:
        """Raises Interrupted."""
        if now - self.saved_at < SAVE_EVERY_S:
            return
        offsets = self._read_committed_offsets()
        if offsets != self.saved_offsets:
            self.store.put(OFFSETS_KEY, to_json(KafkaOffsets(offsets=list(offsets.values()))))
            self.saved_offsets = offsets
            self.saved_at = now

    def read_ranges(self, batch: int) -> dict[int, range]:
        """Returns the offsets that Spark has planned for a batch, by partition.

        The result is empty if its file is damaged.
        """
        starts = self._read_offsets(batch - 1) or self.initial_offsets
        ends = self._read_offsets(batch) or {}
        return {partition: range(starts.get(partition, 0), end) for partition, end in ends.items()}

    def _read_committed_offsets(self) -> dict[int, int]:
        names = (path.name for path in self.directory.glob("commits/*"))
        newest_first = sorted((int(name) for name in names if name.isdecimal()), reverse=True)
        intact_offsets = filter(None, map(self._read_offsets, newest_first))
        return next(intact_offsets, self.initial_offsets)

    def _read_offsets(self, batch: int) -> dict[int, int] | None:
        """Returns a batch's end in each partition, or None if its file is missing or damaged."""
        try:
            # The lines before the last one have Spark's version and settings.
            last_line = (self.directory / f"offsets/{batch}").read_bytes().splitlines()[-1]
            stored = json.loads(last_line)[TOPIC]
            offsets = {partition: stored[str(partition)] for partition in range(PARTITIONS)}
        except LookupError, OSError, RecursionError, TypeError, ValueError:
            return None

        return None if validation.find_fault(list(offsets.values()), list[int]) else offsets
