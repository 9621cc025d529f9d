"""The CPU time of a job, and of an owner's day, is the sum over all attempts."""

import json
import time
from collections import defaultdict

import pytest

from fakes import FINISHED, JOB, OTHER_JOB, build_success
from simulation import KEEPS_RUNNING, Simulation
from vpdriver.control.dispatcher import MAX_ATTEMPT_CPU_S
from vpdriver.control.usage import SAVE_AFTER_S
from vpdriver.spark.transcoder import build_failure


def start_job(chunks: int) -> Simulation:
    """The chunks keep running, and are planned at 4 s each. Assembly takes 0.5 s."""
    sim = Simulation()
    sim.outcomes = {f"chunk-{number}": KEEPS_RUNNING for number in range(chunks)}
    sim.outcomes["assemble"] = {**build_success(finished=FINISHED), "cpu_s": 0.5}
    sim.add_upload(chunks=chunks)
    sim.step()
    return sim


def test_failed_attempts_count_and_a_new_driver_continues_the_sum() -> None:
    sim = start_job(chunks=1)
    sim.outcomes[sim.started[0].group] = {**build_failure("crashed", "signal 11"), "cpu_s": 7}
    sim.run_until(lambda: sim.read_result().get("cpu_s") == 7)

    del sim.outcomes[sim.started[0].group]
    sim.outcomes["chunk-0"] = {**build_success(), "cpu_s": 20}
    sim.start_driver(generation=6)
    assert sim.run_to_end()["cpu_s"] == 27.5


@pytest.mark.parametrize(("elapsed_s", "counted_s"), [(3, 3), (60, 4)])
def test_a_lost_attempt_counts_its_duration_up_to_its_estimate(
    elapsed_s: float, counted_s: float
) -> None:
    sim = start_job(chunks=1)
    sim.outcomes[sim.started[0].group] = build_failure("interrupted", "the worker is gone")
    sim.outcomes["chunk-0"] = {**build_success(), "cpu_s": 20}
    sim.step(elapsed_s)
    assert sim.run_to_end()["cpu_s"] == 20.5 + counted_s


def test_an_attempt_that_the_driver_cancels_counts_once() -> None:
    sim = start_job(chunks=2)
    sim.outcomes["chunk-0"] = {**build_failure("failed", "no frame"), "cpu_s": 10}
    sim.outcomes["unchunked"] = {**build_success(), "cpu_s": 100}
    sim.step(3)
    # The other chunk is cancelled after the third failure, and counts with its expected time.
    assert sim.run_to_end()["cpu_s"] == 3 * 10 + 4 + 100 + 0.5


@pytest.mark.parametrize(("reported_s", "counted_s"), [(-9, 0), (1e19, MAX_ATTEMPT_CPU_S)])
def test_an_impossible_report_is_clamped(reported_s: float, counted_s: float) -> None:
    sim = start_job(chunks=1)
    sim.outcomes["chunk-0"] = {**build_success(), "cpu_s": reported_s}
    assert sim.run_to_end()["cpu_s"] == counted_s + 0.5


def sum_usage(sim: Simulation) -> dict[str, float]:
    """Returns the seconds by "DAY OWNER"."""
    sums: dict[str, float] = defaultdict(float)
    for key, body in sim.store.objects.items():
        if key.startswith("usage/"):
            for owner, cpu_s in json.loads(body).items():
                sums[f"{key.split('/')[1]} {owner}"] += cpu_s
    return sums


def test_usage_is_kept_by_day_and_owner_across_outages_and_drivers(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def set_day(number: int) -> None:
        moment = time.struct_time((2027, 1, number, 0, 0, 0, 0, number, 0))
        monkeypatch.setattr("vpdriver.control.usage.time.gmtime", lambda *_: moment)

    set_day(8)
    sim = start_job(chunks=2)
    sim.outcomes["chunk-0"] = {**build_success(), "cpu_s": 20}
    sim.run_for(SAVE_AFTER_S + 2)
    assert sum_usage(sim) == {"2027-01-08 ada": 20}

    set_day(9)
    sim.store.fails = lambda _, key: key.startswith("usage/")
    sim.outcomes["chunk-1"] = {**build_success(), "cpu_s": 7}
    job_s = sim.run_to_end(JOB)["cpu_s"]
    sim.run_for(5)
    sim.store.fails = lambda *_: False
    sim.run_for(2)
    assert sum(sum_usage(sim).values()) == job_s

    sim.start_driver(generation=5)
    sim.outcomes["unchunked"] = {**build_success(finished=FINISHED), "cpu_s": 3}
    sim.add_batch_job(OTHER_JOB)
    sim.run_to_end(OTHER_JOB)
    sim.step(1)
    expected = {"2027-01-08 ada": 20, "2027-01-09 ada": job_s - 20, "2027-01-09 (batch)": 3}
    assert sum_usage(sim) == expected


def test_the_writes_of_usage_do_not_grow_with_the_jobs() -> None:
    sim = Simulation()
    sim.outcomes["unchunked"] = {**build_success(finished=FINISHED), "cpu_s": 1}
    for number in range(100):
        sim.add_batch_job(f"{number:020}")
    sim.run_for(2 * SAVE_AFTER_S)

    assert sum(sum_usage(sim).values()) == 100
    assert sum(key.startswith("usage/") for _, key in sim.store.requests) <= 3
