"""Drops the larger disposable renditions while the workers cannot keep up, and restores them."""

from collections import deque

# The largest rendition is dropped if the delay exceeds BEHIND_S after BEHIND_TASKS tasks in a row,
# and has grown meanwhile. After an outage the delay is high too, but then it shrinks.
BEHIND_S = 8.0
BEHIND_TASKS = 5
# It returns once the delay has stayed at most this for FIRST_WAIT_S. Each relapse doubles the wait.
CAUGHT_UP_S = 4.0
FIRST_WAIT_S = 60.0
MAX_WAIT_S = 3600.0


class Shedding:
    def __init__(self, dropped: int, now: float) -> None:
        # New tasks leave out so many renditions.
        self.dropped = dropped
        self.recent_delays_s: deque[float] = deque(maxlen=BEHIND_TASKS)
        self.calm_since = now
        self.restored_at: float | None = None
        self.wait_s = FIRST_WAIT_S

    def note_delay(self, delay_s: float, max_dropped: int, now: float) -> None:
        """Takes the delay after a task."""
        self.dropped = min(self.dropped, max_dropped)
        delays_s = self.recent_delays_s
        delays_s.append(delay_s)
        is_behind = len(delays_s) == BEHIND_TASKS and min(delays_s) > BEHIND_S
        is_getting_worse = delays_s[-1] > delays_s[0]

        if delay_s > CAUGHT_UP_S:
            self.calm_since = now
        if is_behind and is_getting_worse and self.dropped < max_dropped:
            self._drop(now)
        elif self.dropped and now - self.calm_since >= self.wait_s:
            self.dropped -= 1
            self.calm_since = now
            self.restored_at = now

    def _drop(self, now: float) -> None:
        self.dropped += 1
        self.recent_delays_s.clear()

        is_relapse = self.restored_at is not None and now - self.restored_at < MAX_WAIT_S
        self.wait_s = min(2 * self.wait_s, MAX_WAIT_S) if is_relapse else FIRST_WAIT_S
