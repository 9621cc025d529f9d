"""Functions without I/O: decoding, scheduling, fencing, checkpoints, reassembly."""

import json
import os
import random
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from botocore.exceptions import NoCredentialsError

from cutting import MemoryStore, records
from vpstream import fence, heartbeat, objects, plan, progress, scheduler, segments
from vpstream.errors import Fenced, Interrupted
from vpstream.records import End, Malformed, Piece, Reference, decode

JOB = "0123456789abcdef0123"
OPEN = {f"jobs/{JOB}/submitted.json": b"{}"}
SHA = "a" * 64


def headers(**changes):
    fields = {
        "version": "1",
        "kind": "video",
        "job": JOB,
        "segment": "00000",
        "part": "0",
        "parts": "1",
        "bytes": "3",
        "sha256": SHA,
    }
    return [
        (name, value.encode() if isinstance(value, str) else value)
        for name, value in {**fields, **changes}.items()
        if value is not None
    ]


def test_a_good_record_is_decoded():
    assert decode(f"{JOB}/00000".encode(), b"abc", headers()) == Piece(
        JOB, "00000", 0, 1, 3, SHA, b"abc"
    )
    assert decode(
        f"{JOB}/end".encode(), json.dumps({"job": JOB}).encode(), headers(kind="end")
    ) == End(JOB)
    body = {"bucket": "results", "key": "k", "offset": 0, "length": 2, "sha256": SHA}
    assert decode(
        f"{JOB}/00000".encode(), json.dumps(body).encode(), headers(kind="reference")
    ) == Reference(JOB, "00000", "results", "k")


@pytest.mark.parametrize(
    "changes",
    [
        {"version": "2"},
        {"version": None},
        {"kind": "x"},
        {"kind": "audio"},
        {"segment": "../x"},
        {"segment": "audio"},
        {"job": "../../etc"},
        {"job": None},
        {"part": "1"},
        {"part": "-1"},
        {"part": "x"},
        {"parts": "0"},
        {"parts": "99999"},
        {"bytes": "1"},
        {"bytes": "999999999999"},
        {"sha256": "A" * 64},
        {"job": b"\xff"},
        {"segment": "00001"},
        {"job": JOB + "\n"},
        {"part": "٣"},
    ],
)
def test_a_malformed_record_is_refused(changes):
    with pytest.raises(Malformed):
        decode(f"{JOB}/00000".encode(), b"abc", headers(**changes))


@pytest.mark.parametrize(
    "value", [b"", b"[]", b"{}", b"\xff", b"[" * 5000, json.dumps({"job": "other"}).encode()]
)
def test_a_malformed_end_is_refused(value):
    with pytest.raises(Malformed):
        decode(f"{JOB}/end".encode(), value, headers(kind="end"))


def test_random_bytes_are_malformed():
    rng = random.Random(5)
    for _ in range(3000):
        junk = [
            (
                rng.choice(["version", "kind", "job", "segment", "part", "x"]),
                rng.randbytes(rng.randint(0, 6)),
            )
            for _ in range(6)
        ]
        with pytest.raises(Malformed):
            decode(rng.randbytes(5), rng.randbytes(20), junk)


@pytest.mark.parametrize("seed", range(8))
def test_segments_split_over_batches_in_any_order_come_together(seed):
    rng, store, wanted, sent = random.Random(seed), MemoryStore(OPEN), {}, []
    for index in range(6):
        body = rng.randbytes(rng.randint(1, 5000))
        wanted[f"work/{JOB}/in/{index:05d}"] = body
        sent += records(JOB, f"{index:05d}", body, rng.randint(1, 900) + 200)
    sent += rng.sample(sent, len(sent) // 3)  # delivered twice
    rng.shuffle(sent)
    while sent:
        size = rng.randint(1, 9)
        batch, sent = sent[:size], sent[size:]
        _, counts = segments.take(store, batch)
        assert counts["malformed"] == 0
        if rng.random() < 0.3:
            segments.take(store, batch)  # a batch done again
    assert {key: body for key, body in store.objects.items() if "/in/" in key} == wanted


def test_a_segment_with_another_hash_is_never_completed():
    key, value, fields = next(records(JOB, "00000", b"honest", 100))
    store = MemoryStore(OPEN)
    assert segments.take(store, [(key, b"forged", fields)])[1]["malformed"] == 1
    two = list(records(JOB, "00001", b"honestly", 4))
    assert segments.take(store, [two[0]])[1]["malformed"] == 0
    assert segments.take(store, [(two[1][0], b"xxxx", two[1][2])])[1]["malformed"] == 1
    assert store.objects == OPEN, (
        "its parts were kept, so the same segment sent again could not be completed"
    )
    segments.take(store, two)
    assert store.objects == {**OPEN, f"work/{JOB}/in/00001": b"honestly"}


@pytest.mark.parametrize("kept", [{}, {**OPEN, f"jobs/{JOB}/closed.json": b"{}"}])
def test_late_records_of_a_deleted_or_closed_job_leave_nothing(kept):
    store = MemoryStore(kept)
    half = next(records(JOB, "00001", b"honestly", 4))
    segments.take(store, [*records(JOB, "00000", b"honest", 100), half])
    assert store.objects == kept


def test_a_reference_must_name_an_existing_segment_of_its_own_job():
    own = f"work/{JOB}/in/00000"
    store = MemoryStore({**OPEN, own: b"SEGMENT", "film": b"xx"})

    def counted(**other):
        body = {"bucket": "results", "key": own, "offset": 0, "length": 7, "sha256": SHA, **other}
        return segments.take(
            store, [(f"{JOB}/00000".encode(), json.dumps(body).encode(), headers(kind="reference"))]
        )[1]

    assert counted() == {"records": 1, "malformed": 0, "segments": 1, "parts": 0}
    assert counted(bucket="secret")["malformed"] == 1
    assert counted(key="film")["malformed"] == 1
    del store.objects[own]
    assert counted()["malformed"] == 1


def test_a_short_clip_does_not_wait_behind_a_long_film():
    waiting = {"long": list(range(100)), "short": [0, 1, 2, 3]}
    # A job near its end has weight 3: it gets three quarters of the cores, and no more.
    assert scheduler.choose(waiting, {}, {}, 4) == [
        ("short", 0),
        ("short", 1),
        ("long", 0),
        ("short", 2),
    ]
    assert scheduler.choose(waiting, {"long": 4}, {}, 2) == [("short", 0), ("short", 1)]
    assert scheduler.choose(waiting, {"long": 1, "short": 6}, {}, 1) == [("long", 0)]


@pytest.mark.parametrize(("cores", "clips"), [(1, 1), (1, 3), (2, 2), (4, 4), (4, 9), (8, 2)])
def test_a_long_film_does_not_wait_behind_short_clips_that_never_end(cores, clips):
    running, last, picks, turn = [], {}, 0, 0
    for _ in range(1000):
        waiting = {
            "film": list(range(100)),
            **{f"clip {number}": [0, 1, 2] for number in range(clips)},
        }
        counts = {job: running.count(job) for job in waiting}
        for job, _task in scheduler.choose(waiting, counts, last, cores - len(running)):
            turn += 1
            last[job] = turn
            running.append(job)
            picks += job == "film"
        running.pop(0)
    assert picks / turn >= 1 / scheduler.FAR_EVERY - 0.01


def test_the_fact_busy_is_cut_between_workers_and_unknown_work_is_empty(tmp_path):
    path, busy = tmp_path / "progress.json", {f"10.0.{n // 200}.{n % 200}": 16 for n in range(900)}
    progress.write(str(path), 1, 0, 0, "", None, busy)
    state = json.loads(path.read_text())
    assert 4000 < len(state["busy"]) <= progress.FACT_LENGTH
    assert all(entry.endswith("=16") for entry in state["busy"].split(","))
    keys = ("alarm", "work_s", "tasks", "stuck")
    assert list(state.items())[-5:-1] == [(key, "") for key in keys]


BACKLOG = {f"a{number}": ["0", "join"] for number in range(100)}
OF_ADA = dict.fromkeys(BACKLOG, "ada")


@pytest.mark.parametrize(
    ("others", "running", "last", "free", "picked"),
    [
        # A clip behind a backlog gets the next core, and the second as well: its owner is near the
        # end.
        ({"clip": [0, 1, 2]}, {"a1": 1}, {"a1": 9, "ada": 9}, 2, [("clip", 0), ("clip", 1)]),
        # Two backlogs get equal shares, whichever came first and however many jobs each has.
        (
            {"film": list(range(50))},
            {"a1": 1, "a2": 1},
            {"a1": 8, "a2": 9, "ada": 9},
            3,
            [("film", 0), ("film", 1), ("a0", "0")],
        ),
        (
            {"film": list(range(50))},
            {},
            {"film": 8, "bob": 8, "a1": 9, "ada": 9},
            2,
            [("film", 0), ("a0", "0")],
        ),
    ],
)
def test_owners_share_before_jobs_do(others, running, last, free, picked):
    owners = OF_ADA | dict.fromkeys(others, "bob")
    assert scheduler.choose(BACKLOG | others, running, last, free, None, owners) == picked


def test_a_film_gets_half_of_the_cores_beside_the_endless_backlog_of_another_owner():
    last, picks = {}, []
    for turn in range(100):
        waiting = BACKLOG | {"film": list(range(100))}
        ((job, _task),) = scheduler.choose(waiting, {}, last, 1, None, OF_ADA | {"film": "bob"})
        last[job] = last["bob" if job == "film" else "ada"] = turn
        # A job that is over is forgotten, its owner is not.
        if job != "film":
            del last[job]
        picks.append(job)
    assert picks.count("film") == 50


def test_an_owner_is_the_first_part_of_a_key():
    for key, owner in {
        "ada/1/clip.mp4": "ada",
        "ada/clip.mp4": "ada",
        "clip.mp4": "shared",
        "/clip.mp4": "shared",
        "": "shared",
    }.items():
        assert plan.owner(key) == owner


@pytest.mark.parametrize(
    ("record", "verdict"),
    [
        ({"generation": 4, "state": "processing"}, "claim"),
        ({"generation": 5, "state": "processing"}, "mine"),
        ({"generation": 6, "state": "processing"}, "higher"),
        ({"generation": 6, "state": "done"}, "higher"),
        ({"generation": 4, "state": "done"}, "over"),
        ({"generation": 0, "state": "failed"}, "over"),
        ("junk", "claim"),
    ],
)
def test_a_job_may_be_claimed_from_lower_generations_only(record, verdict):
    assert fence.decide(record, 5, True) == verdict
    assert fence.decide(None, 5, False) == "claim"


def test_a_claim_lost_to_a_higher_generation_is_seen():
    store = MemoryStore()
    store.before_swap = lambda: fence.claim(store, JOB, 7)
    with pytest.raises(Fenced):
        fence.claim(store, JOB, 6)


def test_an_old_claim_publishes_nothing():
    store = MemoryStore()
    old = fence.claim(store, JOB, 6)
    new = fence.claim(store, JOB, 7)
    with pytest.raises(Fenced):
        fence.publish(store, JOB, old, {"job": JOB, "state": "done", "generation": 6})
    assert store.get_json(f"jobs/{JOB}/result.json")[0]["state"] == "processing"
    fence.publish(store, JOB, new, {"job": JOB, "state": "done", "generation": 7})
    assert fence.claim(store, JOB, 8) is None


def test_a_result_is_published_although_its_claim_was_deleted():
    store = MemoryStore()
    claim = fence.claim(store, JOB, 6)
    store.delete(f"jobs/{JOB}/result.json")
    fence.publish(store, JOB, claim, {"job": JOB, "state": "done", "generation": 6})
    assert store.get_json(f"jobs/{JOB}/result.json")[0]["state"] == "done"


def test_a_new_generation_is_seeded_from_the_newest_committed_lower_one():
    below = "stream/checkpoints/"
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
    fence.take_folder(store, 8, "i-1")
    got = {key[len(f"{below}8/") :] for key in store.keys(f"{below}8/")}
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
    fence.take_folder(store, 8, "i-1")
    assert store.objects == before, "a restart in the same generation seeds nothing again"
    with pytest.raises(Fenced):
        fence.take_folder(store, 7, "i-2")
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
    monkeypatch.setattr(objects, "_clients", {})
    monkeypatch.setattr(objects.boto3.session.Session, "client", make)
    store = objects.Store("http://nowhere", "r", "results", "cluster")
    with pytest.raises(Interrupted):
        store.exists("key")
    assert store.exists("key") and make.call_count == 2
