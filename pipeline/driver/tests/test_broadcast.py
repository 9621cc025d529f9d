"""A broadcast's window, its cores, and what happens when the workers fall behind."""

import json

import pytest

from fakes import JOB, OTHER_JOB, build_success
from simulation import KEEPS_RUNNING, TARGET_S, LiveSimulation
from vpdriver.common.errors import Fenced
from vpdriver.common.progress import Demand
from vpdriver.spark.transcoder import build_failure
from vpdriver.storage import fence, keys
from vpdriver.storage.objects import to_json
from vpdriver.storage.records import Outcome


def test_a_segment_is_shown_without_a_wait_and_only_after_those_before_it() -> None:
    sim = LiveSimulation()
    sim.send_segments(notes=["The stream has no audio."])
    sim.step()
    sim.step()
    assert sim.window == range(1)
    assert sim.live["notes"] == ["The stream has no audio."]

    sim.outcomes["live-1"] = KEEPS_RUNNING
    sim.send_segments(2)
    sim.run_for(3)
    assert "live-2" in sim.started_tasks
    assert sim.window == range(1)

    del sim.outcomes["live-1"]
    sim.step()
    assert sim.window == range(3)
    assert sim.live["notes"] == []


def test_the_window_follows_each_segment_and_the_claim_each_part() -> None:
    sim = LiveSimulation()
    sim.store.requests.clear()
    sim.stream(100)
    assert sim.window == range(70, 100)
    assert sim.first_renditions == [1] * 30
    assert len(sim.list_writes(keys.window(JOB))) == 100
    # The first segment causes one write.
    assert len(sim.list_writes(keys.JOBS)) == 1 + 3
    assert not [key for method, key in sim.store.requests if method == "list" and JOB in key]


def test_failures_and_changing_notes_do_not_rewrite_the_claim_with_each_segment() -> None:
    sim = LiveSimulation(rows_lookahead_s=0, part_s=600)
    sim.stream(3)
    sim.stream(1, notes=["New."])
    assert sim.read_result()["live"]["notes"] == ["New."]

    sim.store.requests.clear()
    for number in range(4, 94):
        sim.outcomes[f"live-{number}"] = build_failure("fatal", "no")
        sim.outcomes[f"rows-{number}"] = {**build_success(), "reason": f"Frame {number} is bad."}
        sim.stream(1)
    assert len(sim.list_writes(keys.JOBS)) in (2, 3)
    assert sim.read_result()["failed_attempts"]


@pytest.mark.parametrize(("is_announced", "reads"), [(True, 2), (False, 3)])
def test_segments_are_polled_each_second_only_without_announcements(
    is_announced: bool, reads: int
) -> None:
    sim = LiveSimulation()
    sim.is_announced = is_announced
    sim.stream(5)
    sim.store.requests.clear()
    sim.stream(20, step_s=0.25)
    assert sim.window.stop == 25
    assert sum("/segments/" in key for _, key in sim.store.requests) == 20 * reads


def test_a_segment_without_a_task_enters_the_window_at_once() -> None:
    sim = LiveSimulation()
    sim.stream(1)
    sim.stream(1, task=None, format=1)
    assert sim.live["segments"] == [
        {"video_s": 2, "format": 0, "first_rendition": 1},
        {"video_s": 2, "format": 1},
    ]


def test_after_its_last_segment_it_ends_as_any_job() -> None:
    sim = LiveSimulation()
    sim.send_segments(2)
    sim.send_segments(is_last=True)
    result = sim.run_to_end()
    assert (result["state"], result["archive"]["video"]["segment"]) == ("done", 3)
    assert "live" not in result
    assert sim.started_tasks == ["live-0", "live-1", "assemble"]
    assert sim.live["segments"][-1]["video_s"] == 0


@pytest.mark.parametrize("has_ended", [False, True])
def test_a_new_driver_continues_after_the_window(has_ended: bool) -> None:
    sim = LiveSimulation()
    sim.outcomes["assemble"] = KEEPS_RUNNING
    sim.stream(3)
    sim.send_segments(is_last=has_ended)
    sim.run_until(lambda: "assemble" in sim.started_tasks if has_ended else len(sim.window) == 4)
    sim.start_driver(generation=6)
    sim.started.clear()
    sim.send_segments(0 if has_ended else 1)
    sim.run_for(3)
    assert sim.started_tasks == (["assemble"] if has_ended else ["live-4"])
    assert sim.window == range(4 if has_ended else 5)


def test_an_old_driver_cannot_overwrite_the_window_of_a_new_one() -> None:
    sim = LiveSimulation()
    sim.stream(2)
    fence.take_directory(sim.store, 6, "new")
    window = sim.live | {"notes": ["New."]}
    fence.write_window(sim.store, JOB, window, generation=6, etag=None)
    with pytest.raises(Fenced):
        sim.stream(1)
    assert sim.live == window


def test_after_a_long_absence_the_driver_reads_only_the_newest_segments() -> None:
    sim = LiveSimulation()
    sim.stream(2)
    sim.send_segments(5000)
    sim.start_driver(generation=6)
    sim.store.requests.clear()
    sim.stream(10)
    assert sim.window == range(4982, 5012)
    assert sim.read_result()["archive"]["video"] == sim.indexed
    assert sum("/segments/" in key for _, key in sim.store.requests) < 100


def test_live_tasks_go_first_and_files_leave_them_a_core() -> None:
    sim = LiveSimulation()
    sim.outcomes = dict.fromkeys(("chunk-0", "chunk-1", "chunk-2"), KEEPS_RUNNING)
    sim.stream(1)
    sim.add_upload(OTHER_JOB)
    sim.run_for(2)
    assert sim.started_tasks == ["live-0", "chunk-0"]

    sim.send_segments()
    sim.step()
    assert sim.started_tasks == ["live-0", "chunk-0", "live-1"]


def test_a_broadcast_asks_for_its_cores_also_between_segments() -> None:
    sim = LiveSimulation()
    sim.stream(1)
    assert sim.demand == Demand(work_s=TARGET_S, tasks=1)

    sim.broadcast.actual_s = 4  # That is for 2 s of video, so the tasks use two cores.
    sim.step()
    assert sim.demand == Demand(work_s=3 * TARGET_S, tasks=3)


@pytest.mark.parametrize(("transform_lookahead_s", "smallest"), [(None, 3), (0, 4)])
def test_slow_workers_drop_renditions_but_the_last_only_with_a_transform(
    transform_lookahead_s: float | None, smallest: int
) -> None:
    sim = LiveSimulation(None, transform_lookahead_s)
    sim.cores = 1
    seen = set()
    for _ in range(60):
        sim.send_segments(3, first_rendition=2)
        sim.step(2)
        sim.step(2)
        seen.update(sim.first_renditions)
        assert sim.sent_segments - sim.window.stop <= 15 + 3, "the delay is above 30 s"
    assert seen == {None, *range(2, smallest + 1)}
    assert sim.live["dropped_renditions"] == smallest - 2
    assert "cannot keep up" in sim.read_result()["live"]["notes"][0]


def test_a_dropped_rendition_returns_and_the_window_says_what_was_encoded() -> None:
    sim = LiveSimulation()
    sim.outcomes["live-0"] = KEEPS_RUNNING
    sim.stream(1)
    sim.broadcast.shedding.dropped = 1
    del sim.outcomes["live-0"]
    sim.stream(2)
    assert sim.first_renditions == [1, 2, 2]
    assert sim.latest_requests["live-1"]["first_rendition"] == 2

    sim.stream(30)
    assert (sim.first_renditions[-1], sim.live["dropped_renditions"]) == (1, 0)


def test_the_segments_of_a_long_gop_are_no_delay() -> None:
    sim = LiveSimulation()
    sim.send_segments(20)
    sim.run_for(20)
    assert sim.first_renditions == [1] * 20


def test_catching_up_after_a_failure_drops_no_rendition() -> None:
    sim = LiveSimulation()
    sim.cores = 0
    sim.send_segments(14)
    sim.run_for(5)
    sim.cores = 1
    sim.run_until(lambda: len(sim.window) == 14)
    assert sim.live["dropped_renditions"] == 0


@pytest.mark.parametrize("outcome", [KEEPS_RUNNING, build_failure("fatal", "no")])
def test_a_segment_that_never_succeeds_stays_in_the_window_as_a_gap(
    outcome: Outcome | None,
) -> None:
    sim = LiveSimulation()
    sim.cores = 4
    sim.outcomes["live-1"] = outcome
    sim.stream(22)
    assert sim.first_renditions == [1, None, *[1] * 20]
    assert sim.live["dropped_renditions"] == 0
    assert not sim.latest_requests["live-1"]["is_given_up"]


def test_a_stream_with_tasks_and_no_worker_says_so() -> None:
    sim = LiveSimulation()
    sim.cores = 0
    sim.stream(60)
    assert sim.read_result()["reason_code"] == "no_worker"
    assert "Waiting for a worker" in sim.alarm
    assert sim.first_renditions == [None] * 30


def test_a_broadcast_without_live_ingest_ends_with_its_recording() -> None:
    sim = LiveSimulation()
    sim.send_segments()
    sim.run_for(1750, step_s=50)
    assert sim.started_tasks == ["live-0"]
    assert sim.run_to_end()["state"] == "done"
    assert sim.started_tasks == ["live-0", "pack", "assemble"]


@pytest.mark.parametrize("transform_lookahead_s", [None, 0])
@pytest.mark.parametrize("record", [b'{"task": 1}', None])
def test_a_lost_record_ends_neither_the_broadcast_nor_its_rows(
    record: bytes | None, transform_lookahead_s: float | None
) -> None:
    sim = LiveSimulation(0, transform_lookahead_s)
    sim.send_segments(4)
    for number in (1, 2):
        del sim.store.objects[sim.name_segment(number)]
    if record:
        sim.store.objects[sim.name_segment(2)] = record
    sim.run_until(lambda: sim.first_renditions == [1, None, None, 1])
    assert [segment["video_s"] for segment in sim.live["segments"]] == [2] * 4

    sim.send_segments(is_last=True)
    assert sim.run_to_end()["state"] == "done"
    assert "rows-3" in sim.started_tasks
    assert sim.read_result()["archive"]["rows"]["segment"] == 5
    assert not sim.list_writes(keys.segment(JOB, ""))


@pytest.mark.parametrize("target", [{}, {"target_s": 0}])
def test_a_broadcast_from_before_the_upgrade_fails_and_keeps_its_archive(
    target: dict[str, int],
) -> None:
    sim = LiveSimulation()
    sim.stream(40)
    plan = json.loads(sim.store.objects[keys.plan(JOB)])
    del plan["input"]["target_s"]
    plan["input"] |= target
    sim.store.objects[keys.plan(JOB)] = to_json(plan)

    sim.start_driver(generation=6)
    result = sim.run_to_end()
    assert (result["state"], result["reason_code"]) == ("failed", "bad_input")
    assert "Its archive stays." in result["reason"]
    assert result["archive"]["video"]["part"] == 1
