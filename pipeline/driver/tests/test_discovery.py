"""How the driver finds open jobs and lets go of them, and how many requests that costs."""

import re

import pytest

from fakes import JOB, OTHER_JOB
from simulation import KEEPS_RUNNING, Simulation
from vpdriver.common.errors import Fenced
from vpdriver.control import discovery
from vpdriver.storage import keys
from vpdriver.storage.blocks import Block


def test_an_idle_driver_makes_eight_requests_a_minute_and_still_finds_jobs() -> None:
    sim = Simulation()
    sim.run_for(600, step_s=0.25)
    assert len(sim.store.requests) <= 80

    sim.add_upload()
    sim.run_for(discovery.IDLE_LIST_EVERY_S)
    assert sim.started_tasks


def test_finished_jobs_cost_nothing() -> None:
    new = Simulation()
    old = Simulation()
    old.store.objects = {keys.closed(f"{number:020}"): b"{}" for number in range(100_000)}
    for sim in (new, old):
        sim.add_upload()
        sim.run_to_end()

    def list_requests(sim: Simulation) -> list[tuple[str, str]]:
        # The names of a trace's pages and of the usage differ from run to run.
        requests = sim.store.requests
        return [(method, re.sub("(trace|usage)/.*", r"\1", key)) for method, key in requests]

    assert list_requests(old) == list_requests(new)


@pytest.mark.parametrize("jobs", [30, 400])
def test_waiting_jobs_share_a_fixed_number_of_requests_and_can_be_cancelled(jobs: int) -> None:
    sim = Simulation()
    sim.outcomes["unchunked"] = KEEPS_RUNNING
    for number in range(jobs):
        sim.add_upload(f"{number:020}", chunks=0)
    sim.run_for(200)
    sim.store.requests.clear()
    sim.run_for(60, step_s=0.25)
    assert len(sim.store.requests) <= 7 * 60
    assert sim.store.requests.count(("list", keys.OPEN)) * jobs <= 250 * 60
    assert sim.demand.tasks == jobs

    last_job = f"{jobs - 1:020}"
    assert sim.read_result(last_job)["reason_code"] == "queued"
    sim.store.objects[keys.cancel(last_job)] = b"{}"
    assert sim.run_to_end(last_job)["state"] == "cancelled"


def test_the_first_task_starts_before_the_other_new_jobs_are_read() -> None:
    sim = Simulation()
    for number in range(2 * discovery.MAX_CONCURRENT_INSPECTIONS):
        sim.add_upload(f"{number:020}")
    sim.step_driver_once()
    while sim.driver.loop.responses and not sim.log_messages:
        sim.step_driver_once()
    assert sim.started_tasks
    assert sim.log_messages == ["job opened"] * discovery.MAX_CONCURRENT_INSPECTIONS
    assert not sim.is_demand_known


def test_a_batch_of_uploads_is_polled_for_plans_a_few_at_a_time() -> None:
    sim = Simulation()
    uploads = [f"{number:020}" for number in range(30)]
    for job in uploads:
        sim.submit(job)
    sim.step()
    sim.store.requests.clear()
    sim.run_for(3)
    asked = [key for _, key in sim.store.requests if key.startswith(keys.JOBS)]
    assert asked == [keys.records(job) for job in uploads]

    sim.add_upload(uploads[-1])
    sim.driver.deliver_blocks([Block(uploads[-1], 0)])
    sim.step()
    assert sim.started_tasks


def test_plans_that_kafka_does_not_announce_are_found_as_fast_as_they_appear() -> None:
    sim = Simulation()
    jobs = [f"{number:020}" for number in range(200)]
    for job in jobs:
        sim.submit(job)
    sim.step()

    for job in jobs[::4]:
        sim.add_batch_job(job)
    sim.run_for(2, step_s=0.25)
    assert sim.log_messages.count("job opened") == 50


def test_the_marker_of_a_closed_or_deleted_job_is_deleted() -> None:
    sim = Simulation()
    sim.add_upload()
    sim.run_to_end()
    sim.store.objects |= {keys.closed(JOB): b"{}", keys.open(OTHER_JOB): b""}
    sim.run_for(6)
    assert not sim.store.list_names(keys.OPEN)
    assert not sim.read_result(OTHER_JOB)


def test_the_marker_of_a_batch_wakes_the_feeder_and_is_no_job() -> None:
    sim = Simulation()
    has_batches = sim.driver.discovery.has_batches
    marker = keys.open_batch("0123abcd")
    sim.store.objects[marker] = b""
    sim.step()
    assert has_batches.is_set()
    assert not sim.driver.registry.entries
    assert not [key for _, key in sim.store.requests if "0123abcd" in key]

    del sim.store.objects[marker]
    sim.run_for(discovery.IDLE_LIST_EVERY_S)
    assert not has_batches.is_set()


def test_a_deleted_job_can_be_submitted_again() -> None:
    sim = Simulation()
    for _ in range(2):
        sim.store.objects.clear()
        sim.add_upload()
        assert sim.run_to_end()["state"] == "done"


@pytest.mark.parametrize("is_noticed_by_claim", [True, False])
def test_a_higher_generation_stops_the_processor(
    is_noticed_by_claim: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    sim = Simulation()
    sim.add_upload()
    sim.store.objects["driver/checkpoints/6/owner.json"] = b"{}"
    if is_noticed_by_claim:
        monkeypatch.setattr("vpdriver.storage.fence.check", lambda *_: None)
        sim.store.objects[keys.result(JOB)] = b'{"generation": 6, "state": "processing"}'
    with pytest.raises(Fenced):
        sim.step()
    assert not sim.started_tasks


@pytest.mark.parametrize("end", ["failed", "cancelled", "done"])
def test_an_upload_that_gets_no_plan_does_not_stay_open_for_ever(end: str) -> None:
    sim = Simulation()
    sim.submit()
    sim.run_for(61)
    assert sim.read_result()["reason"] == "The upload has not been probed yet."
    assert sim.alarm == ""

    sim.step(900)
    assert JOB in sim.alarm

    sim.step(13 * 24 * 3600)
    assert sim.read_result()["state"] == "processing", "SQS still has its event"

    if end == "failed":
        sim.now += discovery.UNPLANNED_LIMIT_S
    elif end == "cancelled":
        sim.store.objects[keys.cancel(JOB)] = b"{}"
    else:
        sim.add_upload()
    assert sim.run_to_end()["state"] == end
    assert sim.alarm == ""


@pytest.mark.parametrize("is_batch", [True, False])
def test_the_job_of_a_batch_may_wait_for_its_plan_while_others_get_theirs(is_batch: bool) -> None:
    sim = Simulation()
    sim.submit()
    if is_batch:
        sim.store.objects[keys.reference(JOB)] = b"{}"
    for number in range(3):
        job = f"{number:020}"
        sim.add_batch_job(job)
        sim.run_to_end(job)
        del sim.store.objects[keys.open(job)]
        sim.step(600)
    assert bool(sim.alarm) != is_batch

    sim.step(300)
    assert JOB in sim.alarm
