"""The spans that the driver records for a job's trace, and what they cost."""

from unittest.mock import patch

import pytest

from fakes import JOB, OTHER_JOB, build_success
from simulation import KEEPS_RUNNING, LiveSimulation, Simulation
from vpdriver.control import tracing
from vpdriver.spark.transcoder import build_failure
from vpdriver.storage import keys, validation
from vpdriver.storage.blocks import Block
from vpdriver.storage.records import Span, TracePage

PAGES = keys.trace_page(JOB, "")


@pytest.fixture
def sim(monkeypatch: pytest.MonkeyPatch) -> Simulation:
    simulation = Simulation()
    monkeypatch.setattr(tracing, "read_unix_ms", lambda: round(simulation.now * 1000))
    return simulation


def read_spans(sim: Simulation) -> list[Span]:
    spans = []
    for name in sorted(sim.store.list_names(PAGES)):
        page = validation.read(sim.store, PAGES + name, TracePage)
        assert page
        spans += page["spans"]
    return spans


def test_every_wait_and_every_attempt_is_recorded(sim: Simulation) -> None:
    sim.add_upload(chunks=1)
    del sim.store.objects[keys.block(JOB, "0")]
    sim.add_upload(OTHER_JOB, chunks=0)
    sim.outcomes["unchunked"] = KEEPS_RUNNING
    sim.outcomes["chunk-0"] = build_failure("exhausted", "no space")
    sim.cores = 0
    sim.run_for(5)
    sim.cores = 1
    sim.run_for(5)
    sim.driver.deliver_blocks([Block(JOB, 0)])
    sim.run_for(5)
    sim.cores = 2
    sim.run_for(2)
    del sim.outcomes["chunk-0"]
    sim.run_to_end()

    spans = read_spans(sim)
    assert [(span["name"], span["status"]) for span in spans] == [
        ("waiting for a worker", "done"),
        ("waiting for Kafka", "done"),
        ("waiting for a core", "done"),
        ("chunk-0", "failed"),
        ("waiting to retry", "done"),
        ("chunk-0", "done"),
        ("assemble", "done"),
    ]
    assert (spans[0]["start_unix_ms"], spans[0]["end_unix_ms"]) == (1000, 6000)
    assert (spans[3]["worker"], spans[3]["reason"]) == ("i-1", "no space")


def test_the_attempt_of_a_dead_driver_stays_with_its_worker(sim: Simulation) -> None:
    sim.add_upload(chunks=1)
    sim.outcomes["chunk-0"] = KEEPS_RUNNING
    sim.run_for(3)
    sim.start_driver(generation=5)
    del sim.outcomes["chunk-0"]
    sim.run_to_end()

    spans = read_spans(sim)
    assert [span["status"] for span in spans] == ["running", "done", "done"]
    assert spans[0]["worker"] == "i-1"


def test_the_slower_of_two_attempts_is_cancelled(sim: Simulation) -> None:
    sim.add_upload()
    sim.outcomes["chunk-1"] = KEEPS_RUNNING
    sim.run_until(lambda: sim.started_tasks.count("chunk-1") == 2)
    sim.outcomes[sim.started[-1].group] = build_success()
    sim.run_to_end()

    statuses = [span["status"] for span in read_spans(sim) if span["name"] == "chunk-1"]
    assert statuses == ["done", "cancelled"]


def test_a_job_that_only_waits_is_written_once(sim: Simulation) -> None:
    sim.add_upload()
    sim.cores = 0
    sim.run_for(100)
    assert sum(key.startswith(PAGES) for _, key in sim.store.requests) == 1


def test_pages_have_each_attempt_once_although_writes_fail(sim: Simulation) -> None:
    sim.add_upload(chunks=2 * tracing.PAGE_SPANS)
    sim.cores = 16
    sim.store.fails = lambda _, key: key.startswith(PAGES) and len(sim.store.requests) % 3 == 0
    sim.run_until(lambda: "assemble" in sim.started_tasks)
    assert "spans not saved" in sim.log_messages
    sim.store.fails = lambda *_: False
    sim.run_to_end()

    assert sorted(span["name"] for span in read_spans(sim)) == sorted(sim.started_tasks)
    assert len(sim.store.list_names(PAGES)) == 3


def test_writes_that_fail_do_not_stop_the_job(sim: Simulation) -> None:
    sim.add_upload(chunks=30)
    sim.store.fails = lambda _, key: key.startswith(PAGES)
    assert sim.run_to_end()["state"] == "done"
    assert 0 < sim.log_messages.count("spans not saved") <= sim.now


def test_a_broadcast_blames_the_stream_only_while_no_task_waits() -> None:
    sim = LiveSimulation()
    with patch.object(tracing, "read_unix_ms", lambda: round(sim.now * 1000)):
        sim.stream(10)
        with patch.object(sim.driver.dispatcher.allocator, "choose", return_value=iter(())):
            sim.stream(10)
        sim.stream(20)
        sim.cores = 0
        sim.stream(10)

    spans = read_spans(sim)
    waits = [span["name"].removeprefix("waiting for ") for span in spans]
    assert waits == ["the stream", "a core", "the stream", "a worker"]
    assert spans[0]["end_unix_ms"] == spans[1]["start_unix_ms"] == 21_000


def test_the_waits_of_a_month_fit_into_one_page() -> None:
    tracer = tracing.Tracer()
    for now in range(0, 30 * 24 * 3600, 20):
        is_busy = now % 120 < 60
        tracer.set_live_wait("waiting for a core" if is_busy else tracing.LIVE_WAIT, now)
        if now % 120 == 40:
            assert tracer.wait and tracer.wait["name"] != tracing.LIVE_WAIT
    assert len(tracer.ended) < tracing.PAGE_SPANS


def test_a_broadcast_traces_only_its_first_failures(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tracing, "MAX_ROUTINE_FAILURES", 3)
    sim = LiveSimulation()
    sim.outcomes |= {f"live-{number}": build_failure("fatal", "no") for number in range(10)}
    sim.stream(20)
    assert sum(span["kind"] == "task" for span in read_spans(sim)) == 3
