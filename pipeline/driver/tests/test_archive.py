"""When a broadcast is archived, what its failures cost, and that it can run for months."""

import pickle
from unittest.mock import patch

import pytest

from fakes import FINISHED, JOB, OTHER_JOB, build_success
from simulation import KEEPS_RUNNING, CameraSimulation, LiveSimulation, name_part
from vpdriver.common.progress import Demand
from vpdriver.jobs.archiver import START
from vpdriver.spark.transcoder import build_failure
from vpdriver.storage import keys

DAY_S = 24 * 3600


def test_a_camera_needs_no_worker_and_costs_one_write_a_minute() -> None:
    idle = CameraSimulation()
    idle.store.objects[keys.cancel(JOB)] = b"{}"
    idle.run_to_end()
    del idle.store.objects[keys.open(JOB)]
    idle.run_for(20)
    idle.store.requests.clear()
    idle.run_for(2400)

    sim = CameraSimulation()
    sim.stream(2)
    sim.store.requests.clear()
    for _ in range(300):
        sim.stream(1)
        assert sim.demand == Demand(work_s=0, tasks=0)
        assert sim.driver.describe_progress(sim.now) == "0,0,"
        assert not sim.alarm and not sim.read_result()["reason"]
    assert sim.read_result()["archive"]["video"] == sim.indexed
    assert len(sim.list_writes()) <= len(idle.list_writes()) + 40
    assert not [key for key in sim.store.objects if key.startswith(keys.work(JOB))]
    assert "delete" not in dict(sim.store.requests)
    # Without workers, only the beginning of a micro-batch tells of a new upload.
    assert not sim.driver.has_broadcast_on_air
    assert sim.driver.is_idle

    sim.send_segments(is_last=True)
    result = sim.run_to_end()
    assert (result["state"], result["outputs"]) == ("done", [])
    assert result["archive"]["video"] == sim.indexed
    assert not sim.started


def test_a_camera_asks_for_no_worker_while_it_is_being_loaded() -> None:
    sim = CameraSimulation()
    sim.step(1)
    sim.add_broadcast(OTHER_JOB)
    while OTHER_JOB not in sim.driver.registry.active_jobs:
        sim.step_driver_once()
        assert sim.demand.tasks == 0


def test_a_camera_that_gains_tasks_gives_a_worker_its_time_to_start() -> None:
    sim = CameraSimulation()
    sim.stream(50)
    sim.has_tasks = True
    sim.stream(3)
    assert sim.read_result()["reason_code"] == "no_worker"
    assert not sim.alarm


def test_a_low_quota_is_an_alarm() -> None:
    sim = CameraSimulation()
    sim.stream(2, is_quota_low=True)
    assert "quota" in sim.alarm


@pytest.mark.parametrize("index", [b"{", None])
def test_the_driver_passes_over_a_lost_index(index: bytes | None) -> None:
    sim = CameraSimulation()
    sim.send_segments(8)
    del sim.store.objects[name_part(0)]
    if index:
        sim.store.objects[name_part(0)] = index
    sim.stream(10)
    assert sim.read_result()["archive"]["video"]["part"] == 2


def test_the_last_part_is_packed_if_live_ingest_has_died_before_it() -> None:
    sim = CameraSimulation()
    sim.cores = 1
    sim.stream(2)
    sim.send_segments(is_last=True)
    del sim.store.objects[name_part(0)]
    assert sim.run_to_end()["state"] == "done"
    assert sim.packs == [{"series": "video", "start": START, "end_segment": 3, "end_s": 16}]


def test_a_pack_that_does_not_advance_is_held() -> None:
    sim = LiveSimulation(transform_lookahead_s=0)
    sim.outcomes["pack"] = {**build_success(), "archive": START}
    sim.stream(50)
    assert sim.read_result()["reason_code"] == "held"
    assert len(sim.packs) < 10


def test_old_intermediate_files_are_deleted_also_across_drivers() -> None:
    sim = LiveSimulation(rows_lookahead_s=0)
    videos = [keys.artifact(JOB, f"live-v{i}-{n}.m4s") for n in range(300) for i in (1, 2, 3)]
    rows = [keys.live_rows(JOB, "cars", str(number)) for number in range(300)]
    sim.store.objects |= dict.fromkeys(videos + rows, b"")
    for number in range(300):
        if number == 170:
            sim.start_driver(generation=6)
        sim.stream(1)
        rows_end = sim.read_result()["archive"]["rows"]["segment"]
        assert videos[3 * max(0, sim.window.start - 60)] in sim.store.objects
        assert rows[max(0, rows_end - 90)] in sim.store.objects
    assert not sim.store.objects.keys() & {*videos[: 3 * 180], *rows[:150]}


@pytest.mark.parametrize("transform_lookahead_s", [None, 0])
def test_the_video_has_a_part_each_minute_however_far_the_rows_lag(
    transform_lookahead_s: float | None,
) -> None:
    sim = LiveSimulation(0, transform_lookahead_s)
    sim.cores = 4
    sim.outcomes["rows-70"] = KEEPS_RUNNING
    sim.stream(130)
    ends = sim.read_result()["archive"]
    assert (ends["video"]["part"], ends["rows"]["part"]) == (4, 2)
    assert ("video" in {pack["series"] for pack in sim.packs}) == sim.broadcast.has_transform

    del sim.outcomes["rows-70"]
    sim.stream(150)
    assert sim.read_result()["archive"]["rows"]["segment"] >= 240


def test_rows_do_not_wait_for_the_parts_of_the_video() -> None:
    sim = LiveSimulation(rows_lookahead_s=0)
    sim.planned["part_s"] = 600
    sim.stream(40)
    ends = sim.read_result()["archive"]
    assert (ends["video"]["part"], ends["rows"]["part"]) == (0, 1)


@pytest.mark.parametrize("function", ["rows_lookahead_s", "transform_lookahead_s"])
@pytest.mark.parametrize("segments", [20, 290])
def test_a_function_that_gets_no_core_for_ten_minutes_raises_an_alarm(
    function: str, segments: int
) -> None:
    sim = LiveSimulation(**{function: 0})
    with patch.object(sim.driver.dispatcher.allocator, "choose", return_value=iter(())):
        sim.stream(segments)
        sim.run_for(580 - 2 * segments)
        assert not sim.alarm

        sim.run_for(40)
        assert "ten minutes behind" in sim.alarm


@pytest.mark.parametrize("task", ["pack", "assemble"])
def test_a_recording_that_cannot_be_made_is_held_with_an_alarm_until_a_retry(task: str) -> None:
    sim = LiveSimulation(transform_lookahead_s=0)
    sim.outcomes[task] = build_failure("failed", "no such file")
    sim.stream(2)
    sim.send_segments(is_last=True)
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
    sim = LiveSimulation(transform_lookahead_s=0)
    sim.outcomes["pack"] = build_failure("broken", "a bug")
    sim.stream(200)
    assert sim.window == range(170, 200)
    assert sim.read_result()["reason_code"] == "held"

    del sim.outcomes["pack"]
    sim.stream(300)
    assert sim.read_result()["archive"]["video"]["segment"] >= 460
    assert not sim.alarm


def test_a_driver_without_a_claim_finds_the_end_of_a_broadcast_whose_start_has_expired() -> None:
    sim = CameraSimulation()
    sim.send_segments(500)
    sim.send_segments(is_last=True)
    for key in [keys.result(JOB), *map(name_part, range(50)), *map(sim.name_segment, range(400))]:
        del sim.store.objects[key]

    sim.start_driver(generation=6)
    sim.run_for(10)
    assert sim.read_result()["state"] == "done"
    assert sim.read_result()["archive"]["video"] == sim.indexed


def measure_day(sim: LiveSimulation) -> tuple[int, int, int]:
    """Returns the driver's memory and the objects after a day, and the day's requests."""
    sim.store.requests.clear()
    for _ in range(round(DAY_S / sim.segment_s)):
        sim.stream(1, step_s=sim.segment_s / 5)

    state = (sim.broadcast, sim.driver.registry.entries, sim.driver.dispatcher.allocator)
    objects = [key for key in sim.store.objects if not key.startswith(keys.archive(JOB))]
    return len(pickle.dumps(state)), len(objects), len(sim.store.requests)


@pytest.mark.slow
def test_nothing_grows_in_thirty_days() -> None:
    sim = LiveSimulation(rows_lookahead_s=0)
    # With long segments, the month has 2,880 of them.
    sim.segment_s = 900
    days = [measure_day(sim) for _ in range(30)]

    assert sim.read_result()["archive"]["rows"]["time_s"] > 29.9 * DAY_S
    for second, last in zip(days[1], days[-1], strict=True):
        assert last <= 1.05 * second, days
