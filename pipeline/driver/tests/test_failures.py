"""Damaged records, bugs and failed attempts: they stop no other job, and each is reported."""

import json
import re
from pathlib import Path

import pytest

from fakes import MemoryStore
from test_broadcast import LiveScene
from test_processor import JOB, SONG, Scene
from vpdriver import events, keys, processor
from vpdriver.checkpoint import Checkpoint
from vpdriver.transcoder import fail
from vpdriver.intake import PARTITIONS, TOPIC
from vpdriver.job import Job
from vpdriver.objects import to_json

JUNK = [
    b"",
    b"\xff\x00",
    b'{"job": "01',
    b"null",
    b"[1]",
    b"{}",
    pytest.param(b"[" * 9999, id="deep"),
]


@pytest.fixture(autouse=True)
def forget_events(monkeypatch):
    monkeypatch.setattr(events, "_pending", {})


@pytest.mark.parametrize("junk", JUNK)
@pytest.mark.parametrize(
    ("key", "state"),
    [(keys.plan, "failed"), (keys.tasks, "done"), (keys.result, "done"), (keys.progress, "done")],
)
def test_a_damaged_record_is_an_event_and_fails_at_most_its_job(key, state, junk):
    scene = Scene()
    scene.add(ranges=0)
    scene.add(SONG)
    scene.store.objects[key(JOB)] = junk
    assert scene.end(SONG)["state"] == "done"
    assert scene.end()["state"] == state
    assert key(JOB) in events.offer(0)


def damage_each_field(value):
    """Yields copies of a JSON value in which one part is wrong or missing."""
    yield from (None, "x", -1, 1e300, float("nan"), [[]], {})
    if isinstance(value, list) and value:
        yield from ([damaged, *value[1:]] for damaged in damage_each_field(value[0]))
    if isinstance(value, dict):
        for name in value:
            yield {other: value[other] for other in value if other != name}
            yield from (value | {name: damaged} for damaged in damage_each_field(value[name]))


@pytest.mark.parametrize(
    "key", [keys.plan(SONG), keys.tasks(SONG), keys.result(JOB), keys.segment(JOB, "1")]
)
def test_no_damaged_field_keeps_a_new_driver_from_ending_all_jobs(key):
    before = LiveScene()
    before.send()
    before.wait(2)
    before.send()
    before.send(video_s=0)
    before.add(SONG)

    for damaged in damage_each_field(json.loads(before.store.objects[key])):
        scene = Scene()
        scene.store.objects = before.store.objects | {key: to_json(damaged)}
        scene.step()
        for job in (JOB, SONG):
            assert scene.end(job)["state"] == "done" or job in key, damaged


@pytest.mark.parametrize("junk", JUNK)
def test_a_broadcast_does_not_wait_for_a_damaged_segment(junk):
    scene = LiveScene()
    key = keys.segment(JOB, "0")
    scene.store.objects[key] = junk
    assert key in scene.end()["reason"]
    assert key in events.offer(0)


def test_a_final_result_that_is_damaged_before_the_job_is_closed_is_made_again():
    scene = Scene()
    scene.add()
    result = scene.end()
    scene.store.objects[keys.result(JOB)] = to_json(result | {"outputs": 1})
    scene.until(lambda: scene.read() == result)


def test_a_claim_of_a_driver_that_never_existed_holds_up_only_its_job():
    scene = Scene()
    scene.add()
    scene.add(SONG)
    claim = {"job": JOB, "state": "processing", "generation": 999}
    scene.store.objects[keys.result(JOB)] = to_json(claim)
    assert scene.end(SONG)["state"] == "done"
    assert scene.read() == claim
    assert keys.result(JOB) in events.offer(0)

    del scene.store.objects[keys.result(JOB)]
    assert scene.end()["state"] == "done"


def test_chunks_that_cannot_be_read_are_replaced_by_the_whole():
    scene = Scene()
    scene.add()
    intact = dict(scene.outcomes)
    scene.outcomes["assemble"] = fail("broken", "done/r1 has unexpected content")
    scene.until(lambda: "whole" in scene.tasks)
    scene.outcomes = intact
    assert scene.end()["state"] == "done"
    assert "done/r1" in events.offer(0)


@pytest.mark.parametrize("method", ["add_blocks", "settle", "to_claim"])
def test_a_bug_is_logged_and_holds_up_its_job_without_failing_it(method, monkeypatch, capsys):
    correct = getattr(Job, method)

    def with_bug(job, *arguments):
        if job.name == JOB:
            raise KeyError("oops")
        return correct(job, *arguments)

    monkeypatch.setattr(Job, method, with_bug)
    scene = Scene()
    scene.add()
    scene.add(SONG)
    assert scene.end(SONG)["state"] == "done"
    assert scene.read()["reason"] in scene.alarm
    assert "KeyError('oops')" in events.offer(0)
    assert "in with_bug" in capsys.readouterr().err

    monkeypatch.setattr(Job, method, correct)
    assert scene.end()["state"] == "done"
    assert not scene.alarm


def test_a_job_lists_its_newest_failed_attempts_also_under_a_new_driver():
    scene = Scene()
    scene.add()
    scene.outcomes["r1"] = fail("interrupted", "away") | {"worker": "i-7"}
    scene.until(lambda: scene.tasks.count("r1") == 12)
    scene.start_driver(6)
    scene.wait(2)
    del scene.outcomes["r1"]
    failure = {"task": "r1", "worker": "i-7", "reason": "away"}
    assert scene.end()["failed_attempts"] == [failure | {"attempt": n} for n in range(3, 13)]


def test_an_upload_may_wait_as_long_as_its_queue_keeps_it():
    template = (Path(__file__).parents[3] / "deploy/cluster.yaml").read_text()
    retention = re.search(r"IngestQueue:.*?MessageRetentionPeriod: (\d+)", template, re.DOTALL)
    assert int(retention[1]) == processor.UNPLANNED_LIMIT_S


def make_offsets(offset):
    return json.dumps({TOPIC: dict.fromkeys(range(PARTITIONS), offset)})


def make_checkpoint():
    """Batch N ends at offset N. Batch 11 is not committed."""
    store = MemoryStore({"5/owner.json": b"{}", "5/q/commits/9": b"", "5/q/commits/10": b""})
    for batch in (9, 10, 11):
        store.objects[f"5/q/offsets/{batch}"] = f"v1\n{{}}\n{make_offsets(batch)}".encode()
    return Checkpoint(store, "5/")


@pytest.mark.parametrize("junk", [*JUNK, make_offsets(-1).encode()])
@pytest.mark.parametrize(
    ("damaged", "start"),
    [
        (["metadata"], make_offsets(10)),
        (["offsets/10"], make_offsets(9)),
        (["offsets/9", "offsets/10"], "earliest"),
    ],
)
def test_a_query_that_fails_twice_starts_anew_after_its_last_intact_batch(damaged, start, junk):
    checkpoint = make_checkpoint()
    checkpoint.store.objects |= {f"5/q/{name}": junk for name in damaged}
    for now in (1, 2):
        checkpoint.note_failure("why", now)
    assert list(checkpoint.store.objects) == ["5/owner.json"]
    assert checkpoint.starting_offsets == start
    assert events.offer(0) == "checkpoint discarded: 5/q/: why"


def test_unrelated_failures_of_the_query_keep_its_checkpoint():
    checkpoint = make_checkpoint()
    checkpoint.note_failure("why", 1)
    checkpoint.note_failure("why", 1000)
    checkpoint.store.objects["5/q/commits/11"] = b""
    checkpoint.note_failure("why", 1001)
    assert "5/q/offsets/9" in checkpoint.store.objects


def test_events_are_offered_ten_at_a_time_in_a_form_that_the_probe_can_read():
    for number in range(11):
        events.record("lost", str(number), 'a"\\|\nü')
    first = events.offer(0)
    assert first.count("|") == 9
    assert json.dumps(first) == f'"{first}"'

    events.offer(60)
    assert events.offer(61).strip() == "lost: 10: a"
