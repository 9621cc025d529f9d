"""When an export begins, and how it or a recording goes on as the job of an upload."""

import json
from typing import Any

import pytest

from fakes import (
    CUT_OFF,
    FINISHED,
    JOB,
    OTHER_JOB,
    OUTPUT,
    STREAM,
    build_success,
    make_plan,
    make_task,
)
from simulation import KEEPS_RUNNING, CameraSimulation, LiveSimulation
from vpdriver.jobs.export import MAX_WAIT_S
from vpdriver.spark.transcoder import build_failure
from vpdriver.storage import keys
from vpdriver.storage.objects import to_json
from vpdriver.storage.records import Finished, JobWarning, Joined, PlannedExport, Tasks

INPUT_LOST = JobWarning(code="live_input_lost", message="A segment is lost.")
COPIES = Finished(
    outputs=[{**OUTPUT, "name": "copy.mp4"}, {**OUTPUT, "name": "0.jsonl"}],
    warnings=[INPUT_LOST],
    video={"duration_s": 2, "frames": 60},
)
ALL_NAMES = ["0.jsonl", "360p.mp4", "copy.mp4"]


def add_export(sim: LiveSimulation, to_s: int) -> None:
    plan = make_plan(OTHER_JOB, "ada", duration_s=to_s)
    plan["input"] = PlannedExport(stream=STREAM, from_unix_ms=0, to_unix_ms=1000 * to_s)
    sim.submit(OTHER_JOB)
    sim.store.objects[keys.plan(OTHER_JOB)] = to_json(plan)


def test_an_export_waits_only_for_the_segment_after_its_interval() -> None:
    sim = CameraSimulation()
    sim.cores = 1
    add_export(sim, to_s=20)
    sim.stream(3)
    assert not sim.started

    sim.stream(1)
    assert sim.started_tasks == ["assemble"]


@pytest.mark.parametrize("has_ended", [False, True])
def test_an_export_takes_what_there_is_if_the_publisher_stops(has_ended: bool) -> None:
    sim = LiveSimulation()
    add_export(sim, to_s=20)
    sim.stream(2)
    sim.send_segments(int(has_ended), is_last=True)
    sim.run_for(MAX_WAIT_S - 20)
    assert (sim.read_result(OTHER_JOB)["state"] == "done") == has_ended

    sim.run_for(30)
    assert sim.read_result(OTHER_JOB)["state"] == "done"


def test_an_export_has_the_open_part_of_a_transform_packed_once() -> None:
    sim = LiveSimulation(transform_lookahead_s=0)
    add_export(sim, to_s=20)
    sim.stream(15)
    assert sim.read_result(OTHER_JOB)["state"] == "done"
    assert [pack["end_s"] for pack in sim.packs] == [22]


@pytest.mark.parametrize("is_held", [False, True])
def test_an_export_waits_for_a_transform_unless_that_is_held(is_held: bool) -> None:
    sim = LiveSimulation(transform_lookahead_s=0)
    sim.cores = 4
    sim.outcomes["pack"] = KEEPS_RUNNING
    add_export(sim, to_s=20)
    sim.stream(round(MAX_WAIT_S))
    assert "assemble" not in sim.started_tasks
    assert "transform" in sim.read_result(OTHER_JOB)["reason"]
    wait = sim.driver.registry.entries[OTHER_JOB].tracer.wait
    assert wait and wait["name"] == "waiting for the transform"

    sim.outcomes["pack"] = build_failure("fatal", "no") if is_held else build_success()
    assert sim.run_to_end(OTHER_JOB)["state"] == "done"


class SequelSimulation(LiveSimulation):
    """Runs until the task `plan` of the recording JOB, or of an export, has started."""

    def __init__(self, finished: Finished = COPIES, is_export: bool = False) -> None:
        super().__init__()
        self.job = OTHER_JOB if is_export else JOB
        upload: Any = make_plan(JOB, "ada")["input"]
        self.joined = Joined(upload=upload, finished=finished)
        self.outcomes["assemble"] = {
            **build_success(),
            "sequel": {"joined": self.joined, "spec": "rest"},
        }
        self.outcomes["plan"] = KEEPS_RUNNING

        tasks = Tasks(
            indexing=[[make_task("plan")]],
            chunks=[],
            unchunked=make_task("unchunked"),
            assemble=make_task("assemble"),
            has_preview=False,
        )
        report = {**make_plan(self.job, "ada", duration_s=2), "spec": "probed"}
        self.store.objects[keys.tasks(self.job)] = to_json(tasks)

        self.stream(3)
        if is_export:
            add_export(self, to_s=2)
        else:
            self.send_segments(is_last=True)
        self.run_until(lambda: "plan" in self.started_tasks)
        self.store.objects[keys.report(self.job, "plan")] = to_json(report)
        self.outcomes["assemble"] = build_success(finished=FINISHED)


def list_names(result: Any) -> list[str]:
    return [output["name"] for output in result["outputs"]]


@pytest.mark.parametrize("is_export", [False, True])
def test_a_sequel_adds_its_outputs_to_the_joined_ones(is_export: bool) -> None:
    sim = SequelSimulation(is_export=is_export)
    assert sim.latest_requests["plan"]["plan"]["spec"] == "rest"

    del sim.outcomes["plan"]
    result = sim.run_to_end(sim.job)
    assert (result["state"], list_names(result)) == ("done", ALL_NAMES)
    assert (result["warnings"], result["video"]) == ([INPUT_LOST, CUT_OFF], COPIES["video"])
    for key in (keys.plan(sim.job), keys.plan_copy(sim.job)):
        plan = json.loads(sim.store.objects[key])
        assert (plan["joined"], plan["spec"]) == (sim.joined, "probed")


def test_a_new_driver_continues_the_sequel_and_its_claims_keep_the_end() -> None:
    sim = SequelSimulation()
    sim.outcomes["unchunked"] = KEEPS_RUNNING
    sim.start_driver(generation=6)
    sim.started.clear()
    sim.run_for(5)
    claim = sim.read_result()
    assert sim.started_tasks == ["unchunked"]
    assert (claim["generation"], claim["live"]) == (6, sim.live)
    assert claim["archive"]["video"] == sim.indexed

    del sim.outcomes["unchunked"]
    result = sim.run_to_end()
    assert "live" not in result and "archive" in result


@pytest.mark.parametrize("has_copies", [False, True])
@pytest.mark.parametrize("cause", ["failure", "cancel", "cancel between drivers", "damage"])
def test_the_joined_outputs_stay_however_the_sequel_ends(cause: str, has_copies: bool) -> None:
    sim = SequelSimulation(COPIES if has_copies else Finished(outputs=[], warnings=[]))
    sim.outcomes["plan"] = build_failure("exhausted", "no space")
    if cause.startswith("cancel"):
        sim.store.objects[keys.cancel(JOB)] = b"{}"
    if cause == "damage":
        sim.store.objects[keys.report(JOB, "foreign//key")] = b""
    if cause in ("cancel between drivers", "damage"):
        sim.start_driver(generation=6)

    result = sim.run_to_end()
    explanation = {"failure": "no space", "damage": "damaged"}.get(cause, "cancelled")
    assert explanation in result["reason"]
    if has_copies:
        assert (result["state"], list_names(result)) == ("done", ["0.jsonl", "copy.mp4"])
        assert [warning["code"] for warning in result["warnings"]][1:] == ["not_recorded"]
    else:
        assert result["state"] == ("cancelled" if cause.startswith("cancel") else "failed")


def test_the_result_before_the_captions_has_the_joined_outputs_once() -> None:
    sim = SequelSimulation()
    sim.outcomes = {
        "assemble": build_success(finished=FINISHED, stages=[[make_task("captions")]]),
        "captions": KEEPS_RUNNING,
    }
    sim.run_until(lambda: sim.read_result().get("outputs"))
    assert list_names(sim.read_result()) == ALL_NAMES

    sim.store.objects[keys.cancel(JOB)] = b"{}"
    sim.start_driver(generation=6)
    result = sim.run_to_end()
    assert list_names(result) == ALL_NAMES
    codes = [warning["code"] for warning in result["warnings"]]
    assert codes == ["live_input_lost", "truncated", "no_captions"]
