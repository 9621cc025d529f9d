"""The driver while S3 is slow. `pytest -s` prints the figures for the benchmarks."""

import statistics
from collections import Counter
from collections.abc import Callable
from functools import partial

import pytest

from fakes import FINISHED, JOB, OTHER_JOB, build_success, make_task
from simulation import KEEPS_RUNNING
from timed_simulation import TimedSimulation
from vpdriver.common import events
from vpdriver.common.errors import Fenced
from vpdriver.control.event_loop import REQUEST_THREADS, RETRY_AFTER_S
from vpdriver.control.processor import FROZEN_AFTER_S, HUNG_LISTING_S
from vpdriver.control.supervisor import BATCH_REQUEST_EVERY_S
from vpdriver.jobs import stalls
from vpdriver.jobs.job import Job
from vpdriver.spark.transcoder import build_failure
from vpdriver.storage import keys, validation
from vpdriver.storage.blocks import Block
from vpdriver.storage.records import Outcome, Span, TracePage

# This is a pessimistic guess for AWS.
LATENCY_S = 0.06


@pytest.fixture
def sim() -> TimedSimulation:
    return TimedSimulation(cores=4, latency_s=LATENCY_S, task_s=10)


def hang(sim: TimedSimulation, prefix: str, seconds: float) -> None:
    """Runs until a request for such a key has taken effect, and delays its response."""
    delays_s = [seconds]
    sim.hang_s = lambda _, key: delays_s.pop() if delays_s and key.startswith(prefix) else 0
    sim.run_until(lambda: not delays_s)


def read_attempt_spans(sim: TimedSimulation, job: str) -> list[Span]:
    prefix = keys.trace_page(job, "")
    names = sim.store.list_names(prefix)
    pages = filter(None, (validation.read(sim.store, prefix + name, TracePage) for name in names))
    return [span for page in pages for span in page["spans"] if span["kind"] == "task"]


# A clip of 10 s takes between these times, depending on the processor.
@pytest.mark.parametrize(
    ("cores", "task_s"), [(16, 28), pytest.param(512, 7, marks=pytest.mark.slow)]
)
def test_a_batch_of_clips_keeps_the_cores_busy(cores: int, task_s: float) -> None:
    sim = TimedSimulation(cores, latency_s=LATENCY_S, task_s=task_s)
    sim.start_batch(item_count=20 * cores)
    sim.step(6 * task_s)

    busy_fraction = sim.measure_busy_fraction(since=3 * task_s)
    print(f"tasks of {task_s} s: {busy_fraction:.1%} of {cores} cores are busy")
    assert busy_fraction >= 0.9


def test_a_clip_of_a_batch_costs_the_control_loop_six_requests(sim: TimedSimulation) -> None:
    """Their CPU time is what limits the driver (docs/reference/benchmarks.md)."""
    sim.add_batch_job(JOB)
    sim.run_to_end()

    assert sum(JOB in key for _, key in sim.store.requests) == 6


def test_an_hour_of_video_takes_few_listings() -> None:
    sim = TimedSimulation(cores=4, latency_s=0.03, task_s=44)
    sim.add_upload(chunks=450, duration_s=3600)
    while keys.open(JOB) in sim.store.objects:
        assert sim.now < 10_000
        sim.step(100)

    counts = Counter(method for method, _ in sim.store.requests)
    print(f"an hour of video takes {sim.now:.0f} s on 4 cores, and {dict(counts)}")
    assert counts["list"] <= 1200


def test_a_broadcast_waits_only_for_its_own_requests_beside_40_uploads() -> None:
    def measure_delays_s(latency_s: float) -> list[float]:
        sim = TimedSimulation(cores=64, latency_s=latency_s, task_s=23)
        sim.start_broadcast(segments=30, after_s=4)
        for number in range(40):
            sim.add_upload(f"{number:020}", chunks=40, owner=f"user{number % 10}")
        sim.run_until(lambda: len(sim.segment_delays_s) == 30)
        return sim.segment_delays_s

    fast_s = statistics.median(measure_delays_s(0.003))
    slow_s = statistics.median(measure_delays_s(LATENCY_S))
    print(f"from segment to playlist: {fast_s:.2f} s at 3 ms, {slow_s:.2f} s at 60 ms")
    assert slow_s <= fast_s + 4 * LATENCY_S


@pytest.mark.parametrize(
    "prefix", ["driver/", keys.OPEN, keys.result(JOB), keys.cancel(JOB), keys.trace_page(JOB, "")]
)
def test_a_hung_request_stops_no_task_and_no_other_job(sim: TimedSimulation, prefix: str) -> None:
    sim.add_upload(JOB, chunks=10)
    sim.add_upload(OTHER_JOB, chunks=10)
    sim.step(1)
    hang(sim, prefix, 150)
    sim.step(100)
    assert sim.started_tasks.count("assemble") == 2
    assert sim.read_result(OTHER_JOB)["state"] == "done"
    assert sim.run_to_end()["state"] == "done"


def test_a_hung_trace_delays_only_the_final_result(sim: TimedSimulation) -> None:
    sim.start_broadcast(segments=10)
    hang(sim, keys.trace_page(JOB, ""), 60)
    sim.step(50)
    assert len(sim.segment_delays_s) == 10
    assert sim.read_result()["state"] == "processing"

    sim.run_to_end()
    # The tasks of a running broadcast are traced only if they fail.
    assert [span["name"] for span in read_attempt_spans(sim, JOB)] == ["assemble"]


def test_a_flood_of_new_jobs_leaves_threads_to_a_broadcast(sim: TimedSimulation) -> None:
    sim.start_broadcast(segments=10)
    sim.step(1)
    sim.hang_s = lambda _, key: 100 if key.startswith(f"{keys.JOBS}000") else 0
    for number in range(2 * REQUEST_THREADS):
        sim.submit(f"{number:020}")
    sim.step(30)
    assert sim.read_result()["state"] == "done"


def test_a_job_that_cannot_be_read_is_retried_slowly_and_hides_no_other(
    sim: TimedSimulation,
) -> None:
    sim.submit(JOB)
    sim.submit(OTHER_JOB)
    sim.store.fails = lambda _, key: key == keys.records(OTHER_JOB)
    sim.step(10)
    assert sim.store.requests.count(("list", keys.records(OTHER_JOB))) <= 10 / RETRY_AFTER_S

    sim.add_upload(JOB)
    sim.step(2)
    assert sim.started


def test_the_work_is_unknown_while_the_listing_hangs(sim: TimedSimulation) -> None:
    sim.run_until(lambda: sim.is_demand_known)
    hang(sim, keys.OPEN, 60)
    sim.step(HUNG_LISTING_S + 1)
    assert not sim.is_demand_known
    sim.run_until(lambda: sim.is_demand_known)


def test_a_driver_that_was_frozen_does_nothing_before_it_has_checked_the_fence(
    sim: TimedSimulation,
) -> None:
    sim.add_upload()
    sim.step(1)
    sim.store.objects["driver/checkpoints/6/owner.json"] = b"{}"
    sim.now += FROZEN_AFTER_S + 1
    with pytest.raises(Fenced):
        sim.step_driver_once()


def test_a_block_that_arrives_while_its_job_is_claimed_counts(sim: TimedSimulation) -> None:
    sim.add_upload(chunks=1)
    del sim.store.objects[keys.block(JOB, "0")]
    hang(sim, keys.result(JOB), 2)
    sim.driver.deliver_blocks([Block(JOB, 0)])
    sim.step(2)
    assert sim.started_tasks == ["chunk-0"]


def test_a_job_that_is_deleted_while_it_is_read_is_forgotten(sim: TimedSimulation) -> None:
    sim.submit()
    hang(sim, keys.records(JOB), 10)
    sim.store.objects.clear()
    sim.step(20)
    assert sim.driver.is_idle
    assert not events.offer(0)


def test_a_late_cancellation_does_not_undo_a_delivery(sim: TimedSimulation) -> None:
    sim.task_s = 2 * BATCH_REQUEST_EVERY_S
    sim.add_batch_job(JOB)
    sim.step(1)
    sim.store.objects[keys.cancel(JOB)] = b"{}"
    hang(sim, keys.cancel(JOB), sim.task_s)
    assert sim.run_to_end()["state"] == "done"


def test_late_progress_of_the_video_is_not_that_of_its_captions(sim: TimedSimulation) -> None:
    sim.add_upload(chunks=0)
    sim.outcomes["unchunked"] = build_success()
    sim.outcomes["assemble"] = build_success(stages=[[make_task("speech")]], finished=FINISHED)
    sim.outcomes["speech"] = KEEPS_RUNNING
    sim.step(1)
    sim.store.objects[keys.progress(JOB)] = b'{"progress": 0.9}'
    hang(sim, keys.progress(JOB), 30)
    sim.step(40)
    assert sim.read_result()["progress"] == 0


@pytest.mark.parametrize("make_key", [keys.cancel, keys.result])
def test_a_job_that_is_suspended_during_a_request_says_so(
    sim: TimedSimulation, make_key: Callable[[str], str], monkeypatch: pytest.MonkeyPatch
) -> None:
    sim.add_upload(chunks=20)
    sim.step(1)
    hang(sim, make_key(JOB), 20)
    monkeypatch.delattr(Job, "apply_outcome")
    sim.step(30)
    assert sim.read_result()["reason"] == stalls.BUG.message
    assert JOB in sim.alarm


@pytest.mark.parametrize("seed", range(20))
def test_every_job_ends_once_whatever_the_order_of_responses(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    sim = TimedSimulation(cores=8, latency_s=0, task_s=3, seed=seed)
    dice = sim.dice
    sim.draw_latency_s = lambda: dice.expovariate(1 / dice.choice([0.01, 0.1, 0.1, 2]))
    late_writes: list[str] = []

    def fail_sometimes(method: str, key: str) -> bool:
        if method == "put" and sim.read_result(key.split("/")[1]).get("state") in final_states:
            late_writes.append(key)
        # A job may lose spans if their write fails.
        return "/trace/" not in key and dice.random() < 0.03

    def apply_with_bug(job: Job, task: str, outcome: Outcome, now: float) -> None:
        assert job.id == JOB or dice.random() > 0.02, "planted"
        apply_outcome(job, task, outcome, now)

    final_states = ("done", "failed", "cancelled")
    apply_outcome = Job.apply_outcome
    monkeypatch.setattr(Job, "apply_outcome", apply_with_bug)
    sim.store.fails = fail_sometimes
    # The longest videos fall back to the unchunked task.
    sim.outcomes["chunk-5"] = build_failure("failed", "no")

    sim.start_broadcast(segments=20)
    jobs = [f"{number:020}" for number in range(12)]
    for job in jobs:
        add_job = sim.add_batch_job if dice.random() < 0.5 else sim.add_upload
        sim.submit(job)
        sim.call_later(dice.uniform(0, 20), partial(add_job, job, chunks=dice.randrange(7)))
    cancelled_jobs = jobs[:4]
    for job in cancelled_jobs:
        cancel = partial(sim.store.objects.update, {keys.cancel(job): b"{}"})
        sim.call_later(dice.uniform(20, 40), cancel)

    states = {job: sim.run_to_end(job)["state"] for job in [JOB, *jobs]}
    sim.run_until(lambda: sim.driver.is_idle)
    assert not late_writes
    assert all("planted" in event for event in events._pending)
    assert Counter(states.values()).items() <= sim.driver.count_jobs().items()
    for job, state in states.items():
        assert state == "done" or (state == "cancelled" and job in cancelled_jobs)
        if state == "done":
            spans = read_attempt_spans(sim, job)
            attempts = [attempt for attempt in sim.started if attempt.job_id == job]
            assert len(spans) == (1 if job == JOB else len(attempts))
            assert all(span["status"] != "running" for span in spans)
