"""Intake, scheduling, fencing, checkpoints, and the conversation with `vp-worker`."""

import itertools
import json
import os
import subprocess
import sys
from collections import Counter, defaultdict
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from botocore.exceptions import NoCredentialsError

from fakes import MemoryStore, make_record
from vpdriver import transcoder, fence, heartbeat, intake, keys, objects, progress
from vpdriver.errors import Fenced, Interrupted
from vpdriver.intake import Block
from vpdriver.scheduler import FAR_EVERY, Scheduler, Share

JOB = "0123456789abcdef0123"
OPEN = {keys.open(JOB): b""}


def test_blocks_and_ranges_are_stored_once_and_malformed_records_are_skipped():
    store = MemoryStore(OPEN)
    rows = [make_record(JOB, 0, b"abc"), (None, None, None), make_record(JOB, 7, b"", length=10**9)]
    assert intake.store_blocks(store, rows) == [Block(JOB, 0), None, Block(JOB, 7)]
    intake.store_blocks(store, [make_record(JOB, 0, b"xyz")])
    assert store.objects == OPEN | {f"work/{JOB}/in/0": b"abc", f"work/{JOB}/in/7": b""}


@pytest.mark.parametrize(
    "record",
    [
        *(make_record(job, 0, b"abc") for job in ("../../etc", JOB + "\n", "")),
        *(make_record(JOB, it, b"abc") for it in (10**15, -1, "01", "../x", "٣", "", "9" * 5000)),
        *(make_record(JOB, 0, b"abc", length=length) for length in (2, 4, "x")),
        make_record(JOB, 0, b"abc", offset=-1),
        make_record(JOB, 0, b""),
        make_record(JOB, 0, bytes(1_000_001)),
        (JOB.encode(), b"abc", [("block", b"\xff"), ("offset", None)]),
    ],
)
def test_a_malformed_record_is_refused(record):
    assert intake.decode(*record) is None


@pytest.mark.parametrize("kept", [{}, OPEN | {keys.closed(JOB): b"{}"}])
def test_late_records_of_a_deleted_or_closed_job_leave_nothing(kept):
    store = MemoryStore(kept)
    intake.store_blocks(store, [make_record(JOB, 0, b"late")])
    assert store.objects == kept


def choose(scheduler, left, running, free):
    """`left`: OWNER/JOB → its tasks, which are all ready. Returns the jobs in the order picked."""
    shares = defaultdict(dict)
    for job, tasks in left.items():
        share = Share(running.get(job, 0), tasks, itertools.repeat(job, tasks))
        shares[job.split("/")[0]][job] = share
    return list(itertools.islice(scheduler.choose(shares), free))


def test_a_short_clip_gets_three_quarters_of_the_cores_beside_a_long_film():
    long, short = "ada/long", "ada/short"
    left = {long: 100, short: 4}
    assert choose(Scheduler(), left, {}, 4) == [short, short, long, short]
    assert choose(Scheduler(), left, {long: 4}, 2) == [short, short]
    assert choose(Scheduler(), left, {long: 1, short: 6}, 1) == [long]
    assert Counter(choose(Scheduler(), left, {}, 200)) == left


@pytest.mark.parametrize("owner", ["ada", "bob"])
@pytest.mark.parametrize(("cores", "clips"), [(1, 1), (1, 3), (2, 2), (4, 4), (4, 9), (8, 2)])
def test_a_long_film_does_not_wait_behind_short_clips_that_never_end(owner, cores, clips):
    scheduler, running, picks = Scheduler(), [], Counter()
    left = {"ada/film": 100} | {f"{owner}/{number}": 3 for number in range(clips)}
    for _ in range(400):
        chosen = choose(scheduler, left, Counter(running), cores - len(running))
        picks.update(chosen)
        running = (running + chosen)[1:]
    assert picks["ada/film"] / picks.total() >= 1 / FAR_EVERY - 0.01


BACKLOG = {f"ada/{number}": 2 for number in range(100)}


def test_owners_share_before_jobs_do():
    clip, film = "bob/clip", "bob/film"
    assert choose(Scheduler(), BACKLOG | {clip: 3}, {"ada/1": 1}, 2) == [clip, clip]
    running = {"ada/1": 1, "ada/2": 1}
    assert choose(Scheduler(), BACKLOG | {film: 50}, running, 3) == [film, film, "ada/0"]


def test_a_film_gets_half_of_the_cores_beside_the_endless_backlog_of_another_owner():
    scheduler = Scheduler()
    picks = [choose(scheduler, BACKLOG | {"bob/film": 100}, {}, 1) for _ in range(100)]
    assert picks.count(["bob/film"]) == 50


def test_the_fact_busy_is_cut_between_workers_and_unknown_work_is_empty(tmp_path):
    busy = {f"10.0.{n // 200}.{n % 200}": 16 for n in range(900)}
    progress.write(tmp_path, 1, 0, "", None, busy, "")
    state = json.loads((tmp_path / "progress.json").read_text())
    assert 4000 < len(state["busy"]) <= progress.FACT_LENGTH
    assert all(entry.endswith("=16") for entry in state["busy"].split(","))
    names = ("alarm", "work_s", "tasks", "stuck")
    assert list(state.items())[-5:-1] == [(name, "") for name in names]


def make_result(generation, state="processing"):
    return {"job": JOB, "state": state, "generation": generation}


@pytest.mark.parametrize(
    ("found", "is_claimed"),
    [
        (make_result(4), True),
        (make_result(5), True),
        ("junk", True),
        (make_result(4, "junk"), True),
        (make_result(4, "done"), False),
        (make_result(0, "failed"), False),
    ],
)
def test_a_job_is_claimed_unless_it_is_over(found, is_claimed):
    store = MemoryStore({keys.result(JOB): objects.to_json(found)})
    assert bool(fence.write(store, make_result(5), None)) == is_claimed
    assert store.get_json(keys.result(JOB))[0] == (make_result(5) if is_claimed else found)


def test_an_old_driver_claims_and_publishes_nothing():
    store = MemoryStore()
    old = fence.write(store, make_result(6), None)
    fence.take_directory(store, 7, "i-2")
    new = fence.write(store, make_result(7), None)
    for result, etag in ((make_result(6), None), (make_result(6, "done"), old)):
        with pytest.raises(Fenced):
            fence.write(store, result, etag)
    assert store.get_json(keys.result(JOB)) == (make_result(7), new)


def test_a_result_is_published_although_its_claim_was_deleted_or_the_answer_lost():
    store = MemoryStore()
    claim = fence.write(store, make_result(6), None)
    store.delete(keys.result(JOB))
    for _ in range(2):
        assert fence.write(store, make_result(6, "done"), claim)
        assert store.get_json(keys.result(JOB))[0]["state"] == "done"


def test_a_new_generation_is_seeded_from_the_newest_committed_lower_one():
    below = "driver/checkpoints/"
    store = MemoryStore(
        {
            f"{below}3/q/offsets/0": b"3",
            f"{below}3/q/commits/0": b"3",
            f"{below}3/q/metadata": b"m3",
        }
    )
    for name in (
        "q/offsets/0",
        "q/offsets/1",
        "q/offsets/2",
        "q/commits/0",
        "q/commits/1",
        "q/metadata",
        "q/sources/0/0",
    ):
        store.objects[f"{below}5/{name}"] = name.encode()
    store.objects[f"{below}6/owner.json"] = b"{}"  # it ended before its first batch
    fence.take_directory(store, 8, "i-1")
    got = store.list_names(f"{below}8/")
    assert got == {
        "owner.json",
        "seeded.json",
        "q/offsets/0",
        "q/offsets/1",
        "q/commits/0",
        "q/commits/1",
        "q/metadata",
        "q/sources/0/0",
    }
    before = dict(store.objects)
    fence.take_directory(store, 8, "i-1")
    assert store.objects == before, "a restart in the same generation seeds nothing again"
    with pytest.raises(Fenced):
        fence.take_directory(store, 7, "i-2")
    with pytest.raises(Fenced):
        fence.check(store, 7)
    fence.check(store, 8)


def test_the_heartbeat_is_renewed_only_after_the_jvm_has_answered(tmp_path):
    path, seen = tmp_path / "heartbeat", []
    heartbeat.beat(str(path), None)
    assert path.read_text() == "alive\n"
    os.utime(path, (1, 1))
    system = SimpleNamespace(nanoTime=lambda: seen.append(path.stat().st_mtime))
    heartbeat.beat(str(path), SimpleNamespace(System=system))
    assert seen == [1] and path.stat().st_mtime > 1


def test_a_client_that_found_no_credentials_is_replaced(monkeypatch):
    client = Mock(head_object=Mock(side_effect=[NoCredentialsError(), {}]))
    make = Mock(return_value=client)
    monkeypatch.setattr(objects.boto3.session.Session, "client", make)
    store = objects.Store("http://nowhere", "r", "results")
    with pytest.raises(Interrupted):
        store.exists("key")
    assert store.exists("key") and make.call_count == 2


PROGRAM = """#!/bin/sh
while read -r request; do
    [ "$request" != die ] || exit 9
    echo "[$$, \\"$TMPDIR $VP_RESULTS_BUCKET\\"]"
done
"""


def test_the_transcoder_is_reused_and_replaced_when_it_dies(tmp_path, monkeypatch):
    program = tmp_path / "vp-worker"
    program.write_text(PROGRAM)
    program.chmod(0o755)
    monkeypatch.setenv("VP_TRANSCODER", str(program))
    monkeypatch.setenv("SPARK_LOCAL_DIRS", "/first,/second")
    given = {"VP_RESULTS_BUCKET": "results"}
    pid, environment = transcoder.transcode("{}", given)
    assert environment == "/first results" and transcoder.transcode("{}", given)[0] == pid
    assert transcoder.transcode("die", given)["state"] == "exhausted"
    assert transcoder.transcode("{}", given)[0] != pid


def test_a_task_does_not_import_boto3():
    script = """
import sys, unittest.mock
sys.modules.update(pyspark=unittest.mock.Mock(), boto3=None)
import vpdriver.executors
"""
    subprocess.run(
        [sys.executable, "-c", script], cwd=f"{os.path.dirname(__file__)}/..", check=True
    )
