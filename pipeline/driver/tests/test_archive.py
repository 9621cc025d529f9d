"""When a broadcast is archived, what its failures cost, and that it can run for months."""

import pickle

import pytest

from fakes import FINISHED, JOB, OTHER_JOB, build_success, make_plan
from simulation import KEEPS_RUNNING, LiveSimulation
from vpdriver.spark.transcoder import build_failure
from vpdriver.storage import keys
from vpdriver.storage.objects import to_json
from vpdriver.storage.records import PlannedExport

DAY_S = 24 * 3600


def broadcast_for(sim: LiveSimulation, segments: int) -> None:
    for _ in range(segments):
        sim.send_segments()
        sim.run_for(2)


def test_a_part_is_packed_each_minute_however_far_the_rows_lag() -> None:
    sim = LiveSimulation(rows_lookahead_s=0)
    sim.outcomes["rows-70"] = KEEPS_RUNNING
    broadcast_for(sim, 130)
    ends = sim.read_result()["archive"]
    assert (ends["video"]["part"], ends["rows"]["part"]) == (4, 2)
    assert keys.segment(JOB, "70") in sim.store.objects

    del sim.outcomes["rows-70"]
    broadcast_for(sim, 150)
    assert sim.read_result()["archive"]["rows"]["segment"] >= 240


def test_rows_that_lag_for_ten_minutes_raise_an_alarm() -> None:
    sim = LiveSimulation(rows_lookahead_s=0)
    sim.outcomes["rows-0"] = KEEPS_RUNNING
    broadcast_for(sim, 290)
    assert not sim.alarm

    broadcast_for(sim, 20)
    assert "ten minutes behind" in sim.alarm


@pytest.mark.parametrize("task", ["pack", "assemble"])
def test_a_recording_that_cannot_be_made_is_held_with_an_alarm_until_a_retry(task: str) -> None:
    sim = LiveSimulation()
    sim.outcomes[task] = build_failure("failed", "no such file")
    broadcast_for(sim, 2)
    sim.send_segments(video_s=0)
    sim.run_until(lambda: sim.read_result().get("reason_code") == "held")

    attempts = len(sim.started)
    sim.run_for(300)
    assert (sim.read_result()["state"], len(sim.started)) == ("processing", attempts)
    assert "when the job is retried" in sim.alarm

    sim.outcomes = {"assemble": build_success(finished=FINISHED)}
    sim.store.objects[keys.retry(JOB)] = b"{}"
    sim.run_for(30)
    assert sim.read_result()["state"] == "done"


def test_viewers_do_not_notice_that_packing_is_held() -> None:
    sim = LiveSimulation()
    sim.outcomes["pack"] = build_failure("broken", "a bug")
    broadcast_for(sim, 200)
    assert sim.window == range(170, 200)
    assert sim.read_result()["reason_code"] == "held"

    del sim.outcomes["pack"]
    broadcast_for(sim, 300)
    assert sim.read_result()["archive"]["video"]["segment"] >= 460
    assert not sim.alarm


def test_a_driver_without_a_claim_continues_after_the_archive() -> None:
    sim = LiveSimulation()
    broadcast_for(sim, 70)
    end = sim.read_result()["archive"]["video"]
    part = {"start": end, "end": end, "start_unix_ms": 0, "stem": "1", "video": None, "audio": None}
    sim.store.objects[keys.archive_part(JOB, "video", "000000001")] = to_json(part)
    del sim.store.objects[keys.result(JOB)]

    sim.start_driver(generation=6)
    broadcast_for(sim, 10)
    assert sim.window == range(end["segment"], 80)


def test_an_export_has_the_open_part_packed_and_waits_for_it() -> None:
    sim = LiveSimulation()
    broadcast_for(sim, 5)
    plan = make_plan(OTHER_JOB, "ada")
    plan["input"] = PlannedExport(stream="0123456789ab", from_unix_ms=0, to_unix_ms=12_000)
    sim.submit(OTHER_JOB)
    sim.store.objects[keys.plan(OTHER_JOB)] = to_json(plan)

    sim.run_for(9)
    assert "assemble" not in sim.started_tasks
    broadcast_for(sim, 6)
    assert sim.read_result(OTHER_JOB)["state"] == "done"


def measure_day(sim: LiveSimulation) -> tuple[int, int, int]:
    """Returns the driver's memory and the objects after a day, and the day's requests."""
    sim.store.requests.clear()
    for _ in range(round(DAY_S / sim.segment_s)):
        sim.send_segments(video_s=sim.segment_s)
        sim.run_for(sim.segment_s, step_s=sim.segment_s / 5)

    state = (sim.broadcast, sim.driver.registry.entries, sim.driver.dispatcher.allocator)
    return len(pickle.dumps(state)), len(sim.store.objects), len(sim.store.requests)


@pytest.mark.slow
def test_nothing_grows_in_thirty_days() -> None:
    sim = LiveSimulation(rows_lookahead_s=0)
    # With long segments, the month has 2,880 of them.
    sim.segment_s = 900
    days = [measure_day(sim) for _ in range(30)]

    assert sim.read_result()["archive"]["rows"]["time_s"] > 29.9 * DAY_S
    for second, last in zip(days[1], days[-1], strict=True):
        assert last <= 1.05 * second, days
