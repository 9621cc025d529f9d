"""Works out how long each kind of fault has held up the uploads, without I/O."""

import itertools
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


class Sample(NamedTuple):
    """What an operator and a viewer see at one moment."""

    unix_s: float
    is_healthy: bool
    live_edge: str


class Cost(NamedTuple):
    """What one fault has cost."""

    # This is the time of a clip that was uploaded when the fault began.
    clip_s: float
    broadcast_pause_s: float
    # This is the longest time for which uploads waited and none ended, under `HEALTHY`.
    unnoticed_s: float


def measure_cost(clip: Span, uploads: list[Span], samples: list[Sample]) -> Cost:
    """The samples last from the beginning of the fault until the cluster has healed."""
    changes = [next(equal) for _, equal in itertools.groupby(samples, lambda s: s.live_edge)]
    times_s = [sample.unix_s for sample in [*changes, samples[-1]]]
    broadcast_pause_s = max(later - earlier for earlier, later in itertools.pairwise(times_s))

    unnoticed_s = 0.0
    for pause in find_pauses(uploads):
        during = [sample for sample in samples if pause.start <= sample.unix_s <= pause.end]
        steps = itertools.pairwise(during)
        healthy_s = sum(later.unix_s - own.unix_s for own, later in steps if own.is_healthy)
        unnoticed_s = max(unnoticed_s, healthy_s)
    return Cost(clip.end - clip.start, broadcast_pause_s, unnoticed_s)
