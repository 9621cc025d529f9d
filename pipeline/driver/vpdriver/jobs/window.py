"""The newest segments of a broadcast, which enter its window in order. It does no I/O."""

from collections import deque
from collections.abc import Iterable
from dataclasses import dataclass

from vpdriver.storage.records import Live, WindowSegment
from vpdriver.storage.segment_records import WINDOW_SEGMENTS, Segment

USUAL_SEGMENT_S = 2.0
# All segments of a long GOP arrive within this time.
BURST_S = 1.5
# A lost segment must have some duration, because 0 would end the broadcast.
MIN_LOST_S = 0.001


@dataclass
class Arrival:
    segment: Segment
    arrived_at: float
    # This is the name of its task, until that is done or skipped.
    task_name: str | None
    # This is set once its task is done.
    first_rendition: int | None = None


class Window:
    def __init__(self, stored: Live | None) -> None:
        self.segments = deque(stored["segments"] if stored else [], WINDOW_SEGMENTS)
        # This is exclusive.
        self.end = stored["first"] + len(stored["segments"]) if stored else 0
        self.end_s = stored.get("end_s", 0) if stored else 0.0
        # These wait for their own tasks, or for those of earlier segments.
        self.arrivals: deque[Arrival] = deque()

    @property
    def first(self) -> int:
        return self.end - len(self.segments)

    def find_arrival(self, task_name: str) -> Arrival | None:
        return next((arrival for arrival in self.arrivals if arrival.task_name == task_name), None)

    def measure_delay_s(self, arrivals: Iterable[Arrival]) -> float:
        """Sums the durations. Those of a long GOP that has just arrived are no delay."""
        earlier_s = 0.0
        newest_s = 0.0
        for arrival in arrivals:
            if self.arrivals[-1].arrived_at - arrival.arrived_at < BURST_S:
                newest_s += arrival.segment["duration_s"]
            else:
                earlier_s += arrival.segment["duration_s"]
        return earlier_s + min(newest_s, USUAL_SEGMENT_S)

    def slide(self) -> None:
        while self.arrivals and not self.arrivals[0].task_name:
            arrival = self.arrivals.popleft()
            segment = arrival.segment
            self._fill_gap_before(segment)

            entry = WindowSegment(video_s=segment["duration_s"], format=segment["format"])
            if arrival.first_rendition is not None:
                entry["first_rendition"] = arrival.first_rendition
            self.segments.append(entry)
            self.end = segment["number"] + 1
            self.end_s = segment["start_s"] + segment["duration_s"]

    def _fill_gap_before(self, segment: Segment) -> None:
        """The numbers in a playlist are consecutive, so lost segments share the missing time."""
        lost = segment["number"] - self.end
        if lost >= WINDOW_SEGMENTS:
            self.segments.clear()
        elif lost and self.segments:
            video_s = max(MIN_LOST_S, (segment["start_s"] - self.end_s) / lost)
            self.segments.extend([WindowSegment(video_s=video_s, format=segment["format"])] * lost)


def has_ended(segments: Iterable[WindowSegment]) -> bool:
    """The last segment of a broadcast is the only one without a duration."""
    return any(not segment["video_s"] for segment in segments)
