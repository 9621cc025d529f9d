"""The tasks of a broadcast whose recipe has rows or a transform."""

import pytest

from fakes import JOB, build_success, make_task
from simulation import KEEPS_RUNNING, TARGET_S, CameraSimulation, LiveSimulation
from vpdriver.control.follower import WINDOW_EVERY_S
from vpdriver.jobs.rows import MAX_OPEN_SEGMENTS
from vpdriver.spark.transcoder import build_failure
from vpdriver.storage import keys


def list_rows_tasks(sim: LiveSimulation) -> list[int]:
    names = [name for name in sim.started_tasks if name.startswith("rows-")]
    return [int(name.removeprefix("rows-")) for name in names]


def test_slow_rows_lag_without_holding_up_the_video_and_none_is_skipped() -> None:
    sim = LiveSimulation(rows_lookahead_s=0)
    sim.outcomes["rows-1"] = KEEPS_RUNNING
    sim.stream(200, step_s=0.5)
    assert sim.window == range(170, 200)
    assert sim.live["rows"] == {"end": 1, "end_s": 2, "lag_s": 398}
    assert len(sim.broadcast.pending) == MAX_OPEN_SEGMENTS

    sim.send_segments(is_last=True)
    sim.run_for(20)
    assert "assemble" not in sim.started_tasks

    del sim.outcomes["rows-1"]
    sim.run_until(lambda: "assemble" in sim.started_tasks)
    assert list_rows_tasks(sim) == list(range(200))


def test_a_new_driver_goes_back_to_the_first_segment_without_rows() -> None:
    sim = LiveSimulation(rows_lookahead_s=0)
    sim.outcomes["rows-3"] = KEEPS_RUNNING
    sim.stream(6, step_s=0.5)

    del sim.outcomes["rows-3"]
    sim.start_driver(generation=6)
    sim.started.clear()
    sim.stream(3, step_s=0.5)
    sim.run_for(WINDOW_EVERY_S)
    assert sorted(list_rows_tasks(sim)) == [3, 4, 5, 6, 7, 8]
    assert sim.live["rows"]["end"] >= 8


def test_a_task_waits_for_the_later_segments_that_its_function_needs() -> None:
    sim = LiveSimulation(rows_lookahead_s=3, transform_lookahead_s=0.1)
    sim.stream(2, step_s=0.5)
    assert sim.started_tasks == ["live-0"]

    sim.stream(1, step_s=0.5)
    assert sim.started_tasks == ["live-0", "live-1", "rows-0"]

    sim.send_segments(is_last=True)
    assert sim.run_to_end()["state"] == "done"
    assert list_rows_tasks(sim) == [0, 1, 2]


def test_rows_give_their_core_to_a_segment_and_run_again() -> None:
    sim = LiveSimulation(rows_lookahead_s=0)
    sim.cores = 1
    sim.outcomes["rows-0"] = KEEPS_RUNNING
    sim.stream(1, step_s=0.5)
    sim.send_segments()
    sim.run_for(5, step_s=0.5)
    assert sim.started_tasks == ["live-0", "rows-0", "live-1", "rows-0"]
    assert not sim.driver.registry.entries[JOB].failed_attempts


def test_the_demand_grows_with_the_measured_cost_of_rows_and_with_their_lag() -> None:
    sim = LiveSimulation(rows_lookahead_s=0)
    sim.stream(2, step_s=0.5)
    # The video needs one core, and rows that take 1 s for each segment need half of one.
    assert sim.demand.work_s == 1.5 * TARGET_S

    sim.outcomes |= {f"rows-{number}": KEEPS_RUNNING for number in range(200)}
    sim.stream(150, step_s=0.5)
    assert sim.demand.work_s == 1.5 * TARGET_S + 150


def test_a_failure_is_shown_and_rows_that_never_succeed_become_a_gap() -> None:
    sim = LiveSimulation(rows_lookahead_s=0)
    sim.outcomes["rows-0"] = {**build_success(), "reason": "The function own failed."}
    sim.outcomes["rows-1"] = build_failure("exhausted", "no memory")
    sim.stream(2, step_s=0.5)
    assert sim.live["notes"] == ["The function own failed. Its rows have a gap."]

    sim.run_until(lambda: list_rows_tasks(sim).count(1) == 7)
    assert sim.latest_requests["rows-1"]["is_given_up"]
    assert not sim.latest_requests["rows-0"]["is_given_up"]

    sim.run_until(lambda: sim.read_result().get("reason_code") == "held")
    del sim.outcomes["rows-1"]
    sim.store.objects[keys.retry(JOB)] = b"{}"
    sim.stream(40)
    assert sim.read_result()["archive"]["rows"]["segment"] == 30
    assert not sim.alarm


def test_a_function_may_look_further_ahead_than_the_open_segments() -> None:
    sim = LiveSimulation(rows_lookahead_s=2 * (MAX_OPEN_SEGMENTS + 10))
    for _ in range(MAX_OPEN_SEGMENTS // 10 + 2):
        sim.send_segments(10)
        sim.run_for(2, step_s=0.5)
    sim.run_until(lambda: "rows-0" in sim.started_tasks)


@pytest.mark.parametrize("hides_original", [False, True])
@pytest.mark.parametrize("expired", [2000, 2101])
def test_rows_pass_quickly_over_expired_segments(hides_original: bool, expired: int) -> None:
    sim = CameraSimulation(0, renditions=int(not hides_original), hides_original=hides_original)
    for _ in range(42):
        sim.send_segments(50)
        sim.run_for(2)
    sim.send_segments(is_last=True)
    sim.run_for(10)
    for number in range(expired):
        del sim.store.objects[sim.name_segment(number)]

    sim.store.requests.clear()
    sim.cores = 8
    result = sim.run_to_end()
    assert list_rows_tasks(sim) == [*range(MAX_OPEN_SEGMENTS), *range(expired, 2100)]
    assert result["archive"]["rows"]["segment"] == 2101
    assert all(pack["end_s"] == 8 * min(pack["end_segment"], 2100) for pack in sim.packs)
    assert {pack["series"] for pack in sim.packs} == {"rows"}
    assert sim.live["rows"] == {"end": 2101, "end_s": 8 * 2100, "lag_s": 0}
    prefixes = (keys.segment(JOB, ""), keys.original(JOB, ""))
    assert sum(key.startswith(prefixes) for _, key in sim.store.requests) < 200
    assert not sim.list_writes(keys.archive(JOB))


def test_rows_alone_ask_for_a_worker_but_reserve_no_core() -> None:
    sim = CameraSimulation(rows_lookahead_s=0)
    sim.stream(2)
    assert sim.demand.tasks == 1
    assert sim.read_result()["reason_code"] == "no_worker"
    assert sim.broadcast.estimate_live_cores(sim.now) == 0


def test_a_transform_that_is_given_up_is_repaired_and_at_last_left_black() -> None:
    sim = LiveSimulation(transform_lookahead_s=0)
    sim.outcomes["live-0"] = build_failure("fatal", "no")
    sim.outcomes["pack"] = build_success(stages=[[make_task("live-0")]])
    sim.stream(2)
    sim.run_until(lambda: sim.first_renditions == [None, 1])

    sim.send_segments(is_last=True)
    sim.run_until(lambda: sim.latest_requests["live-0"]["is_given_up"])
    assert sim.started_tasks.count("live-0") == 3
    assert sim.latest_requests["live-0"]["first_rendition"] is None

    del sim.outcomes["live-0"], sim.outcomes["pack"]
    assert sim.run_to_end()["archive"]["video"]["segment"] == 3
