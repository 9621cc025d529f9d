"""An upload that `ingest` has left to the workers to probe and plan."""

import json
from typing import Any

import pytest

from fakes import JOB, make_plan, make_task
from simulation import KEEPS_RUNNING, Simulation
from vpdriver.spark.transcoder import build_failure
from vpdriver.storage import keys
from vpdriver.storage.objects import to_json
from vpdriver.storage.records import Outcome, Request, Tasks

INDEXING = ["index-0", "index-1", "plan"]
ENCODING = ["chunk-0", "chunk-1", "assemble"]


class IndexingSimulation(Simulation):
    """Its tasks write their reports, and `plan` also the job's chunks."""

    def __init__(self, is_sample: bool = False) -> None:
        super().__init__()
        self.plan = make_plan(JOB, "ada")
        self.plan["sample_factor"] = 1 if is_sample else None
        self.tasks = Tasks(
            indexing=[[make_task("index-0"), make_task("index-1")], [make_task("plan")]],
            chunks=[],
            unchunked=make_task("unchunked", cost_s=5000),
            assemble=make_task("assemble"),
            has_preview=False,
        )
        probed = {"spec": "probed", "duration_s": 20, "sample_factor": 9 if is_sample else None}
        self.completed_plan = {**self.plan, **probed}
        self.plan_report = to_json({**self.completed_plan, "owner": "mallory"})

        self.submit()
        self.store.objects[keys.plan(JOB)] = to_json(self.plan)
        self.store.objects[keys.tasks(JOB)] = to_json(self.tasks)

    def run(self, group: str, address: str, request: Request) -> Outcome | None:
        outcome = super().run(group, address, request)
        name = request["task"]["name"]
        if outcome and outcome["state"] == "done":
            self.store.objects[keys.report(JOB, name)] = b"{}"
            if name == "plan":
                self.write_chunks()
                self.store.objects[keys.report(JOB, name)] = self.plan_report
        return outcome

    def write_chunks(self) -> None:
        chunks = [make_task("chunk-0"), make_task("chunk-1", start_s=10)]
        tasks = {**self.tasks, "chunks": chunks, "has_preview": True}
        self.store.objects[keys.tasks(JOB)] = to_json(tasks)

    def read_plan(self) -> Any:
        return json.loads(self.store.objects[keys.plan(JOB)])


def test_the_chunks_that_a_worker_has_planned_run_with_the_completed_plan() -> None:
    sim = IndexingSimulation()
    sim.outcomes |= {"index-1": KEEPS_RUNNING, "chunk-1": KEEPS_RUNNING}
    sim.run_for(3)
    assert sim.started_tasks == ["index-0", "index-1"]
    assert sim.demand.work_s > 5000, "the workers must start before the chunks are known"
    assert sim.demand.tasks > 300

    del sim.outcomes["index-1"]
    sim.run_until(lambda: sim.read_result().get("chunks") == "10")
    assert sim.read_result()["playable_s"] == 10
    assert sim.demand.work_s < 10
    assert sim.read_plan() == sim.completed_plan
    assert dict(sim.latest_requests["chunk-0"]["plan"]) == sim.completed_plan

    del sim.outcomes["chunk-1"]
    assert sim.run_to_end()["state"] == "done"
    assert sim.started_tasks == INDEXING + ENCODING


@pytest.mark.parametrize("interrupted", ["index-1", "plan", "chunk-1"])
def test_a_new_driver_repeats_only_the_interrupted_task(interrupted: str) -> None:
    sim = IndexingSimulation()
    sim.outcomes[interrupted] = KEEPS_RUNNING
    sim.run_until(lambda: interrupted in sim.started_tasks)
    sim.step(1)
    if interrupted == "plan":
        sim.write_chunks()

    sim.start_driver(generation=6)
    del sim.outcomes[interrupted]
    assert sim.run_to_end()["state"] == "done"
    assert sorted(sim.started_tasks) == sorted([*INDEXING, *ENCODING, interrupted])
    assert sim.read_plan() == sim.completed_plan


@pytest.mark.parametrize("is_driver_replaced", [False, True])
def test_no_chunk_starts_before_the_completed_plan_is_stored(is_driver_replaced: bool) -> None:
    sim = IndexingSimulation()
    sim.store.fails = lambda method, key: method == "put" and key == keys.plan(JOB)
    sim.run_for(10)
    assert sim.started_tasks == INDEXING

    if is_driver_replaced:
        sim.start_driver(generation=6)
    sim.store.fails = lambda method, key: False
    assert sim.run_to_end()["state"] == "done"
    assert sim.started_tasks == INDEXING + ENCODING
    assert sim.read_plan() == sim.completed_plan


@pytest.mark.parametrize("fault", ["index-1", "plan", "report"])
@pytest.mark.parametrize("is_sample", [False, True])
def test_after_a_failure_all_but_a_sample_fall_back(fault: str, is_sample: bool) -> None:
    sim = IndexingSimulation(is_sample)
    if fault == "report":
        sim.plan_report = b"{"
    else:
        sim.outcomes[fault] = build_failure("failed", "why")

    assert sim.run_to_end()["state"] == ("failed" if is_sample else "done")
    encoding = [task for task in sim.started_tasks if task not in INDEXING]
    assert encoding == ([] if is_sample else ["unchunked", "assemble"])


def test_a_job_can_be_cancelled_while_it_is_indexed() -> None:
    sim = IndexingSimulation()
    sim.outcomes["index-1"] = KEEPS_RUNNING
    sim.run_for(3)
    sim.store.objects[keys.cancel(JOB)] = b"{}"
    sim.run_for(5)

    del sim.outcomes["index-1"]
    assert sim.run_to_end()["state"] == "cancelled"
    assert "plan" not in sim.started_tasks


@pytest.mark.parametrize(("is_sample", "cpu_s"), [(False, 6), (True, 3)])
def test_indexing_is_not_part_of_the_time_that_an_estimate_multiplies(
    is_sample: bool, cpu_s: int
) -> None:
    sim = IndexingSimulation(is_sample)
    assert sim.run_to_end()["cpu_s"] == cpu_s
    assert sim.read_plan() == sim.completed_plan
