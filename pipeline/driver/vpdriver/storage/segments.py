"""Reads the records of a broadcast's segments, each of which is the first line of an object."""

import bisect
from dataclasses import dataclass
from typing import cast

from vpdriver.common import events
from vpdriver.common.errors import Damaged

from . import keys, validation
from .objects import Store, parse_json
from .segment_records import MAX_SEGMENT_RECORD_BYTES, Segment


def format_number(number: int) -> str:
    """Formats the number of a segment or a part for its key."""
    return f"{number:09}"


@dataclass(frozen=True)
class Segments:
    store: Store
    job_id: str
    are_originals: bool

    def name_key(self, number: int) -> str:
        build_key = keys.original if self.are_originals else keys.segment
        return build_key(self.job_id, format_number(number))

    def exists(self, number: int) -> bool:
        return self.store.exists(self.name_key(number))

    def read(self, number: int) -> Segment | None:
        """Returns None if the segment does not exist. Raises Damaged or Interrupted."""
        key = self.name_key(number)
        start = self.store.get_start(key, MAX_SEGMENT_RECORD_BYTES)
        if start is None:
            return None

        record = parse_json(start.partition(b"\n")[0])
        if fault := validation.find_fault(record, Segment):
            raise Damaged(key, fault)
        if record["number"] != number or record["duration_s"] < 0:
            raise Damaged(key, "its number or its duration is wrong")
        return cast(Segment, record)

    def find_following(self, missing: int, last: int) -> int | None:
        """Finds the first segment after a missing one. It need not look further than `last`."""
        if self.are_originals:
            try:
                names = self.store.list_names(keys.original(self.job_id, ""))
                numbers = (int(name) for name in names if name.isdecimal())
                return min((number for number in numbers if number > missing), default=None)
            except Damaged as damage:
                # A foreign key must not end a broadcast, which cannot be sent again.
                events.record("segments cannot be listed", damage.key, damage.fault)

        # The archive is too large for a listing. After the first eight numbers, the steps grow.
        first_missing = missing
        while missing < last:
            probed = min(missing + max(1, (missing - first_missing) // 4), last)
            if self.exists(probed):
                return bisect.bisect_left(range(probed), True, lo=missing + 1, key=self.exists)
            missing = probed
        return None
