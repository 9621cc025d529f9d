"""The feeder, with a pipeline whose jobs begin and end when a test says so."""

import contextlib
import json
import random
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from fakes import BATCH, InstantPool, MemoryStore, make_batch
from vpdriver.common.capacity import FEEDER_THREADS, MIN_WINDOW
from vpdriver.common.errors import Interrupted
from vpdriver.control.feeder import (
    PLAN_TIMEOUT_S,
    STEP_EVERY_S,
    Feeder,
    compute_job_id,
)
from vpdriver.storage import keys
from vpdriver.storage.batch_records import MAX_CONSECUTIVE_FAILURES
from vpdriver.storage.objects import to_json

FIRST_JOB = compute_job_id(BATCH, 0)


class Pipeline:
    def __init__(self, item_count: int) -> None:
        self.store = MemoryStore(make_batch(item_count))
        self.objects = self.store.objects
        self.feeder = Feeder(self.store)
        self.now = 0.0
        # The source of each open job, and the sources of the jobs that have ended.
        self.open: dict[str, str] = {}
        self.ended: list[str] = []

    @property
    def progress(self) -> Any:
        return json.loads(self.objects[keys.batch_progress(BATCH)])

    def step(self, after_s: float = STEP_EVERY_S, jobs_at_once: int = 2) -> None:
        """Steps the feeder, and then registers and plans a job for each reference written."""
        self.now += after_s
        self.store.requests.clear()
        with contextlib.suppress(Interrupted):
            self.feeder.step(jobs_at_once, self.now)

        for method, key in self.store.requests:
            job = key.removeprefix(keys.reference(""))
            is_event = method == "put" and job != key and key in self.objects
            if is_event and keys.closed(job) not in self.objects:
                self.open[job] = json.loads(self.objects[key])["item"]["source"]["key"]
                self.objects |= {keys.open(job): b"", keys.plan(job): b"{}"}

    def end_jobs(self, state: str = "done", generation: int = 1) -> None:
        for job in list(self.open):
            result = {"job": job, "generation": generation, "reason": "Why.", "cpu_s": 2}
            result["state"] = "cancelled" if keys.cancel(job) in self.objects else state
            self.objects[keys.closed(job)] = self.objects[keys.result(job)] = to_json(result)
            del self.objects[keys.open(job)]
            self.ended.append(self.open.pop(job))

    def finish(self, state: str = "done", generation: int = 1) -> None:
        for _ in range(1000):
            self.step()
            self.end_jobs(state, generation)
            if keys.open_batch(BATCH) not in self.objects:
                return
        pytest.fail(f"the batch has stalled: {self.progress}")


def test_a_job_has_the_same_id_as_in_rust() -> None:
    cases = json.loads((Path(__file__).parents[3] / "tests/cases/jobs.json").read_bytes())
    for batch_id, number, job_id in cases["batch_ids"]:
        assert compute_job_id(batch_id, number) == job_id


def test_a_reference_has_the_subtitle_files_of_its_item() -> None:
    pipeline = Pipeline(1)
    page = json.loads(pipeline.objects[keys.batch_items(BATCH, "0")])
    page["items"][0]["subtitles"] = [{"name": "0.de.srt", "etag": "abc", "size": 7}]
    pipeline.objects[keys.batch_items(BATCH, "0")] = to_json(page)
    pipeline.step()

    item = json.loads(pipeline.objects[keys.reference(FIRST_JOB)])["item"]
    assert item["subtitles"] == [
        {"bucket": item["source"]["bucket"], "key": "2019/0.de.srt", "etag": "abc", "size": 7}
    ]


def test_each_item_runs_and_counts_once_while_s3_fails_and_drivers_change(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    # Threads would roll the dice in another order each time.
    monkeypatch.setattr(
        "vpdriver.control.feeder.ThreadPoolExecutor", lambda *_, **__: InstantPool()
    )
    pipeline = Pipeline(1100)
    dice = random.Random(1)
    pipeline.store.fails = lambda *_: dice.random() < 0.01
    for _ in range(40):
        pipeline.feeder = Feeder(pipeline.store)
        pipeline.step()
        assert len(pipeline.open) <= MIN_WINDOW
        pipeline.end_jobs()
    pipeline.finish()

    assert sorted(pipeline.ended) == sorted(f"2019/{number}.mp4" for number in range(1100))
    assert (pipeline.progress["done"], pipeline.progress["cpu_s"]) == (1100, 2200)
    assert not any(key.startswith(keys.reference("")) for key in pipeline.objects)


def test_a_superseded_driver_does_not_undo_the_progress() -> None:
    pipeline = Pipeline(200)
    pipeline.step()
    pipeline.end_jobs()

    def let_successor_finish(method: str, key: str) -> bool:
        if (method, key) == ("put", keys.batch_progress(BATCH)):
            pipeline.store.fails = lambda *_: False
            pipeline.finish()
        return False

    pipeline.store.fails = let_successor_finish
    Feeder(pipeline.store).step(2, pipeline.now)
    assert pipeline.progress["done"] == 200


def test_the_requests_do_not_depend_on_the_size_of_the_batch() -> None:
    small = Pipeline(100)
    large = Pipeline(100_000)
    for _ in range(2):
        small.step()
        large.step()
        assert sorted(small.store.requests) == sorted(large.store.requests)
    assert len(large.store.requests) == 3


def test_references_are_written_at_the_same_time() -> None:
    pipeline = Pipeline(FEEDER_THREADS)
    together = threading.Barrier(FEEDER_THREADS, timeout=120)

    def wait_for_others(method: str, key: str) -> bool:
        if key.startswith(keys.reference("")):
            together.wait()
        return False

    pipeline.store.fails = wait_for_others
    pipeline.step(jobs_at_once=FEEDER_THREADS)
    assert len(pipeline.open) == FEEDER_THREADS


def test_the_window_grows_with_the_cluster() -> None:
    pipeline = Pipeline(2500)
    for jobs_at_once, window in [(0, 32), (64, 256), (999, 2000)]:
        pipeline.step(jobs_at_once=jobs_at_once)
        assert len(pipeline.open) == window


@pytest.mark.parametrize("missing", [[keys.plan], [keys.open], [keys.plan, keys.open]])
def test_a_job_is_submitted_again_after_a_lost_event_or_its_deletion(
    missing: list[Callable[[str], str]],
) -> None:
    pipeline = Pipeline(1)
    pipeline.step()
    pipeline.open.clear()
    for key in missing:
        del pipeline.objects[key(FIRST_JOB)]

    pipeline.step()
    assert not pipeline.open
    pipeline.finish()
    assert pipeline.progress["done"] == 1


def test_a_job_counts_even_if_it_is_never_closed() -> None:
    pipeline = Pipeline(1)
    pipeline.step()
    pipeline.end_jobs()
    del pipeline.objects[keys.closed(FIRST_JOB)]
    pipeline.objects[keys.open(FIRST_JOB)] = b""

    pipeline.step(after_s=PLAN_TIMEOUT_S)
    assert pipeline.progress["done"] == 1


def test_a_cancelled_batch_cancels_its_jobs_and_begins_no_more() -> None:
    pipeline = Pipeline(100)
    pipeline.step()
    pipeline.objects[keys.batch_cancel(BATCH)] = b"{}"
    pipeline.finish()

    assert pipeline.progress["cancelled_items"] == list(range(MIN_WINDOW))
    assert len(pipeline.ended) == MIN_WINDOW


def test_only_failures_on_workers_stop_a_batch() -> None:
    refused = Pipeline(300)
    refused.finish(state="failed", generation=0)
    assert refused.progress["failed"] == 300
    failure = json.loads(refused.objects[keys.batch_failure(BATCH, "000000000")])
    assert failure == {"name": "0.mp4", "job": FIRST_JOB, "reason": "Why."}

    failing = Pipeline(300)
    failing.finish(state="failed")
    assert 0 <= failing.progress["failed"] - MAX_CONSECUTIVE_FAILURES < MIN_WINDOW


def test_an_item_that_is_no_video_is_ignored_with_its_reason() -> None:
    pipeline = Pipeline(40)
    pipeline.step()
    pipeline.end_jobs()
    result = json.loads(pipeline.objects[keys.closed(FIRST_JOB)])
    refusal = {"state": "failed", "generation": 0, "is_ignored": True}
    pipeline.objects[keys.closed(FIRST_JOB)] = to_json(result | refusal)
    pipeline.finish()

    counts = [pipeline.progress[name] for name in ("done", "failed", "ignored", "ignored_bytes")]
    assert counts == [39, 0, 1, 1]
    assert not pipeline.store.list_names(keys.batch_failure(BATCH, ""))
    record = json.loads(pipeline.objects[keys.batch_ignored(BATCH, "000000000")])
    assert record == {"name": "0.mp4", "job": FIRST_JOB, "reason": "Why."}


def test_a_stall_is_written_once_for_the_whole_batch() -> None:
    pipeline = Pipeline(100)
    pipeline.step()
    for stalls, write_count in [({BATCH: "Why."}, 1), ({BATCH: "Why."}, 0), ({}, 1), ({}, 0)]:
        pipeline.feeder.get_stalls = stalls.copy
        pipeline.step()
        assert pipeline.progress["stall"] == stalls.get(BATCH)
        assert sum(method == "put" for method, _ in pipeline.store.requests) == write_count


def test_the_warnings_of_a_job_are_counted_and_kept_with_the_name_of_its_source() -> None:
    pipeline = Pipeline(3)
    pipeline.step()
    pipeline.end_jobs()
    warnings = [{"code": "truncated", "message": "Half is missing."}]
    result = json.loads(pipeline.objects[keys.closed(FIRST_JOB)])
    pipeline.objects[keys.closed(FIRST_JOB)] = to_json(result | {"warnings": warnings})
    pipeline.finish()

    assert (pipeline.progress["done"], pipeline.progress["warned"]) == (3, 1)
    assert pipeline.store.list_names(keys.batch_warnings(BATCH, "")) == {"000000000"}
    record = json.loads(pipeline.objects[keys.batch_warnings(BATCH, "000000000")])
    assert record == {"name": "0.mp4", "job": FIRST_JOB, "warnings": warnings}


@pytest.mark.parametrize(
    ("key", "done"),
    [
        (keys.batch_progress(BATCH), 40),
        (keys.closed(FIRST_JOB), 39),
        (keys.batch_items(BATCH, "0"), 0),
        (keys.batch(BATCH), 0),
    ],
)
def test_a_damaged_record_neither_stalls_a_batch_nor_repeats_a_job(key: str, done: int) -> None:
    pipeline = Pipeline(40)
    pipeline.step()
    pipeline.end_jobs()
    pipeline.objects[key] = b"[]"
    pipeline.feeder = Feeder(pipeline.store)
    pipeline.finish()

    assert pipeline.progress["done"] == done
    assert len(pipeline.ended) == len(set(pipeline.ended))


def test_a_batch_that_damage_stops_leaves_no_job_that_could_deliver() -> None:
    pipeline = Pipeline(40)
    pipeline.step()
    pipeline.objects[keys.batch_items(BATCH, "0")] = b"[]"
    del pipeline.objects[keys.plan(FIRST_JOB)]
    pipeline.feeder = Feeder(pipeline.store)
    pipeline.step()

    assert keys.open_batch(BATCH) not in pipeline.objects
    assert sum(keys.cancel(job) in pipeline.objects for job in pipeline.open) == MIN_WINDOW


@pytest.mark.parametrize("damage", [{"next_item": 39}, {"next_item": 3}, {"open_items": []}])
def test_progress_that_does_not_add_up_is_counted_again(damage: dict[str, object]) -> None:
    pipeline = Pipeline(40)
    pipeline.step()
    pipeline.objects[keys.batch_progress(BATCH)] = to_json(pipeline.progress | damage)
    pipeline.finish()
    assert pipeline.progress["done"] == len(pipeline.ended) == 40


def test_a_job_that_is_closed_without_a_final_state_counts_as_failed() -> None:
    pipeline = Pipeline(1)
    pipeline.finish(state="processing")
    assert pipeline.progress["failed"] == 1
