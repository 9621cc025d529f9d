"""What the claim says about a job's progress, and which stalls become alarms."""

import json

import pytest

from fakes import FINISHED, JOB, OTHER_JOB, build_success
from simulation import KEEPS_RUNNING, TIMEOUT_S, LiveSimulation, Simulation
from vpdriver.common.progress import Demand
from vpdriver.spark.transcoder import build_failure
from vpdriver.storage import keys


def test_tasks_cause_no_requests_and_the_claim_is_written_once_a_second() -> None:
    sim = Simulation()
    sim.add_upload(chunks=510, has_preview=False)
    sim.step()
    sim.store.requests.clear()
    sim.run_for(2, step_s=1 / 64)
    assert len(sim.started_tasks) > 250

    # The trace is written once a second, and once more because a page is full.
    trace_writes = sum("/trace/" in key for _, key in sim.store.requests)
    assert trace_writes <= 3
    assert len(sim.store.requests) - trace_writes <= 5
    assert sim.store.requests.count(("put", keys.result(JOB))) == 2


def test_the_claim_says_what_can_be_played_and_a_new_driver_keeps_it() -> None:
    sim = Simulation()

    def read_progress() -> tuple[str, float | None]:
        return sim.read_result()["chunks"], sim.read_result().get("playable_s")

    sim.add_upload()
    sim.outcomes = dict.fromkeys(("chunk-0", "chunk-1", "assemble"), KEEPS_RUNNING)
    sim.cores = 3
    sim.run_for(2)
    assert read_progress() == ("001", None)

    del sim.outcomes["chunk-0"]
    sim.step(0.01)
    assert read_progress() == ("101", 10)

    sim.store.objects |= {
        keys.report(JOB, task): b"{}" for task in ("chunk-0", "chunk-2", "assemble")
    }
    sim.start_driver(generation=6)
    sim.step()
    assert read_progress() == ("101", 10)
    assert sim.read_result()["generation"] == 6

    del sim.outcomes["chunk-1"]
    sim.step(1)
    assert read_progress() == ("111", 31)
    assert sim.started_tasks[3:] == ["chunk-1", "assemble"]


def test_nothing_is_playable_without_a_preview() -> None:
    sim = Simulation()
    sim.add_upload(has_preview=False)
    sim.run_for(2)
    assert sim.read_result()["chunks"] == "110"
    assert "playable_s" not in sim.read_result()


@pytest.mark.parametrize("key", [keys.result(JOB), keys.fallback(JOB)])
def test_a_write_is_repeated_after_s3_was_unreachable(key: str) -> None:
    sim = Simulation()
    sim.add_upload()
    sim.outcomes["chunk-2"] = build_failure("failed", "no")
    sim.step()
    sim.store.fails = lambda *request: request == ("put", key)
    sim.run_for(20)
    sim.store.fails = lambda *_: False
    assert sim.run_to_end()["state"] == "done"
    assert keys.fallback(JOB) in sim.store.objects


def test_a_job_that_is_never_closed_is_an_alarm() -> None:
    sim = Simulation()
    sim.add_upload()
    sim.run_to_end()
    sim.run_for(910, step_s=5)
    assert "has not closed it" in sim.alarm


def test_a_job_without_workers_says_so_and_is_an_alarm_until_they_are_back() -> None:
    sim = Simulation()
    sim.add_upload()
    sim.cores = 0
    sim.outcomes["assemble"] = KEEPS_RUNNING
    sim.run_for(TIMEOUT_S - 1)
    assert sim.read_result()["reason"] == "Waiting for a worker to start."
    assert sim.alarm == ""
    assert sim.read_result()["reason_code"] == "no_worker"

    sim.run_for(2)
    assert sim.alarm == f"no progress of job {JOB}: Waiting for a worker to start."

    sim.cores = 2
    sim.step(1)
    assert sim.read_result()["reason"] is None
    assert sim.alarm == ""
    assert "reason_code" not in sim.read_result()


def test_waiting_behind_other_jobs_is_reported_but_is_no_alarm() -> None:
    sim = Simulation()
    sim.add_upload(JOB, chunks=0)
    sim.add_upload(OTHER_JOB, chunks=0)
    sim.cores = 1
    sim.outcomes["unchunked"] = KEEPS_RUNNING
    sim.run_for(600, step_s=5)
    reasons = [sim.read_result(job)["reason"] for job in (JOB, OTHER_JOB)]
    assert reasons == [None, "The workers are busy with other jobs."]
    assert sim.alarm == ""
    assert sim.demand == Demand(work_s=1 + 4, tasks=2, stuck_job=JOB)


def test_each_job_and_attempt_is_counted_once() -> None:
    sim = Simulation()

    def read_counts() -> dict[str, int]:
        return {name: count for name, count in sim.driver.count_jobs().items() if count}

    sim.add_upload(chunks=3)
    sim.step()
    assert read_counts() == {"open": 1}
    sim.run_to_end()

    sim.add_upload(OTHER_JOB, chunks=0)
    sim.outcomes["unchunked"] = build_failure("failed", "This is no video.")
    sim.run_to_end(OTHER_JOB)
    assert read_counts() == {"done": 1, "failed": 1, "attempts_done": 4, "attempts_failed": 3}

    sim.start_driver(generation=6)
    sim.run_for(10)
    assert read_counts() == {}


def test_a_job_that_ingest_has_failed_is_counted_and_logged_once() -> None:
    sim = Simulation()
    result = {"job": JOB, "state": "failed", "generation": 0, "reason": "This is no video."}
    sim.store.objects[keys.result(JOB)] = json.dumps(result).encode()
    sim.store.objects[keys.refused(JOB)] = b""
    sim.run_for(30)

    assert sim.driver.count_jobs()["failed"] == 1
    assert sim.log.getvalue().count("This is no video.") == 1
    assert not sim.store.list_names(keys.OPEN)


def read_stall(sim: Simulation) -> tuple[int, str]:
    _, stalled_s, cause = sim.driver.describe_progress(sim.now).split(",")
    return int(stalled_s), cause


def test_the_driver_says_what_waiting_work_waits_for() -> None:
    sim = Simulation()
    sim.step()
    assert read_stall(sim) == (0, "")

    sim.submit()
    sim.run_for(10)
    assert read_stall(sim)[1] == "ingest"

    sim.cores = 0
    sim.add_upload(chunks=1)
    del sim.store.objects[keys.block(JOB, "0")]
    sim.run_for(35)
    assert read_stall(sim) == (34, "worker")

    # A further upload does not help those that wait.
    sim.add_upload(OTHER_JOB, chunks=1)
    del sim.store.objects[keys.block(OTHER_JOB, "0")]
    sim.run_for(35)
    assert read_stall(sim) == (69, "worker")

    sim.cores = 2
    sim.step(1)
    assert read_stall(sim) == (70, "kafka")

    sim.run_to_end()
    sim.run_to_end(OTHER_JOB)
    assert read_stall(sim) == (0, "publish")


@pytest.mark.parametrize("is_ignored", [False, True])
def test_refusals_are_progress_for_the_items_that_wait_behind_them(is_ignored: bool) -> None:
    sim = Simulation()
    sim.submit()
    sim.store.objects[keys.reference(JOB)] = b"{}"
    for number in range(40):
        job = f"{number:020}"
        result = {"job": job, "state": "failed", "generation": 0, "is_ignored": is_ignored}
        sim.store.objects[keys.result(job)] = json.dumps(result).encode()
        sim.store.objects[keys.refused(job)] = b""
        sim.run_for(30, step_s=5)
        assert read_stall(sim)[0] <= 30
    assert sim.alarm == ""
    assert sim.driver.count_jobs()["failed"] == (0 if is_ignored else 40)

    sim.run_for(1000, step_s=5)
    assert read_stall(sim) == (1025, "ingest")
    assert JOB in sim.alarm


def test_a_batch_is_stalled_only_while_none_of_its_jobs_gets_a_core() -> None:
    sim = Simulation()
    sim.cores = 0
    sim.outcomes["unchunked"] = KEEPS_RUNNING
    sim.add_upload(chunks=0)
    for number in range(3):
        sim.add_batch_job(f"{number:020}")
    sim.run_for(20)
    assert sim.driver.batch_stalls == {"1": "Waiting for a worker to start."}

    sim.cores = 1
    sim.run_for(5)
    assert sim.driver.batch_stalls == {"1": "The workers are busy with other jobs."}

    sim.outcomes[sim.started[0].group] = build_success(finished=FINISHED)
    sim.run_for(60)
    assert sim.driver.batch_stalls == {}


def test_a_long_task_is_progress_and_repeating_a_failed_one_is_not() -> None:
    sim = Simulation()
    sim.add_upload(chunks=0)
    sim.outcomes["unchunked"] = KEEPS_RUNNING
    sim.run_for(100)
    assert read_stall(sim) == (0, "task")

    sim.outcomes["unchunked"] = build_failure("interrupted", "away")
    sim.run_for(100)
    assert read_stall(sim) == (100, "retry")


def test_a_broadcast_that_waits_for_its_publisher_is_no_waiting_work() -> None:
    sim = LiveSimulation()
    sim.send_segments()
    sim.run_for(100)
    assert read_stall(sim) == (0, "")
