"""Works out how long each kind of fault has held up the uploads, without I/O."""

from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass
from typing import NamedTuple


class Span(NamedTuple):
    """Both ends are Unix times in seconds."""

    start: float
    end: float


@dataclass(frozen=True)
class Episode:
    """The faults between one healthy state and the next."""

    kinds: list[str]
    # A boot or a termination was delayed.
    is_slow: bool
    span: Span


@dataclass
class Summary:
    """The worst figures of one kind of fault. `None` means that the case has not occurred."""

    faults: int = 0
    # These two count only the episodes with a single fault and no delays.
    pause_s: float | None = None
    upload_s: float | None = None
    combined_pause_s: float | None = None


def find_pauses(uploads: list[Span]) -> Iterator[Span]:
    """A pause is a time in which uploads wait and none ends."""
    previous_end = 0.0
    for end in sorted(upload.end for upload in uploads):
        waiting_since = min(upload.start for upload in uploads if upload.end >= end)
        yield Span(max(previous_end, waiting_since), end)
        previous_end = end


def _find_longest_s(spans: list[Span], episode: Episode) -> float:
    own = [span for span in spans if episode.span.start < span.end <= episode.span.end]
    return max((span.end - span.start for span in own), default=0)


def summarize(episodes: list[Episode], uploads: list[Span]) -> dict[str, Summary]:
    pauses = list(find_pauses(uploads))
    summaries: dict[str, Summary] = defaultdict(Summary)
    for episode in episodes:
        pause_s = _find_longest_s(pauses, episode)
        for kind in episode.kinds:
            summary = summaries[kind]
            summary.faults += 1
            if len(episode.kinds) > 1 or episode.is_slow:
                summary.combined_pause_s = max(summary.combined_pause_s or 0, pause_s)
            else:
                summary.pause_s = max(summary.pause_s or 0, pause_s)
                summary.upload_s = max(summary.upload_s or 0, _find_longest_s(uploads, episode))
    return dict(sorted(summaries.items()))
