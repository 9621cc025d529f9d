"""Damaged records, bugs and failed attempts: they stop no other job, and each is reported."""

import json
import re
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from fakes import JOB, OTHER_JOB, MemoryStore
from simulation import LiveSimulation, Simulation, name_part
from vpdriver.common import events
from vpdriver.control import discovery
from vpdriver.jobs.job import Job
from vpdriver.jobs.upload import UploadJob
from vpdriver.kafka.checkpoint import OFFSETS_KEY, Checkpoint
from vpdriver.spark.transcoder import build_failure
from vpdriver.storage import keys
from vpdriver.storage.blocks import PARTITIONS, TOPIC
from vpdriver.storage.objects import to_json
from vpdriver.storage.records import State

JUNK = [
    b"",
    b"\xff\x00",
    b'{"job": "01',
    b"null",
    b"[1]",
    b"{}",
    pytest.param(b"[" * 9999, id="deep"),
]


@pytest.mark.parametrize("junk", JUNK)
@pytest.mark.parametrize(
    ("make_key", "state"),
    [(keys.plan, "failed"), (keys.tasks, "done"), (keys.result, "done"), (keys.progress, "done")],
)
def test_a_damaged_record_is_an_event_and_fails_at_most_its_job(
    make_key: Callable[[str], str], state: State, junk: bytes
) -> None:
    sim = Simulation()
    sim.add_upload(chunks=0)
    sim.add_earlier_claim()
    sim.add_upload(OTHER_JOB)
    sim.store.objects[make_key(JOB)] = junk
    assert sim.run_to_end(OTHER_JOB)["state"] == "done"
    assert sim.run_to_end()["state"] == state
    assert make_key(JOB) in events.offer(0)


def damage_each_field(value: object) -> Iterator[object]:
    """Yields copies of a JSON value in which one part is wrong or missing."""
    yield from (None, "x", -1, 1e300, float("nan"), [[]], {})
    if isinstance(value, list) and value:
        yield from ([damaged, *value[1:]] for damaged in damage_each_field(value[0]))
    if isinstance(value, dict):
        for name in value:
            yield {other: value[other] for other in value if other != name}
            yield from (value | {name: damaged} for damaged in damage_each_field(value[name]))


@pytest.mark.parametrize(
    "key",
    [
        keys.plan(JOB),
        keys.plan(OTHER_JOB),
        keys.tasks(OTHER_JOB),
        keys.result(JOB),
        keys.window(JOB),
        keys.segment(JOB, "000000001"),
        pytest.param(name_part(0), marks=pytest.mark.slow),
    ],
)
def test_no_damaged_field_keeps_a_new_driver_from_ending_all_jobs(key: str) -> None:
    before = LiveSimulation()
    before.send_segments()
    before.run_for(2)
    before.send_segments()
    before.send_segments(is_last=True)
    before.add_upload(OTHER_JOB)

    for damaged in damage_each_field(json.loads(before.store.objects[key].partition(b"\n")[0])):
        sim = Simulation()
        sim.store.objects = before.store.objects | {key: to_json(damaged)}
        sim.step()
        for job in (JOB, OTHER_JOB):
            assert sim.run_to_end(job)["state"] == "done" or job in key, damaged


@pytest.mark.parametrize("junk", JUNK)
def test_a_broadcast_does_not_wait_for_a_damaged_segment(junk: bytes) -> None:
    sim = LiveSimulation()
    key = sim.name_segment(0)
    sim.store.objects[key] = junk
    sim.sent_segments = 1
    sim.send_segments()
    sim.run_until(lambda: sim.window == range(1, 2))
    assert key in events.offer(0)


@pytest.mark.parametrize(("has_copy", "state"), [(True, "done"), (False, "failed")])
def test_a_broadcast_outlives_the_damage_of_its_plan(has_copy: bool, state: State) -> None:
    sim = LiveSimulation()
    sim.send_segments()
    sim.run_for(2)
    plan = json.loads(sim.store.objects[keys.plan(JOB)])
    sim.store.objects[keys.plan(JOB)] = b"{"
    if not has_copy:
        sim.store.objects[keys.plan_copy(JOB)] = to_json(plan | {"job": OTHER_JOB})

    sim.start_driver(generation=6)
    sim.send_segments(is_last=True)
    assert sim.run_to_end()["state"] == state
    assert (sim.store.objects[keys.plan(JOB)] == to_json(plan)) == has_copy
    assert keys.plan(JOB) in events.offer(0)


def test_a_final_result_that_is_damaged_before_the_job_is_closed_is_made_again() -> None:
    sim = Simulation()
    sim.add_upload()
    result = sim.run_to_end()
    sim.store.objects[keys.result(JOB)] = to_json(result | {"outputs": 1})
    sim.run_until(lambda: sim.read_result() == result)


def test_a_claim_of_a_driver_that_never_existed_holds_up_only_its_job() -> None:
    sim = Simulation()
    sim.add_upload()
    sim.add_upload(OTHER_JOB)
    claim = {"job": JOB, "state": "processing", "generation": 999}
    sim.store.objects[keys.result(JOB)] = to_json(claim)
    assert sim.run_to_end(OTHER_JOB)["state"] == "done"
    assert sim.read_result() == claim
    assert keys.result(JOB) in events.offer(0)

    del sim.store.objects[keys.result(JOB)]
    assert sim.run_to_end()["state"] == "done"


def test_chunks_that_cannot_be_read_are_replaced_by_the_unchunked_task() -> None:
    sim = Simulation()
    sim.add_upload()
    intact = dict(sim.outcomes)
    sim.outcomes["assemble"] = build_failure("broken", "done/chunk-1 has unexpected content")
    sim.run_until(lambda: "unchunked" in sim.started_tasks)
    sim.outcomes = intact
    assert sim.run_to_end()["state"] == "done"
    assert "done/chunk-1" in events.offer(0)


@pytest.mark.parametrize("method", ["add_blocks", "apply_outcome", "to_claim"])
def test_a_bug_is_logged_and_holds_up_its_job_without_failing_it(
    method: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    correct = getattr(UploadJob, method)

    def with_bug(job: Job, *arguments: object, **keywords: object) -> object:
        if job.id == JOB:
            raise KeyError("oops")
        return correct(job, *arguments, **keywords)

    monkeypatch.setattr(UploadJob, method, with_bug)
    sim = Simulation()
    sim.add_upload()
    sim.add_upload(OTHER_JOB)
    assert sim.run_to_end(OTHER_JOB)["state"] == "done"
    assert sim.read_result()["reason"] in sim.alarm
    assert "KeyError('oops')" in events.offer(0)
    assert "in with_bug" in sim.log.getvalue()

    monkeypatch.setattr(UploadJob, method, correct)
    assert sim.run_to_end()["state"] == "done"
    assert not sim.alarm


def test_a_bug_in_giving_up_a_task_holds_up_only_its_job(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(Job, "_fail")
    sim = Simulation()
    sim.add_upload(chunks=0)
    sim.outcomes["unchunked"] = build_failure("fatal", "why")
    sim.run_until(lambda: sim.alarm)
    assert "AttributeError" in events.offer(0)

    sim.add_upload(OTHER_JOB)
    assert sim.run_to_end(OTHER_JOB)["state"] == "done"


def test_a_bug_in_starting_a_task_only_holds_up_its_job(monkeypatch: pytest.MonkeyPatch) -> None:
    sim = Simulation()
    sim.add_upload()
    with monkeypatch.context() as patch:
        patch.delattr("vpdriver.scheduling.retries.may_degrade")
        sim.run_until(lambda: sim.alarm)

    assert sim.run_to_end()["state"] == "done"


def test_a_job_lists_its_newest_failed_attempts_also_under_a_new_driver() -> None:
    sim = Simulation()
    sim.add_upload()
    sim.outcomes["chunk-1"] = build_failure("interrupted", "away")
    sim.run_until(lambda: sim.started_tasks.count("chunk-1") == 12)
    sim.start_driver(generation=6)
    sim.run_for(2)
    del sim.outcomes["chunk-1"]
    failure = {"task": "chunk-1", "worker": "i-1", "reason": "away"}
    assert sim.run_to_end()["failed_attempts"] == [failure | {"attempt": n} for n in range(3, 13)]


def test_an_upload_may_wait_as_long_as_its_queue_keeps_it() -> None:
    template = (Path(__file__).parents[3] / "deploy/cluster.yaml.j2").read_text()
    retention = re.search(r"IngestQueue:.*?MessageRetentionPeriod: (\d+)", template, re.DOTALL)
    assert retention
    assert int(retention[1]) == discovery.UNPLANNED_LIMIT_S


def make_offsets(offset: int) -> str:
    return json.dumps({TOPIC: dict.fromkeys(range(PARTITIONS), offset)})


@pytest.mark.parametrize("junk", [*JUNK, make_offsets(-1).encode()])
@pytest.mark.parametrize(
    ("damaged", "start"),
    [
        (["metadata"], make_offsets(10)),
        (["offsets/10"], make_offsets(9)),
        (["offsets/9", "offsets/10"], "earliest"),
    ],
)
def test_a_query_starts_anew_after_its_last_intact_batch(
    damaged: list[str], start: str, junk: bytes, tmp_path: Path
) -> None:
    checkpoint = Checkpoint(MemoryStore({OFFSETS_KEY: junk}), tmp_path / "checkpoint")
    # Batch N ends at offset N, and batch 11 is not committed.
    files = {
        f"offsets/{batch}": f"v1\n{{}}\n{make_offsets(batch)}".encode() for batch in (9, 10, 11)
    }
    files |= {"commits/9": b"", "commits/10": b""} | dict.fromkeys(damaged, junk)
    for name, content in files.items():
        path = checkpoint.directory / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(content)

    checkpoint.reset()
    assert not checkpoint.directory.exists()
    assert checkpoint.starting_offsets == start


def test_events_are_offered_ten_at_a_time_in_a_form_that_the_probe_can_read() -> None:
    for number in range(11):
        events.record("lost", str(number), 'a"\\|\nü')
    first = events.offer(0)
    assert first.count("|") == 9
    assert json.dumps(first) == f'"{first}"'

    events.offer(60)
    assert events.offer(61).strip() == "lost: 10: a"


def test_a_task_that_s3_interrupts_for_a_day_fails() -> None:
    sim = Simulation()
    sim.add_upload()
    sim.outcomes["chunk-1"] = build_failure("interrupted", "access denied")
    sim.run_for(23 * 3600, step_s=600)
    assert sim.read_result()["state"] == "processing"

    sim.run_for(2 * 3600, step_s=600)
    assert "for a day: access denied" in sim.run_to_end()["reason"]
