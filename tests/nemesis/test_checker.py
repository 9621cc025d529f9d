"""Each check accepts what vp promises, and names each way of breaking that promise."""

import json
from collections.abc import Iterable
from dataclasses import replace

import pytest

from checker import (
    Census,
    File,
    Inventory,
    Recording,
    Rows,
    Stop,
    check_batch,
    check_export,
    check_file,
    check_leaks,
    check_rows,
    check_stop,
    check_stream,
    check_victims,
    list_rebuilt_volumes,
)


def assert_verdict(violations: Iterable[str], expected: str | None) -> None:
    if expected is None:
        assert list(violations) == []
    else:
        [violation] = violations
        assert expected in violation


DONE = ("done", None)
OUTPUTS = {"video": "1", "poster": "2"}
FILE = File("clip.mp4", ["a"], [DONE], OUTPUTS, OUTPUTS)


@pytest.mark.parametrize(
    ("file", "expected"),
    [
        (FILE, None),
        (replace(FILE, jobs=[]), "0 jobs"),
        (replace(FILE, jobs=["a", "b"]), "2 jobs"),
        (replace(FILE, results=[]), "0 results"),
        (replace(FILE, results=[("failed", "Crashed."), DONE]), "2 results"),
        (replace(FILE, results=[("failed", "Crashed.")]), "is failed: Crashed."),
        (replace(FILE, results=[("done", "Damaged.")]), "Damaged."),
        (replace(FILE, outputs=OUTPUTS | {"video": "3"}), "['video']"),
        (replace(FILE, outputs=OUTPUTS | {"extra": "3"}), "['extra']"),
        (replace(FILE, outputs={"video": "1"}), "['poster']"),
    ],
)
def test_a_file_has_one_result_with_the_undisturbed_bytes(file: File, expected: str | None) -> None:
    assert_verdict(check_file(file), expected)


@pytest.mark.parametrize(
    ("state", "done", "expected"),
    [("done", 6, None), ("done", 5, "5 of 6"), ("done", 7, "7 of 6"), ("running", 6, "running")],
)
def test_a_batch_counts_each_item_once(state: str, done: int, expected: str | None) -> None:
    assert_verdict(check_batch("batch", 6, state, done), expected)


def record(*runs: Iterable[int], reason: str = "") -> list[Recording]:
    return [Recording("job", "done", reason, [frame for run in runs for frame in run])]


FIRST = range(1, 101)
SECOND = range(101, 201)
RECONNECTED = "The publisher reconnected 1 time. The time in between is left out."
EMPTY = "The video or audio of 1 segment was lost or could not be decoded, and is left empty."
DROPPED = "The recording lacks 5 frames whose keyframe is missing."
GAP_REPORT = "A function got no frames. The rows have a vp_gap in 1 of 15 segments."


@pytest.mark.parametrize(
    ("connections", "recordings", "expected"),
    [
        ([FIRST], record(FIRST), None),
        ([FIRST], record([1], FIRST), "repeated"),
        ([FIRST], [], "no recorded frame"),
        ([FIRST], [Recording("job", "failed", "", [])], "is failed"),
        ([FIRST], record(FIRST[1:]), "lacks 1 frames"),
        ([FIRST], record(FIRST[:-1]), "lacks 1 frames"),
        ([FIRST], record(FIRST[:50], FIRST[51:]), "lacks 1 frames"),
        ([FIRST], record(FIRST[:60], FIRST[40:]), "out of order"),
        ([FIRST], record(FIRST, [500]), "not sent"),
        ([FIRST], record(FIRST[5:], reason=DROPPED), None),
        ([FIRST], record(FIRST[6:], reason=DROPPED), "lacks 6 frames"),
        ([FIRST], record(FIRST[2:], reason="2 frames could not be decoded."), None),
        ([FIRST], record(FIRST[20:]), "lacks 20 frames"),
        ([FIRST], record(FIRST[20:], reason=EMPTY), None),
        ([FIRST], record(FIRST[1:], reason=GAP_REPORT), "lacks 1 frames"),
        ([FIRST], record(FIRST[40:], reason=EMPTY), "lacks 40 frames"),
        ([FIRST, SECOND], record(FIRST[:70], SECOND, reason=RECONNECTED), None),
        ([FIRST, SECOND], record(FIRST[:70], SECOND), "interrupted 1 times"),
        ([FIRST, SECOND], record(FIRST[:9], FIRST[10:], SECOND, reason=RECONNECTED), "lacks 1"),
        ([FIRST, SECOND], record(FIRST, SECOND[:-1], reason=RECONNECTED), "lacks 1"),
        ([FIRST, SECOND], record(FIRST[:70]) + record(SECOND), None),
        ([range(1, 1), FIRST], record(FIRST), None),
    ],
)
def test_a_recording_lacks_only_what_its_job_reports(
    connections: list[range], recordings: list[Recording], expected: str | None
) -> None:
    assert_verdict(check_stream("stream", connections, recordings), expected)


def write_rows(frames: Iterable[int], **fields: object) -> bytes:
    rows = [{"time_s": frame / 10, "unix_ms": frame * 100, **fields} for frame in frames]
    return "".join(f"{json.dumps(row)}\n" for row in rows).encode()


ROWS = write_rows(FIRST, number=1)


@pytest.mark.parametrize(
    ("followed", "exit_code", "expected"),
    [
        (ROWS, 0, None),
        (ROWS, -9, "code -9"),
        (b"", 0, "from byte 0 on"),
        (ROWS[:-1], 0, f"from byte {len(ROWS) - 1} on"),
        (ROWS + ROWS[-5:], 0, f"from byte {len(ROWS)} on"),
        (write_rows(FIRST, number=2), 0, "differ"),
    ],
)
def test_a_follower_gets_the_bytes_of_the_final_file(
    followed: bytes, exit_code: int, expected: str | None
) -> None:
    [recording] = record(FIRST)
    assert_verdict(check_rows(recording, Rows(ROWS, followed, exit_code)), expected)


GAP = write_rows([1], vp_gap={})


@pytest.mark.parametrize(
    ("published", "reason", "expected"),
    [
        (ROWS, "", None),
        (b"", "", "0 rows and 0 gaps for 100 frames"),
        (ROWS[:-5], "", "not JSON Lines"),
        (ROWS.replace(b"unix_ms", b"other", 1), "", "wall-clock time"),
        (write_rows(FIRST[1:]), "", "99 rows"),
        (write_rows([*FIRST, 101]), "", "101 rows"),
        (write_rows([2, *FIRST[1:]]), "", "repeated"),
        (write_rows([2, 1, *FIRST[2:]]), "", "out of order"),
        (GAP + write_rows(FIRST[20:]), GAP_REPORT, None),
        (GAP + write_rows(FIRST[20:]), "", "reports 0"),
        (GAP + write_rows(FIRST[40:]), GAP_REPORT, "60 rows and 1 gaps"),
    ],
)
def test_each_frame_has_one_row_or_a_reported_gap(
    published: bytes, reason: str, expected: str | None
) -> None:
    [recording] = record(FIRST, reason=reason)
    assert_verdict(check_rows(recording, Rows(published, published, 0)), expected)


CLEAN = Inventory({"i-1"}, {"i-1"}, {"vol-1"}, {"vol-1"}, set(), set())


@pytest.mark.parametrize(
    ("inventory", "expected"),
    [
        (CLEAN, None),
        (replace(CLEAN, instances={"i-1", "i-2"}), "no members"),
        (replace(CLEAN, members={"i-1", "i-2"}), "no instance"),
        (replace(CLEAN, volumes={"vol-1", "vol-2"}), "vol-2"),
        (replace(CLEAN, intermediate_keys={"open/a"}), "open/a"),
        (replace(CLEAN, ffmpeg_pids={"7"}), "ffmpeg"),
    ],
)
def test_nothing_leaks(inventory: Inventory, expected: str | None) -> None:
    assert_verdict(check_leaks(inventory), expected)


@pytest.mark.parametrize(
    ("kinds", "expected"),
    [
        ("slot_rebuilding volume_abandoned slot_assigned", {"vol-1"}),
        ("volume_abandoned slot_assigned", set()),
        # The rebuild was called off, so something else has abandoned the volume.
        ("slot_rebuilding slot_assigned volume_abandoned", set()),
    ],
)
def test_only_a_rebuild_may_leave_a_volume(kinds: str, expected: set[str]) -> None:
    fields = {"volume": "vol-1"}
    events = [{"kind": kind, "subject": "kafka-1", "fields": fields} for kind in kinds.split()]
    assert list_rebuilt_volumes(events) == expected


ALL = "123"


@pytest.mark.parametrize(
    ("running", "healthy", "size", "expected"),
    [
        # The members that run at each census, five seconds apart. The first stops after the fourth.
        ([ALL, ALL, ALL, ALL, "23"], ALL, 3, None),
        ([ALL, "12", "12", "12", "2"], ALL, 3, "only 1 of 3"),
        # The leader could not know yet that the third had died.
        ([ALL, ALL, ALL, "12", "2"], ALL, 3, None),
        # The third may have returned just before the stop.
        (["12", "12", "12", "12", "23"], ALL, 3, None),
        # A member that does not serve takes nothing away.
        (["12", "12", "12", "12", "2"], "2", 3, None),
        (["12", "12", "2", "12", "2"], ALL, 3, None),
        (["1", "1", "1", "1", ""], ALL, 1, None),
        (["123", "123", "123", "123", "23"], ALL, 5, "only 2 of 5"),
    ],
)
def test_a_stop_leaves_a_majority(
    running: list[str], healthy: str, size: int, expected: str | None
) -> None:
    def name_slots(members: str) -> set[str]:
        return {f"zookeeper-{member}" for member in members} | {"kafka-2", "kafka-3"}

    censuses = [
        Census(5 * index, {"zookeeper": size}, name_slots(members), name_slots(healthy))
        for index, members in enumerate(running)
    ]
    assert_verdict(check_stop(Stop(16, "zookeeper-1"), censuses), expected)


@pytest.mark.parametrize(
    ("required", "struck", "expected"),
    [(["a", "b"], {"a"}, "b has found no victim"), (["a", "b"], {"b"}, None), ([], {"a"}, None)],
)
def test_each_required_kind_finds_a_victim(
    required: list[str], struck: set[str], expected: str | None
) -> None:
    assert_verdict(check_victims(required, {"b"}, struck), expected)


@pytest.mark.parametrize(
    ("state", "frames", "expected"),
    [
        ("done", [1, 2, 5], None),
        ("done", [1, 2, 2, 5], "differ"),
        ("done", [1, 5], "differ"),
        ("failed", [], "is failed"),
    ],
)
def test_an_export_has_the_frames_of_all_recordings(
    state: str, frames: list[int], expected: str | None
) -> None:
    recordings = [Recording("a", "done", "", [1, 2]), Recording("b", "done", "", [5])]
    assert_verdict(check_export(Recording("c", state, "", frames), recordings), expected)
