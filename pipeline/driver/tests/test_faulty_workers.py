"""A faulty worker costs no video, and no video or function makes a sound worker seem faulty."""

import json
import random
from collections.abc import Callable

import pytest

from fakes import FINISHED, JOB, OTHER_JOB, build_success
from simulation import KEEPS_RUNNING, LiveSimulation, Simulation
from vpdriver.scheduling.fleet import Load
from vpdriver.spark.transcoder import build_failure
from vpdriver.storage import keys
from vpdriver.storage.objects import to_json
from vpdriver.storage.records import Outcome, Request, TaskState

FAILURES: list[TaskState] = ["failed", "fatal", "crashed", "hung", "broken", "exhausted"]


class Cluster(LiveSimulation):
    """Each worker has two cores, and a letter as its address."""

    def __init__(self, addresses: str) -> None:
        Simulation.__init__(self)
        self.cores_by_worker = dict.fromkeys(addresses, 2)
        # Given a worker's address, these say how its next task or canary fails, if it does.
        self.task_fault: Callable[[str], TaskState | None] = lambda address: None
        self.canary_fault: Callable[[str], TaskState | None] = lambda address: None
        self.ever_faulty: dict[str, str] = {}

    @property
    def loads(self) -> dict[str, Load]:
        return {address: Load(cores, 0) for address, cores in self.cores_by_worker.items()}

    def run(self, group: str, address: str, request: Request) -> Outcome | None:
        if state := self.task_fault(address):
            return build_failure(state, "why")
        return super().run(group, address, request)

    def run_canary(self, group: str, address: str) -> Outcome | None:
        state = self.canary_fault(address)
        return build_failure(state, "why") if state else build_success()

    def step_driver_once(self) -> None:
        super().step_driver_once()
        self.ever_faulty |= self.driver.dispatcher.fleet.list_faulty()

    def break_worker(self, address: str, state: TaskState) -> None:
        self.task_fault = {address: state}.get
        self.canary_fault = self.task_fault

    def add_uploads(self, count: int, first: int = 0) -> list[str]:
        jobs = [f"{number:020}" for number in range(first, first + count)]
        for job in jobs:
            self.add_upload(job)
        return jobs

    def assert_undisturbed(self, jobs: list[str]) -> None:
        for job in jobs:
            assert self.run_to_end(job)["state"] == "done"
            assert keys.fallback(job) not in self.store.objects

    def list_workers_of(self, task: str) -> list[str]:
        return [attempt.worker.address for attempt in self.started if attempt.task == task]


def test_the_rows_of_a_broadcast_stay_on_the_worker_that_has_their_function_loaded() -> None:
    sim = Cluster("abc")
    sim.planned["rows_lookahead_s"] = 0
    sim.add_broadcast()
    for _ in range(10):
        sim.send_segments()
        sim.run_for(2)

    def list_workers(kind: str) -> set[str]:
        return {worker for n in range(10) for worker in sim.list_workers_of(f"{kind}-{n}")}

    assert len(list_workers("rows")) == 1 < len(list_workers("live"))


@pytest.mark.parametrize("state", [*FAILURES, "interrupted"])
def test_one_faulty_worker_of_two_is_reported_and_gets_no_more_tasks(state: TaskState) -> None:
    sim = Cluster("ab")
    sim.break_worker("a", state)
    sim.assert_undisturbed(sim.add_uploads(10))
    assert sim.ever_faulty == {"a": "hangs" if state == "hung" else "fails"}
    assert sim.driver.dispatcher.fleet.intake_addresses == ["b"]

    sim.started.clear()
    sim.assert_undisturbed(sim.add_uploads(40, first=10))
    assert {attempt.worker.address for attempt in sim.started} == {"b"}


@pytest.mark.parametrize("state", FAILURES)
def test_a_video_outlasts_any_number_of_faulty_only_workers(state: TaskState) -> None:
    sim = Cluster("")
    sim.add_upload()
    for address in "abcdefgh":
        sim.cores_by_worker = {address: 2}
        sim.break_worker(address, state)
        sim.run_for(15)
        assert address in sim.ever_faulty
        assert sim.read_result()["reason_code"] == "no_worker"

    sim.cores_by_worker = {"z": 2}
    sim.assert_undisturbed([JOB])


@pytest.mark.parametrize("seed", range(10))
def test_an_only_worker_that_fails_half_of_the_time_is_found(seed: int) -> None:
    sim = Cluster("a")
    dice = random.Random(seed)
    sim.task_fault = lambda address: "crashed" if address == "a" and dice.random() < 0.5 else None
    sim.canary_fault = sim.task_fault
    jobs = sim.add_uploads(10)
    sim.run_until(lambda: sim.ever_faulty)

    sim.cores_by_worker = {"b": 2}
    sim.assert_undisturbed(jobs)


def test_a_worker_that_recovers_before_it_is_replaced_gets_tasks_again() -> None:
    sim = Cluster("a")
    sim.break_worker("a", "crashed")
    sim.add_upload()
    sim.run_until(lambda: sim.ever_faulty)

    sim.break_worker("none", "crashed")
    sim.assert_undisturbed([JOB])
    assert not sim.driver.dispatcher.fleet.list_faulty()


@pytest.mark.parametrize("has_function", [False, True])
def test_a_fault_that_spares_the_canary_is_found_unless_functions_run(has_function: bool) -> None:
    sim = Cluster("ab")
    sim.task_fault = lambda address: "crashed" if address == "a" else None
    jobs = sim.add_uploads(20)
    for job in jobs if has_function else []:
        plan = json.loads(sim.store.objects[keys.plan(job)])
        plan["spec"] = {"recipe": {"functions": {"blur": {}}}}
        sim.store.objects[keys.plan(job)] = to_json(plan)

    sim.assert_undisturbed(jobs)
    assert sim.ever_faulty == ({} if has_function else {"a": "fails"})


def test_a_worker_that_is_outrun_again_and_again_crawls() -> None:
    sim = Cluster("ab")
    for number in range(4):
        sim.add_uploads(1, first=number)
        for _ in range(30):
            sim.step(1)
            for attempt in sim.started:
                if attempt.worker.address == "a" and attempt.task != "assemble":
                    sim.outcomes.setdefault(attempt.group, KEEPS_RUNNING)
    assert sim.ever_faulty == {"a": "crawls"}


@pytest.mark.parametrize("addresses", ["a", "ab", "abcde"])
@pytest.mark.parametrize("state", FAILURES)
def test_videos_that_fail_everywhere_fail_and_harm_no_worker(
    addresses: str, state: TaskState
) -> None:
    sim = Cluster(addresses)
    sim.task_fault = lambda address: state
    codes = {"failed": "bad_input", "fatal": "function_failed", "hung": "crashed", "broken": "bug"}
    for job in sim.add_uploads(5):
        result = sim.run_to_end(job)
        assert "why" in result["reason"] and result["reason_code"] == codes.get(state, state)
    assert not sim.ever_faulty


def test_outages_of_s3_harm_no_worker() -> None:
    sim = Cluster("ab")
    jobs = sim.add_uploads(40)
    for _ in range(4):
        sim.task_fault = lambda address: "interrupted"
        sim.run_for(10)
        sim.task_fault = lambda address: None
        sim.run_for(10)
    sim.assert_undisturbed(jobs)
    assert not sim.ever_faulty


def test_a_task_that_starves_the_canary_beside_it_fails_and_harms_no_worker() -> None:
    sim = Cluster("a")
    sim.add_upload(chunks=2)
    sim.outcomes["chunk-0"] = KEEPS_RUNNING
    sim.outcomes["chunk-1"] = build_failure("exhausted", "no memory")
    sim.canary_fault = lambda address: "exhausted" if sim.running else None

    sim.step()
    job = sim.driver.registry.active_jobs[JOB]
    sim.run_until(lambda: job.ending)
    assert "task evicted" in sim.log_messages
    assert not sim.ever_faulty


def test_a_long_task_that_starves_the_canary_is_evicted_only_once() -> None:
    sim = Cluster("a")
    sim.add_upload(chunks=0)
    sim.outcomes["unchunked"] = KEEPS_RUNNING
    sim.canary_fault = lambda address: "exhausted" if sim.running else None
    sim.run_for(400)
    assert sim.started_tasks == ["unchunked"] * 2


def test_only_a_retry_may_leave_out_a_track_and_that_blames_no_worker() -> None:
    sim = Cluster("ab")
    for number in range(10):
        job = f"{number:020}"
        sim.add_upload(job, chunks=0)
        sim.outcomes["unchunked"] = build_failure("failed", "why")
        sim.run_until(lambda: sim.running)
        assert sim.latest_requests["unchunked"]["needs_all_tracks"]

        sim.step(1)
        sim.outcomes["unchunked"] = {**build_success(finished=FINISHED), "is_degraded": True}
        sim.run_to_end(job)
        assert not sim.latest_requests["unchunked"]["needs_all_tracks"]
    assert not sim.ever_faulty


def test_a_retry_waits_for_another_worker_but_not_for_ever() -> None:
    sim = Cluster("b")
    sim.add_upload(OTHER_JOB, chunks=2)
    sim.outcomes |= {"chunk-0": KEEPS_RUNNING, "chunk-1": KEEPS_RUNNING}
    sim.step()
    sim.cores_by_worker["a"] = 2
    sim.add_upload(chunks=0)
    sim.outcomes["unchunked"] = build_failure("failed", "why")
    sim.run_for(25)
    assert sim.list_workers_of("unchunked") == ["a"]

    sim.run_for(300)
    assert sim.read_result()["state"] == "processing"
    del sim.outcomes["chunk-0"]
    assert sim.run_to_end()["state"] == "failed"
    assert sim.list_workers_of("unchunked") == [*["a"] * 11, "b"]


def test_a_slow_task_is_left_alone_while_the_canaries_pass_and_is_named() -> None:
    sim = Cluster("a")
    sim.add_upload(chunks=0)
    sim.outcomes["unchunked"] = KEEPS_RUNNING
    sim.run_for(300)
    assert "canary passed" in sim.log_messages
    assert not sim.cancelled
    assert sim.driver.dispatcher.find_oldest_jobs() == {"a": JOB}


def test_an_executor_that_answers_nothing_loses_its_tasks() -> None:
    sim = Cluster("a")
    sim.add_upload(chunks=0)
    sim.outcomes["unchunked"] = KEEPS_RUNNING
    sim.canaries_respond = False
    sim.run_until(lambda: sim.ever_faulty == {"a": "fails"})
    assert sim.started[0].group in sim.cancelled


def test_a_task_that_hangs_during_a_drain_moves_although_no_canary_can_run() -> None:
    sim = Cluster("a")
    sim.add_upload(chunks=0)
    sim.step()
    sim.cores_by_worker = {"a": 0, "b": 2}
    sim.break_worker("a", "hung")
    sim.assert_undisturbed([JOB])
    assert sim.list_workers_of("unchunked") == ["a", "b"]


@pytest.mark.parametrize("is_worker_faulty", [True, False])
def test_only_a_bad_segment_is_skipped(is_worker_faulty: bool) -> None:
    sim = Cluster("a")
    sim.add_broadcast()
    sim.send_segments()
    sim.break_worker("a", "crashed")
    if not is_worker_faulty:
        sim.canary_fault = lambda address: None
    sim.run_for(20)

    sim.cores_by_worker = {"b": 2}
    sim.run_until(lambda: sim.window)
    assert sim.first_renditions == [1 if is_worker_faulty else None]
