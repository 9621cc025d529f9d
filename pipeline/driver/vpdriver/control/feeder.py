"""Feeds the items of batches to the pipeline, so that only a window of them are open jobs.

Each step starts from what is on S3, so neither a lost event nor a crash can stall a batch. The
progress is written with If-Match and all other writes can be repeated, so a superseded driver
counts no item twice.
"""

import contextlib
import copy
import functools
import hashlib
import math
import threading
import time
import traceback
from collections.abc import Callable, Iterable, Mapping
from concurrent.futures import ThreadPoolExecutor

from vpdriver.common import events
from vpdriver.common.capacity import FEEDER_THREADS, MIN_WINDOW
from vpdriver.common.errors import Damaged, Interrupted
from vpdriver.common.log import log
from vpdriver.storage import keys, validation
from vpdriver.storage.batch_records import (
    ITEMS_PER_PAGE,
    MAX_CONSECUTIVE_FAILURES,
    Batch,
    BatchItem,
    BatchProgress,
    CancelRequest,
    ItemFailure,
    ItemPage,
    ItemWarnings,
    ListedFile,
    ListedItem,
    Reference,
)
from vpdriver.storage.objects import Store, to_json
from vpdriver.storage.records import JobResult, Upload

STEP_EVERY_S = 2.0
# The window has this many times the jobs that fill all cores, so that some are always planned.
WINDOW_FACTOR = 4
MAX_WINDOW = 2000
# Jobs that begin together share Spark's micro-batches, so it pays to wait for this many places.
MIN_REFILL = MIN_WINDOW // 2
# A reference is written again if its job is not open, or has no plan, after these times.
REGISTER_TIMEOUT_S = 30.0
PLAN_TIMEOUT_S = 300.0

MARKER_PREFIX = keys.open_batch("").removeprefix(keys.OPEN)
NO_PROGRESS = BatchProgress(
    next_item=0,
    open_items=[],
    cancelled_items=[],
    done=0,
    warned=0,
    failed=0,
    consecutive_failures=0,
    done_bytes=0,
    ended_bytes=0,
    cpu_s=0,
    updated_unix_ms=0,
)


def find_batch_ids(markers: set[str]) -> set[str]:
    """Selects the running batches from the names in `open/`."""
    ids = {name.removeprefix(MARKER_PREFIX) for name in markers if name.startswith(MARKER_PREFIX)}
    return set(filter(str.isalnum, ids))


def compute_job_id(batch_id: str, number: int) -> str:
    """Does the same as `JobId::from_batch` in pipeline/jobs."""
    return hashlib.sha256(f"batch\0{batch_id}\0{number}".encode()).hexdigest()[:20]


def map_items[T](request: Callable[[int], T], numbers: Iterable[int]) -> list[T]:
    """Makes the requests for several items at once. None outlasts the call, even if one raises."""
    with ThreadPoolExecutor(FEEDER_THREADS, thread_name_prefix="feeder") as pool:
        return list(pool.map(request, numbers))


def _find_miscount(progress: BatchProgress) -> str | None:
    without_result = progress["failed"] + progress.get("ignored", 0)
    ended = progress["done"] + without_result + len(progress["cancelled_items"])
    adds_up = ended + len(progress["open_items"]) == progress["next_item"]
    return None if adds_up else "its counts do not add up"


class Feeder:
    """Feeds all batches. It has its own thread, so that no task waits for its requests."""

    def __init__(self, store: Store, get_stalls: Callable[[], Mapping[str, str]] = dict) -> None:
        """`get_stalls` says for each batch whose jobs get no core why that is."""
        self.store = store
        self.get_stalls = get_stalls
        self.batches: dict[str, RunningBatch] = {}

    def run(self, has_batches: threading.Event, get_jobs_at_once: Callable[[], int]) -> None:
        """Runs for ever, but makes requests only while `has_batches` is set."""
        while has_batches.wait():
            try:
                self.step(get_jobs_at_once(), time.monotonic())
            except (Damaged, Interrupted) as error:
                log("s3 is unreachable", cause=str(error))
            time.sleep(STEP_EVERY_S)

    def step(self, jobs_at_once: int, now: float) -> None:
        """`jobs_at_once` fill all cores, and `now` is in monotonic seconds.

        Raises Interrupted, or Damaged if `open/` cannot be listed.
        """
        markers = self.store.list_names(keys.OPEN)
        self.batches = {
            batch_id: self.batches.get(batch_id) or RunningBatch(self.store, batch_id)
            for batch_id in find_batch_ids(markers)
        }

        window = min(max(jobs_at_once * WINDOW_FACTOR, MIN_WINDOW), MAX_WINDOW)
        for batch in self.batches.values():
            try:
                batch.step(markers, window, self.get_stalls().get(batch.id), now)
            except Damaged as damage:
                events.record("batch stopped by a damaged record", damage.key, damage.fault)
                batch.abort()
            except Interrupted:
                raise
            except Exception as error:  # A restart of the driver would hold up the uploads too.
                trace = traceback.format_exc()
                events.record("batch held up by a bug", batch.id, repr(error), traceback=trace)


class RunningBatch:
    """One batch. What it keeps in memory only saves requests."""

    def __init__(self, store: Store, batch_id: str) -> None:
        self.store = store
        self.id = batch_id
        # For each open item, this says when its job was last submitted or seen to have a plan.
        self.checked_at: dict[int, float] = {}
        self.is_cancelled = False
        # A window spans three pages, and a slow job may be left on a fourth.
        self._get_page = functools.lru_cache(maxsize=4)(self._read_page)

    @functools.cached_property
    def record(self) -> Batch:
        if record := validation.read(self.store, keys.batch(self.id), Batch):
            return record
        raise Damaged(keys.batch(self.id), "it is missing")

    def step(self, markers: set[str], window: int, stall: str | None, now: float) -> None:
        """`markers` are the names in `open/`. Raises Damaged or Interrupted."""
        started_at = time.monotonic()
        if not self.is_cancelled and self.store.exists(keys.batch_cancel(self.id)):
            self.is_cancelled = True
            self.checked_at.clear()

        stored, etag = self._read_progress()
        progress = copy.deepcopy(stored)
        self._collect_results(progress, markers, now)
        self._fill_window(progress, window)
        if stall != progress.get("stall"):
            progress["stall"] = stall

        # The progress is written before the references, so that it knows every job.
        if progress != stored:
            progress["updated_unix_ms"] = time.time_ns() // 1_000_000
            if not self.store.swap(keys.batch_progress(self.id), progress, etag):
                return
        self._submit_jobs(progress, markers, window, now)
        if progress != stored:
            elapsed_s = round(time.monotonic() - started_at, 3)
            log("batch advanced", batch=self.id, next=progress["next_item"], elapsed_s=elapsed_s)

        if not progress["open_items"]:
            self.store.delete(keys.open_batch(self.id))
            log("batch ended", batch=self.id, done=progress["done"], failed=progress["failed"])

    def abort(self) -> None:
        """The jobs are cancelled first, because another batch may start once this one has ended."""
        progress, _ = self._read_progress()
        map_items(self._cancel_job, progress["open_items"])
        self.store.delete(keys.open_batch(self.id))

    def _cancel_job(self, number: int) -> None:
        job_id = compute_job_id(self.id, number)
        self.store.put_if_absent(keys.cancel(job_id), to_json(CancelRequest(job=job_id)))

    def _read_progress(self) -> tuple[BatchProgress, str | None]:
        """Without the record the items are counted again, but a closed job does not run again."""
        key = keys.batch_progress(self.id)
        progress, etag = self.store.get_json(key)
        fault = validation.find_fault(progress, BatchProgress) or _find_miscount(progress)
        if fault and etag:
            validation.report_discarded(key, fault)
        return (NO_PROGRESS if fault else progress), etag

    def _is_open(self, number: int, markers: set[str]) -> bool:
        return compute_job_id(self.id, number) in markers

    def _is_check_due(self, number: int, markers: set[str], now: float) -> bool:
        timeout_s = PLAN_TIMEOUT_S if self._is_open(number, markers) else REGISTER_TIMEOUT_S
        return now - self.checked_at.get(number, -math.inf) >= timeout_s

    def _collect_results(self, progress: BatchProgress, markers: set[str], now: float) -> None:
        # A job that has ended stays open if `publish` has missed its event.
        numbers = [
            number
            for number in progress["open_items"]
            if not self._is_open(number, markers) or self._is_check_due(number, markers, now)
        ]
        results = map_items(lambda number: self._read_result(number, markers), numbers)

        ended = {}
        for number, result in zip(numbers, results, strict=True):
            if result and result["state"] != "processing":
                self._count_result(progress, number, result)
                self.checked_at.pop(number, None)
                ended[number] = result
        map_items(lambda number: self._close_item(number, ended[number]), ended)

    def _read_result(self, number: int, markers: set[str]) -> JobResult | None:
        job_id = compute_job_id(self.id, number)
        if job_id in markers:
            return validation.read_or_discard(self.store, keys.result(job_id), JobResult)
        return self._read_closed(job_id)

    def _read_closed(self, job_id: str) -> JobResult | None:
        key = keys.closed(job_id)
        with contextlib.suppress(Damaged):
            result = validation.read(self.store, key, JobResult)
            if not result or result["state"] != "processing":
                return result
        reason = f"The record {key} is damaged."
        return JobResult(job=job_id, state="failed", generation=0, reason=reason)

    def _count_result(self, progress: BatchProgress, number: int, result: JobResult) -> None:
        item = self._get_item(number)
        progress["open_items"].remove(number)
        progress["ended_bytes"] += item["size"]
        progress["cpu_s"] += result.get("cpu_s") or 0

        if result["state"] == "done":
            progress["done"] += 1
            progress["warned"] += bool(result.get("warnings"))
            progress["done_bytes"] += item["size"]
            progress["consecutive_failures"] = 0
        elif result["state"] == "cancelled":
            progress["cancelled_items"].append(number)
        elif result.get("is_ignored"):
            progress["ignored"] = progress.get("ignored", 0) + 1
            progress["ignored_bytes"] = progress.get("ignored_bytes", 0) + item["size"]
        else:
            progress["failed"] += 1
            # What `ingest` refuses, such as the files of a damaged card, costs almost nothing.
            if result["generation"] > 0:
                progress["consecutive_failures"] += 1

    def _close_item(self, number: int, result: JobResult) -> None:
        # With the zeros, S3 lists the records in the order of their items.
        padded_number = f"{number:09}"
        warnings = result.get("warnings")
        if result["state"] == "failed":
            name = self._get_item(number)["name"]
            reason = result.get("reason") or "The job has failed."
            failure = ItemFailure(name=name, job=result["job"], reason=reason)
            build_key = keys.batch_ignored if result.get("is_ignored") else keys.batch_failure
            self.store.put(build_key(self.id, padded_number), to_json(failure))
        elif result["state"] == "done" and warnings:
            name = self._get_item(number)["name"]
            record = ItemWarnings(name=name, job=result["job"], warnings=warnings)
            self.store.put(keys.batch_warnings(self.id, padded_number), to_json(record))
        self.store.delete(keys.reference(compute_job_id(self.id, number)))

    def _fill_window(self, progress: BatchProgress, window: int) -> None:
        if self.is_cancelled or progress["consecutive_failures"] >= MAX_CONSECUTIVE_FAILURES:
            return

        free_places = window - len(progress["open_items"])
        if free_places >= MIN_REFILL:
            end = min(progress["next_item"] + free_places, self.record["item_count"])
            progress["open_items"].extend(range(progress["next_item"], end))
            progress["next_item"] = end

    def _submit_jobs(
        self, progress: BatchProgress, markers: set[str], window: int, now: float
    ) -> None:
        """Submits the new jobs, and again those whose event was lost or that were deleted."""
        # These are built first, because each thread would otherwise read the same page of items.
        references = {
            number: self._build_reference(number, window)
            for number in progress["open_items"]
            if self._is_check_due(number, markers, now)
        }

        def submit(number: int) -> None:
            job_id = compute_job_id(self.id, number)
            if self.is_cancelled:
                self._cancel_job(number)
            if job_id not in markers or not self.store.exists(keys.plan(job_id)):
                self.store.put(keys.reference(job_id), to_json(references[number]))
            self.checked_at[number] = now

        map_items(submit, references)

    def _build_reference(self, number: int, window: int) -> Reference:
        batch = self.record
        listed = self._get_item(number)

        def locate(file: ListedItem | ListedFile) -> Upload:
            bucket = batch["source"]["bucket"]
            key = batch["source"]["prefix"] + file["name"]
            return Upload(bucket=bucket, key=key, etag=file["etag"], size=file["size"])

        item = BatchItem(
            batch=self.id,
            number=number,
            name=listed["name"],
            source=locate(listed),
            destination=batch["destination"],
            following=(batch["item_count"] - number - 1) // window,
            is_sample=batch["is_sample"],
        )
        if subtitles := listed.get("subtitles"):
            item["subtitles"] = [locate(file) for file in subtitles]
        return Reference(item=item, recipe=batch["recipe"], recipe_version=batch["recipe_version"])

    def _get_item(self, number: int) -> ListedItem:
        page, index = divmod(number, ITEMS_PER_PAGE)
        key = keys.batch_items(self.id, str(page))
        items = self._get_page(key)
        if index >= len(items):
            raise Damaged(key, f"item {number} is missing")
        return items[index]

    def _read_page(self, key: str) -> list[ListedItem]:
        page = validation.read(self.store, key, ItemPage)
        return page["items"] if page else []
