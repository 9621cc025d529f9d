"""How the jobs of a batch are scheduled, alone and beside uploads and broadcasts."""

from unittest.mock import patch

import pytest

from fakes import FINISHED, JOB, OTHER_JOB, build_success, make_task
from simulation import KEEPS_RUNNING, LiveSimulation, Simulation
from vpdriver.common.progress import Demand
from vpdriver.storage import keys
from vpdriver.storage.blocks import Block

BATCH_JOBS = [f"{number:020}" for number in range(40)]


def start_batch(sim: Simulation, chunks: int = 0, following: int = 0) -> None:
    for job in BATCH_JOBS:
        sim.add_batch_job(job, chunks=chunks, following=following)
    sim.step(1)


def list_running_jobs(sim: Simulation) -> list[str]:
    return [job.id for job in sim.driver.registry.active_jobs.values() if job.running]


def test_a_batch_finishes_its_jobs_in_order_with_two_writes_of_each_result() -> None:
    sim = Simulation()
    sim.cores = 1
    start_batch(sim, chunks=2)
    sim.run_to_end(BATCH_JOBS[-1])
    assert [attempt.job_id for attempt in sim.started] == sorted(3 * BATCH_JOBS)
    assert {sim.store.requests.count(("put", keys.result(job))) for job in BATCH_JOBS} == {2}
    assert sim.latest_requests["chunk-0"]["nice"] == 19


def test_an_upload_gets_every_core_that_becomes_free() -> None:
    sim = Simulation()
    start_batch(sim)
    sim.add_upload(chunks=30)
    sim.step(1)
    sim.started.clear()
    sim.run_for(15)
    assert [attempt.job_id for attempt in sim.started] == 30 * [JOB]
    assert not sim.cancelled


def test_the_newest_task_of_a_batch_makes_room_for_the_intake_and_the_upload() -> None:
    sim = Simulation()
    sim.outcomes["unchunked"] = KEEPS_RUNNING
    sim.cores = 1
    start_batch(sim)
    sim.cores = 2
    sim.add_upload(chunks=1)
    del sim.store.objects[keys.block(JOB, "0")]
    sim.run_for(2)
    assert list_running_jobs(sim) == BATCH_JOBS[:2]

    sim.run_for(20)
    assert list_running_jobs(sim) == BATCH_JOBS[:1]

    sim.driver.deliver_blocks([Block(JOB, 0)])
    assert sim.run_to_end()["state"] == "done"
    assert len(sim.cancelled) == 1

    del sim.outcomes["unchunked"]
    result = sim.run_to_end(BATCH_JOBS[1])
    assert result["state"] == "done"
    assert "failed_attempts" not in result


def test_the_captions_of_a_batch_fill_all_cores_until_an_upload_needs_one() -> None:
    sim = Simulation()
    captions = [make_task(f"captions-{number}") for number in range(2)]
    sim.outcomes["assemble"] = build_success(stages=[captions])
    sim.outcomes |= {task["name"]: KEEPS_RUNNING for task in captions}
    sim.add_batch_job(OTHER_JOB)
    sim.run_until(lambda: len(sim.running) == sim.cores)

    sim.outcomes["unchunked"] = build_success(finished=FINISHED)
    sim.add_upload(chunks=0)
    assert sim.run_to_end()["state"] == "done"
    assert len(sim.cancelled) == 1


def test_a_broadcast_takes_a_core_from_a_batch_and_keeps_it() -> None:
    sim = LiveSimulation()
    sim.run_for(20)
    sim.outcomes["unchunked"] = KEEPS_RUNNING
    start_batch(sim)
    assert list_running_jobs(sim) == BATCH_JOBS[:2]

    for _ in range(10):
        sim.send_segments()
        sim.run_for(2)
    assert sim.window == range(10)
    assert len(sim.cancelled) == 1


def test_nothing_is_preempted_for_an_upload_that_may_not_use_the_core() -> None:
    sim = Simulation()
    sim.outcomes["unchunked"] = KEEPS_RUNNING
    for job in (JOB, OTHER_JOB):
        sim.add_upload(job, chunks=0, duration_s=7200)
    sim.step()
    start_batch(sim)
    sim.run_for(20)
    assert list_running_jobs(sim) == [JOB, BATCH_JOBS[0]]
    assert not sim.cancelled


def test_the_rest_of_a_batch_counts_as_work_but_not_as_tasks() -> None:
    sim = Simulation()
    start_batch(sim, chunks=2, following=99)
    assert sim.demand == Demand(work_s=40 * 100 * 8, tasks=80)


@pytest.mark.parametrize(("chunks", "jobs_at_once"), [(0, 100), (50, 2)])
def test_long_videos_need_fewer_open_jobs_than_clips(chunks: int, jobs_at_once: int) -> None:
    sim = Simulation()
    sim.cores = 100
    start_batch(sim, chunks)
    assert sim.driver.batch_jobs_at_once == jobs_at_once


def test_an_upload_takes_a_core_from_a_batch_while_a_reserved_one_is_idle() -> None:
    sim = LiveSimulation()
    sim.stream(1)
    sim.outcomes["unchunked"] = KEEPS_RUNNING
    start_batch(sim)
    sim.add_upload(OTHER_JOB)
    for _ in range(10):
        sim.send_segments()
        sim.run_for(2)
    assert sim.read_result(OTHER_JOB)["state"] == "done"
    assert len(sim.cancelled) == 1


def test_a_broadcast_takes_as_many_cores_from_a_batch_as_it_needs() -> None:
    sim = LiveSimulation()
    sim.stream(1)
    sim.cores = 8
    sim.outcomes["unchunked"] = KEEPS_RUNNING
    start_batch(sim)
    assert len(list_running_jobs(sim)) == 7

    with patch.object(sim.broadcast, "estimate_live_cores", return_value=3):
        sim.run_for(20)
    assert len(list_running_jobs(sim)) == 5
    assert len(sim.cancelled) == 2
