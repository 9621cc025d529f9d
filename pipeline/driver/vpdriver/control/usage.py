"""Adds up the CPU time by day and owner, for `vpctl usage`.

The sums outlive deleted jobs, and divide a long broadcast or batch among its days. Each run of the
driver has records of its own, so it needs no read, and repeating a write counts nothing twice.
"""

import math
import time
import uuid

from vpdriver.storage import keys
from vpdriver.storage.objects import Store, to_json

from .event_loop import in_thread

# A driver that ends while it has jobs loses the CPU time of at most this long.
SAVE_AFTER_S = 60.0


class Usage:
    def __init__(self, store: Store) -> None:
        self.store = store
        self.run_id = uuid.uuid4().hex
        # These are the seconds by day and then by owner.
        self.cpu_s: dict[str, dict[str, float]] = {}
        # For each day that has changed, this says since when, in monotonic seconds.
        self.unsaved_since: dict[str, float] = {}

    def add(self, owner: str, cpu_s: float, now: float) -> None:
        day = time.strftime("%Y-%m-%d", time.gmtime())
        by_owner = self.cpu_s.setdefault(day, {})
        by_owner[owner] = by_owner.get(owner, 0) + cpu_s
        self.unsaved_since.setdefault(day, now)

    def is_save_due(self, has_jobs: bool, now: float) -> bool:
        waited_s = now - min(self.unsaved_since.values(), default=math.inf)
        return waited_s >= (SAVE_AFTER_S if has_jobs else 0)

    async def save(self, now: float) -> None:
        """Raises Interrupted, after which the days are still unsaved."""
        for day in list(self.unsaved_since):
            saved = self.cpu_s[day].copy()
            await in_thread(self.store.put, keys.usage(day, self.run_id), to_json(saved))
            if self.cpu_s[day] == saved:
                del self.unsaved_since[day]
            else:
                self.unsaved_since[day] = now
