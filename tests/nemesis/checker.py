"""Checks what a run has observed, without I/O. Each check yields a sentence for each violation."""

import itertools
import json
import re
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

FRAME_RATE = 10
# A live segment lasts less than 3 s (`TARGET_DURATION_S` in vp-media).
MAX_SEGMENT_FRAMES = 3 * FRAME_RATE
# A leader knows of a dead process after a lease, which is 4 s here. The rest is for a busy host.
NOTICE_WITHIN_S = 10

# The SHA-256 of each output, by its name.
Hashes = dict[str, str]


@dataclass(frozen=True)
class File:
    """An upload or a batch's item that vp has accepted."""

    key: str
    jobs: list[str]
    # These are the distinct states and reasons that its jobs' final records had at any time.
    results: list[tuple[str, str | None]]
    outputs: Hashes
    undisturbed: Hashes


def check_file(file: File) -> Iterator[str]:
    subject = f"{file.key} ({', '.join(file.jobs)})"
    if len(file.jobs) != 1:
        yield f"{subject} has {len(file.jobs)} jobs."
    elif len(file.results) != 1:
        yield f"{subject} has {len(file.results)} results: {file.results}."
    elif file.results != [("done", None)]:
        state, reason = file.results[0]
        yield f"{subject} is {state}: {reason}"
    elif file.outputs != file.undisturbed:
        names = {name for name, _ in file.outputs.items() ^ file.undisturbed.items()}
        yield f"{subject} differs from the undisturbed bytes in {sorted(names)}."


def check_batch(batch: str, items: int, state: str, done: int) -> Iterator[str]:
    if state != "done" or done != items:
        yield f"The batch {batch} is {state}, and counts {done} of {items} items as done."


@dataclass(frozen=True)
class Recording:
    job: str
    state: str
    reason: str
    # The numbers that the decoded frames show.
    frames: list[int]


def _sum_reported(pattern: str, recordings: list[Recording]) -> int:
    """A job reports its losses only in sentences, which `Loss::explain` in vp-media writes."""
    reasons = " ".join(recording.reason for recording in recordings)
    return sum(map(int, re.findall(pattern, reasons)))


def check_stream(name: str, connections: list[range], recordings: list[Recording]) -> Iterator[str]:
    """Compares the frames that each connection has sent with those of the stream's recordings.

    All connections but the last have broken. There are several recordings if the publisher has
    stayed away for so long that its broadcast has ended.
    """
    subject = f"The stream {name} ({', '.join(recording.job for recording in recordings)})"
    for recording in recordings:
        if recording.state != "done":
            yield f"{subject} is {recording.state}: {recording.reason}"
            return

    frames = [frame for recording in recordings for frame in recording.frames]
    recorded = set(frames)
    if not recorded:
        yield f"{subject} has no recorded frame."
        return
    if frames != sorted(recorded):
        yield f"{subject} has frames out of order, or repeated."
    if foreign := recorded.difference(*connections):
        yield f"{subject} has {len(foreign)} frames that were not sent."

    # A broken connection loses its end. One that left no frame was never accepted.
    *broken, last = connections
    accepted = [sent for sent in broken if not recorded.isdisjoint(sent)]
    breaks = _sum_reported(r"(?:reconnected|interrupted) (\d+) time", recordings)
    if len(accepted) > breaks + len(recordings) - 1:
        yield f"{subject} was interrupted {len(accepted)} times, but reports {breaks}."

    delivered = [range(sent.start, max(recorded.intersection(sent))) for sent in accepted]
    missing = [frame for frame in itertools.chain(*delivered, last) if frame not in recorded]
    reported = (
        _sum_reported(r"lacks (\d+) frame", recordings)
        + _sum_reported(r"(\d+) frames? could not be decoded", recordings)
        # "1 of 5 segments" is about the rows, and so excuses no frame.
        + _sum_reported(r"(?<!\d of )\b(\d+) (?:segment|part)", recordings) * MAX_SEGMENT_FRAMES
    )
    if len(missing) > reported:
        place = f"between {missing[0]} and {missing[-1]} of {connections}"
        yield f"{subject} lacks {len(missing)} frames {place}, but reports {reported}."


def check_export(export: Recording, recordings: list[Recording]) -> Iterator[str]:
    """An export of a whole stream has the frames of its recordings."""
    subject = f"The export {export.job}"
    frames = [frame for recording in recordings for frame in recording.frames]
    if export.state != "done":
        yield f"{subject} is {export.state}: {export.reason}"
    elif export.frames != frames:
        counts = f"{len(export.frames)} and {len(frames)}"
        yield f"{subject} and the recordings differ in their {counts} frames."


@dataclass(frozen=True)
class Rows:
    """The output of a function that yields one row for each frame of a broadcast."""

    published: bytes
    # This is what all runs of the follower have written, and how the last one has ended.
    followed: bytes
    exit_code: int


def check_rows(recording: Recording, rows: Rows) -> Iterator[str]:
    subject = f"The rows of {recording.job}"
    if rows.exit_code != 0:
        yield f"{subject} have a follower that ends with the code {rows.exit_code}."
    if rows.followed != rows.published:
        pairs = itertools.zip_longest(rows.followed, rows.published)
        position = next(index for index, (own, other) in enumerate(pairs) if own != other)
        sizes = f"{len(rows.followed)} followed and {len(rows.published)} published bytes"
        yield f"{subject} have {sizes}, which differ from byte {position} on."

    try:
        parsed = [json.loads(line) for line in rows.published.splitlines()]
    except ValueError:
        yield f"{subject} are not JSON Lines."
        return

    times_s = [row["time_s"] for row in parsed]
    if times_s != sorted(set(times_s)):
        yield f"{subject} are out of order, or repeated."
    if not all("unix_ms" in row for row in parsed):
        yield f"{subject} lack the wall-clock time."

    # A gap stands for at most one segment, and `sum_up_function_failures` in vp-media counts those.
    gaps = sum("vp_gap" in row for row in parsed)
    reported_gaps = _sum_reported(r"vp_gap in (\d+) of", [recording])
    frame_count = len(recording.frames)
    missing = frame_count - (len(parsed) - gaps)
    if gaps > reported_gaps:
        yield f"{subject} have {gaps} gaps, but the job reports {reported_gaps}."
    if not 0 <= missing <= gaps * MAX_SEGMENT_FRAMES:
        counts = f"{len(parsed) - gaps} rows and {gaps} gaps"
        yield f"{subject} are {counts} for {frame_count} frames."


@dataclass(frozen=True)
class Inventory:
    """What exists in a region that has no work left."""

    instances: set[str]
    members: set[str]
    volumes: set[str]
    volumes_of_slots: set[str]
    intermediate_keys: set[str]
    ffmpeg_pids: set[str]


def list_rebuilt_volumes(events: list[dict[str, Any]]) -> set[str]:
    """Lists the volumes that vp keeps after it has rebuilt their members, so they are no leaks."""
    rebuilding = set()
    volumes = set()
    for event in events:
        slot = event.get("subject")
        match event.get("kind"):
            case "slot_rebuilding":
                rebuilding.add(slot)
            case "slot_assigned":
                rebuilding.discard(slot)
            case "volume_abandoned" if slot in rebuilding:
                volumes.add(event["fields"]["volume"])
    return volumes


def check_leaks(inventory: Inventory) -> Iterator[str]:
    leaks = {
        "instances are no members": inventory.instances - inventory.members,
        "members have no instance": inventory.members - inventory.instances,
        "volumes belong to no slot": inventory.volumes - inventory.volumes_of_slots,
        "intermediate objects are left": inventory.intermediate_keys,
        "ffmpeg processes are left": inventory.ffmpeg_pids,
    }
    for what, names in leaks.items():
        if names:
            yield f"{len(names)} {what}, such as {sorted(names)[:5]}."


@dataclass(frozen=True)
class Census:
    """The slots at one moment."""

    unix_s: float
    # The number of members of each role that has a quorum.
    sizes: dict[str, int]
    # These truly have a process.
    running: set[str]
    # The leader calls these healthy.
    healthy: set[str]


@dataclass(frozen=True)
class Stop:
    """The leader has asked a live node to stop a slot."""

    unix_s: float
    slot: str


def _role_of(slot: str) -> str:
    return slot.rpartition("-")[0]


def check_stop(stop: Stop, censuses: list[Census]) -> Iterator[str]:
    """A member that serves may stop only if a majority is left. Every doubt excuses the leader."""
    since_s = stop.unix_s - NOTICE_WITHIN_S
    earlier = [census for census in censuses if census.unix_s <= since_s]
    recent = [census for census in censuses if since_s < census.unix_s <= stop.unix_s]
    later = [census for census in censuses if census.unix_s > stop.unix_s]
    if not earlier or not recent:
        return

    role = _role_of(stop.slot)
    before = [earlier[-1], *recent]
    size = recent[-1].sizes.get(role, 0)
    has_served = all(stop.slot in census.running & census.healthy for census in before)

    running = {slot for census in before + later[:1] for slot in census.running}
    peers = {slot for slot in running if _role_of(slot) == role and slot != stop.slot}
    if has_served and size > 1 and len(peers) <= size // 2:
        yield f"vp has stopped {stop.slot}, although only {len(peers)} of {size} members were left."


def check_victims(required: list[str], missed: set[str], struck: set[str]) -> Iterator[str]:
    """A run that was asked for a kind of fault proves nothing about it if that always missed."""
    for kind in sorted(set(required) & (missed - struck)):
        yield f"{kind} has found no victim. Run it alone, or with more --faults."
