"""A broadcast's window, its cores, and what happens when the workers fall behind."""

import json

import pytest

from fakes import JOB, OTHER_JOB, build_success, make_task
from simulation import KEEPS_RUNNING, TARGET_S, LiveSimulation, Simulation
from vpdriver.common.progress import Demand
from vpdriver.spark.transcoder import build_failure
from vpdriver.storage import keys


def test_a_segment_is_shown_without_a_wait_and_only_after_those_before_it() -> None:
    sim = LiveSimulation()
    sim.send_segments(notes=["The stream has no audio."])
    sim.step()
    sim.step()
    assert sim.window == range(1)
    assert sim.read_result()["live"]["notes"] == ["The stream has no audio."]

    sim.outcomes["live-1"] = KEEPS_RUNNING
    sim.send_segments(2)
    sim.run_for(3)
    assert "live-2" in sim.started_tasks
    assert sim.window == range(1)

    del sim.outcomes["live-1"]
    sim.step()
    assert sim.window == range(3)
    assert sim.read_result()["live"]["notes"] == []


def test_the_claim_and_the_requests_do_not_grow_with_the_broadcast() -> None:
    sim = LiveSimulation()
    sim.store.requests.clear()
    for _ in range(100):
        sim.send_segments()
        sim.run_for(2)
    assert sim.window == range(70, 100)
    assert set(sim.dropped_by_task.values()) == {0}
    assert not [key for method, key in sim.store.requests if method == "list" and "work" in key]


def test_after_its_last_segment_it_ends_as_any_job_with_all_renditions() -> None:
    sim = LiveSimulation()
    sim.broadcast.shedding.dropped = 1
    sim.send_segments(2)
    sim.send_segments(video_s=0)
    sim.outcomes["pack"] = build_success(stages=[[make_task("live-0")]])
    sim.run_until(lambda: sim.started_tasks.count("live-0") == 2)
    del sim.outcomes["pack"]

    assert sim.run_to_end()["state"] == "done"
    assert "live" not in sim.read_result()
    assert sim.read_result()["archive"]["video"]["segment"] == 3
    assert sim.started_tasks == ["live-0", "live-1", "live-2", "pack", "live-0", "pack", "assemble"]
    assert sim.dropped_by_task["live-1"] == 1
    assert sim.dropped_by_task["live-0"] == 0


@pytest.mark.parametrize("has_ended", [False, True])
def test_a_new_driver_continues_after_the_claim(has_ended: bool) -> None:
    sim = LiveSimulation()
    sim.outcomes["assemble"] = KEEPS_RUNNING
    sim.send_segments(3)
    sim.send_segments(video_s=0 if has_ended else 2)
    sim.run_until(lambda: "assemble" in sim.started_tasks if has_ended else len(sim.window) == 4)
    sim.start_driver(generation=6)
    sim.started.clear()
    sim.send_segments(0 if has_ended else 1, has_arrived=False)
    sim.store.objects[keys.block(JOB, "4")] = b"x"
    sim.run_for(2)
    assert sim.started_tasks == (["assemble"] if has_ended else ["live-4"])
    assert sim.window == range(4 if has_ended else 5)


def test_live_tasks_go_first_and_files_leave_them_a_core() -> None:
    sim = LiveSimulation()
    sim.outcomes = dict.fromkeys(("chunk-0", "chunk-1", "chunk-2"), KEEPS_RUNNING)
    sim.add_upload(OTHER_JOB)
    sim.run_for(2)
    assert sim.started_tasks == ["chunk-0"]

    sim.send_segments()
    sim.step()
    assert sim.started_tasks == ["chunk-0", "live-0"]


def test_a_broadcast_asks_for_its_cores_also_between_segments() -> None:
    sim = LiveSimulation()
    assert sim.demand == Demand(work_s=TARGET_S, tasks=1)

    sim.send_segments()
    sim.run_for(2)
    sim.broadcast.actual_s = 4  # That is for 2 s of video, so the tasks use two cores.
    sim.step()
    assert sim.demand == Demand(work_s=3 * TARGET_S, tasks=3)


def test_workers_that_fall_behind_drop_renditions_but_never_the_last() -> None:
    sim = LiveSimulation()
    sim.cores = 1
    seen = set()
    for _ in range(40):
        sim.send_segments(3)
        sim.step(2)
        sim.step(2)
        seen.add(sim.read_result()["live"]["dropped_renditions"])
        assert sim.sent_segments - sim.window.stop <= 15 + 3, "the delay is above 30 s"
    assert seen == {0, 1, 2}
    assert "its largest 2 renditions" in sim.read_result()["live"]["notes"][0]
    assert "segments skipped" in sim.log_messages
    assert max(sim.dropped_by_task.values()) == 2


def test_a_dropped_rendition_returns_and_is_offered_once_the_window_has_it() -> None:
    sim = LiveSimulation()
    sim.broadcast.shedding.dropped = sim.broadcast.shedding.hidden = 1
    while sim.read_result()["live"]["dropped_renditions"] or not sim.window:
        assert sim.now < 150
        sim.send_segments()
        sim.run_for(2)

    assert sim.dropped_by_task["live-0"] == 1
    assert {sim.dropped_by_task[f"live-{number}"] for number in sim.window} == {0}


def test_catching_up_after_a_failure_drops_no_rendition() -> None:
    sim = LiveSimulation()
    sim.cores = 0
    sim.send_segments(14)
    sim.run_for(5)
    sim.cores = 1
    sim.run_until(lambda: len(sim.window) == 14)
    assert sim.read_result()["live"]["dropped_renditions"] == 0


@pytest.mark.parametrize("has_arrived", [True, False])
def test_a_segment_that_never_succeeds_is_skipped_and_drops_no_rendition(has_arrived: bool) -> None:
    sim = LiveSimulation()
    sim.send_segments()
    sim.outcomes["live-1"] = build_failure("exhausted", "no memory")
    sim.send_segments(has_arrived=has_arrived)
    for _ in range(20):
        sim.run_for(2)
        sim.send_segments()
    sim.run_for(2)
    assert sim.read_result()["state"] == "processing"
    assert sim.window == range(16, 22)
    assert sim.read_result()["live"]["dropped_renditions"] == 0


def test_a_segment_that_exhausts_the_workers_runs_without_its_input() -> None:
    sim = LiveSimulation()
    sim.outcomes["live-0"] = build_failure("exhausted", "no memory")
    sim.send_segments()
    sim.run_until(lambda: len(sim.started_tasks) == 7)
    assert sim.running[0].request["task"]["blocks"] == []


def test_a_lost_block_does_not_let_later_segments_start_without_theirs() -> None:
    sim = LiveSimulation()
    sim.send_segments(has_arrived=False)
    sim.run_for(1900, step_s=50)
    sim.send_segments(has_arrived=False)
    sim.run_for(10)
    assert sim.started_tasks == ["live-0"]


def test_a_broadcast_without_live_ingest_ends_with_its_recording() -> None:
    sim = LiveSimulation()
    sim.send_segments()
    sim.run_for(1750, step_s=50)
    assert sim.started_tasks == ["live-0"]
    assert sim.run_to_end()["state"] == "done"


@pytest.mark.parametrize("record", [b'{"task": 1}', None])
def test_a_lost_record_ends_neither_the_broadcast_nor_its_rows(record: bytes | None) -> None:
    sim = LiveSimulation(rows_lookahead_s=0)
    sim.send_segments(3)
    for number in "01":
        del sim.store.objects[keys.segment(JOB, number)]
    if record:
        sim.store.objects[keys.segment(JOB, "1")] = record
    sim.send_segments(video_s=0)

    assert sim.run_to_end()["state"] == "done"
    assert {"live-2", "rows-2"} <= set(sim.started_tasks)
    assert sim.read_result()["archive"]["rows"]["segment"] == 4


def test_a_broadcast_from_before_archives_fails_instead_of_repeating_its_tasks() -> None:
    sim = Simulation()
    sim.add_broadcast(JOB)
    plan = json.loads(sim.store.objects[keys.plan(JOB)])
    del plan["input"]["part_s"]
    sim.store.objects[keys.plan(JOB)] = json.dumps(plan).encode()

    sim.run_for(30)
    result = sim.read_result()
    assert (result["state"], result["reason_code"]) == ("failed", "bad_input")
