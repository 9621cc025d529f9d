"""Finds the open jobs on S3, watches those that cannot run, and loads those that can.

A job is open until the Lambda `publish` closes it. Its *claim* is its result.json while it is
processing. Its *early result* lists the outputs that are ready before its captions.
"""

import math
import threading
from collections import deque

from vpdriver.common import events
from vpdriver.common.errors import Damaged, Interrupted
from vpdriver.common.log import log
from vpdriver.jobs import stalls
from vpdriver.jobs.archiver import START
from vpdriver.jobs.broadcast import BroadcastJob
from vpdriver.jobs.ending import CANCELLED, Ending, find_early_result
from vpdriver.jobs.export import ExportJob
from vpdriver.jobs.job import Job, build_claim
from vpdriver.jobs.upload import UploadJob, is_short
from vpdriver.storage import keys, validation
from vpdriver.storage.objects import Store
from vpdriver.storage.records import (
    ASSEMBLE_TASK,
    UNCHUNKED_TASK,
    ArchiveEnds,
    ArchivePosition,
    JobResult,
    Live,
    Plan,
    PlannedBroadcast,
    Series,
    Tasks,
)
from vpdriver.storage.segment_records import ArchivePart

from .event_loop import REQUEST_THREADS, EventLoop, in_thread
from .feeder import find_batch_ids
from .registry import OVERDUE_POLL_EVERY_S, POLL_EVERY_S, Entry, Registry

LIST_EVERY_S = 1.0
# Together with the checks for a newer driver, this keeps an idle driver at 8 requests a minute.
IDLE_LIST_EVERY_S = 10.0
# A long listing is repeated less often, so that its cost per second does not grow with it.
MAX_LISTED_JOBS_PER_S = 1000
# Only this many known jobs are inspected again after each listing, so that the requests do not
# grow with the uploads that wait for their plans.
REINSPECTIONS_PER_LISTING = 10
# A flood of new jobs leaves the other threads to the jobs that already run.
MAX_CONCURRENT_INSPECTIONS = REQUEST_THREADS // 2

REFUSAL_PREFIX = keys.refused("").removeprefix(keys.OPEN)

# SQS keeps the event of an upload this long (`IngestQueue` in deploy/cluster.yaml.j2).
UNPLANNED_LIMIT_S = 14 * 24 * 3600
NEVER_PLANNED = Ending.from_failure(
    "unavailable", "The upload could not be probed within 14 days. Try it again."
)
# Workers cannot read the segments of a broadcast of format version 0.
OUTDATED_BROADCAST = Ending.from_failure(
    "bad_input",
    "The broadcast was still open when vp was upgraded, so it has no recording. Its archive stays.",
)

# These two tasks need only the plan, so they can replace a damaged tasks.json.
DEFAULT_TASKS = Tasks(
    chunks=[],
    unchunked=UNCHUNKED_TASK,
    unchunked_reason="its list of tasks was damaged",
    assemble=ASSEMBLE_TASK,
    has_preview=False,
)


class Discovery:
    def __init__(self, store: Store, loop: EventLoop, registry: Registry) -> None:
        self.store = store
        self.loop = loop
        self.registry = registry
        # These jobs wait for `inspect`.
        self.queue: deque[str] = deque()
        # These have left the queue, and are being inspected or claimed.
        self.inspecting: set[str] = set()
        # `ingest` has failed these jobs, and they are not counted yet.
        self.refused_ids: set[str] = set()
        # Any thread may set this when there may be a new job.
        self.listing_requested = threading.Event()
        # The feeder waits for this, so that it makes no requests while no batch runs.
        self.has_batches = threading.Event()
        # This is when the latest successful listing began.
        self.listed_at = -math.inf
        # This is when the plan of a batch's job was last found, or the refusal of any job.
        self.ingested_at = -math.inf

    def prioritize(self, job_id: str) -> None:
        """Makes an open job the next one to be inspected, unless it is already queued."""
        if job_id in self.registry.entries and job_id not in self.queue:
            self.registry.entries[job_id].is_polled = False
            self.queue.appendleft(job_id)

    def take_next(self) -> str | None:
        """Takes a job from the queue, if one can be inspected now."""
        if len(self.inspecting) >= MAX_CONCURRENT_INSPECTIONS:
            return None
        job_id = next(filter(self.loop.can_start, self.queue), None)
        if job_id:
            self.queue.remove(job_id)
        return job_id

    async def list_if_due(self) -> None:
        now = self.loop.now
        if now - self.listed_at < len(self.registry.entries) / MAX_LISTED_JOBS_PER_S:
            return
        interval_s = IDLE_LIST_EVERY_S if self._is_settled() else LIST_EVERY_S
        if self.listing_requested.is_set() or now - self.listed_at >= interval_s:
            self.listing_requested.clear()
            try:
                markers = await in_thread(self.store.list_names, keys.OPEN)
            except Interrupted:
                self.listing_requested.set()
                raise
            except Damaged as damage:
                # The jobs that are known go on, whereas a new driver would find none.
                events.record("new jobs cannot be found", damage.key, damage.fault)
                raise Interrupted(str(damage)) from damage
            self._apply_listing(markers, self.loop.now)
            self._note_refusals(markers)
            self.listed_at = now

    def _note_refusals(self, markers: set[str]) -> None:
        names = [name for name in markers if name.startswith(REFUSAL_PREFIX)]
        job_ids = [name.removeprefix(REFUSAL_PREFIX) for name in names]
        self.refused_ids.update(filter(str.isalnum, job_ids))

    async def count_refusals(self) -> None:
        """Counts and logs the jobs that `ingest` has failed, often before the driver saw them."""
        while self.refused_ids:
            job_id = min(self.refused_ids)
            # A listing that began before the marker was deleted may have brought the job back.
            if await in_thread(self.store.exists, keys.refused(job_id)):
                result = await self.registry.read_claim(job_id)
                await in_thread(self.store.delete, keys.refused(job_id))
                self._count_refusal(job_id, result)
            self.refused_ids.remove(job_id)

    def _count_refusal(self, job_id: str, result: JobResult | None) -> None:
        state = "ignored" if result and result.get("is_ignored") else "failed"
        self.registry.totals["failed"] += state == "failed"
        log("job ended", job=job_id, state=state, reason=result and result.get("reason"))

        self.ingested_at = self.loop.now
        if self.registry.waits_for == "ingest":
            self.registry.note_advance()

    def _is_settled(self) -> bool:
        """Whether a listing could only find new jobs, which Kafka announces anyway.

        It may not while jobs wait for a worker, because the last micro-batch then waits too. And
        during a batch, an upload that is found late would lose its cores to that batch.
        """
        entries = self.registry.entries
        jobs = self.registry.active_jobs
        is_working = any(job.running or job.is_on_air(self.loop.now) for job in jobs.values())
        has_batch = any(job.is_batch for job in jobs.values())
        needs_worker = any(job.needs_worker for job in jobs.values())
        is_served = is_working or not needs_worker
        return is_served and not has_batch and entries.keys() <= jobs.keys()

    def _apply_listing(self, markers: set[str], now: float) -> None:
        if find_batch_ids(markers):
            self.has_batches.set()
        else:
            self.has_batches.clear()

        # S3 may refuse a key that is made from the name of a foreign object.
        open_ids = {name for name in markers if name.isalnum()}
        known = self.registry.entries
        # These jobs need their entries even if their markers have gone.
        busy_ids = self.registry.active_jobs.keys() | (known.keys() & self.loop.running.keys())
        open_ids.update(busy_ids)

        new_ids = sorted(open_ids.difference(known))
        self.registry.entries = {job_id: known.get(job_id) or Entry(now) for job_id in open_ids}

        still_queued = [job_id for job_id in self.queue if job_id in open_ids]
        self.queue = deque(new_ids + still_queued)
        self._queue_most_overdue(now)

    def _queue_most_overdue(self, now: float) -> None:
        """Fills the free places in the queue with known jobs that are due for an inspection."""
        entries = self.registry.entries
        taken_places = sum(entries[job_id].is_polled for job_id in self.queue if job_id in entries)
        free_places = max(0, REINSPECTIONS_PER_LISTING - taken_places)

        job_ids = set(entries).difference(self.registry.active_jobs, self.loop.running, self.queue)
        schedule = sorted((entries[job_id].next_inspection_at, job_id) for job_id in job_ids)
        for due_at, job_id in schedule[:free_places]:
            if due_at <= now:
                entries[job_id].is_polled = True
                self.queue.append(job_id)

    async def inspect(self, job_id: str) -> Job | None:
        """Reads the records of an open job that is not active. Returns the job if it can run.

        Raises Damaged, Fenced or Interrupted.
        """
        prefix = keys.records(job_id)
        records = {prefix + name for name in await in_thread(self.store.list_names, prefix)}
        if keys.closed(job_id) in records or keys.submitted(job_id) not in records:
            # A late duplicate of the upload's event has written the marker in `open/` again.
            await in_thread(self.store.delete, keys.open(job_id))
            del self.registry.entries[job_id]
            return None

        was_claimed = keys.result(job_id) in records
        claim = await self.registry.read_claim(job_id) if was_claimed else None
        entry = self._update_entry(job_id, claim, self.loop.now)
        entry.was_claimed = was_claimed

        if entry.is_over:
            _watch_unclosed(entry, self.loop.now)
        elif keys.cancel(job_id) in records:
            await self.registry.finish_inactive(job_id, CANCELLED)
        elif keys.plan(job_id) not in records:
            await self._watch_unplanned(job_id, entry)
        else:
            if entry.is_polled:
                # Kafka has not announced this plan, so there are probably more to find.
                self._queue_most_overdue(self.loop.now)
            return await self._load_job(job_id, claim)
        return None

    def _update_entry(self, job_id: str, claim: JobResult | None, now: float) -> Entry:
        entry = self.registry.entries[job_id]
        if claim:
            entry.failed_attempts = claim.get("failed_attempts", [])
            entry.unchunked_reason = claim.get("unchunked_reason")
            entry.cpu_s = max(entry.cpu_s, claim.get("cpu_s") or 0)
            entry.archive = claim.get("archive")
            entry.live = claim.get("live")
        elif entry.is_over:
            # Its final result is damaged, or the job was deleted and submitted again.
            entry = Entry(now)
            self.registry.entries[job_id] = entry
        else:
            entry.claim = None
        return entry

    async def _watch_unplanned(self, job_id: str, entry: Entry) -> None:
        waited_s = self.loop.now - entry.created_at
        is_overdue = stalls.UNPLANNED.is_alarm(waited_s)
        is_alarm = is_overdue and not await self._is_in_advancing_batch(job_id)
        entry.alarm = stalls.UNPLANNED if is_alarm else None
        entry.next_inspection_at = self.loop.now + (OVERDUE_POLL_EVERY_S if is_overdue else 0)

        if waited_s >= UNPLANNED_LIMIT_S:
            await self.registry.finish_inactive(job_id, NEVER_PLANNED)
        elif stalls.UNPLANNED.is_visible(waited_s):
            claim = build_claim(job_id, self.registry.generation, stalls.UNPLANNED)
            await self.registry.write_result(claim)

    async def _is_in_advancing_batch(self, job_id: str) -> bool:
        """The jobs of all batches queue for `ingest`, which can take hours for a large window."""
        is_advancing = not stalls.UNPLANNED.is_alarm(self.loop.now - self.ingested_at)
        return is_advancing and await in_thread(self.store.exists, keys.reference(job_id))

    async def _load_job(self, job_id: str, claim: JobResult | None) -> Job | None:
        """Restores a job's state from S3, including what earlier drivers have done."""
        plan = await in_thread(validation.read, self.store, keys.plan(job_id), Plan)
        if not plan or plan["job"] != job_id:
            raise Damaged(keys.plan(job_id), "it is not the plan of this job")

        if self.registry.waits_for == "ingest":
            self.registry.note_advance()

        if "renditions" in plan["input"] and not plan.get("joined"):
            return await self._load_broadcast(plan, plan["input"])
        if "to_unix_ms" in plan["input"] and not plan.get("joined"):
            return ExportJob(plan, plan["input"], self.loop.now)

        tasks = await self._read_tasks(job_id)
        done: set[str] = set()
        has_fallen_back = False
        # A clip without a claim has almost certainly not begun, and is cheap to repeat if it has.
        is_clip = is_short(plan) and not tasks["chunks"]
        if self.registry.entries[job_id].was_claimed or not is_clip:
            done = await in_thread(self.store.list_names, keys.report(job_id, ""))
            has_fallen_back = await in_thread(self.store.exists, keys.fallback(job_id))

        job = UploadJob(plan, tasks, done, has_fallen_back, self.loop.now)
        if job.is_batch:
            self.ingested_at = self.loop.now
        if tasks["assemble"]["name"] in done:
            job.early_result = find_early_result(claim)
        return job

    async def _load_broadcast(self, plan: Plan, planned: PlannedBroadcast) -> BroadcastJob | None:
        job_id = plan["job"]
        entry = self.registry.entries[job_id]
        if not planned.get("target_s"):
            await self.registry.finish(job_id, OUTDATED_BROADCAST)
            return None

        window = await in_thread(validation.read_or_discard, self.store, keys.window(job_id), Live)
        archive = entry.archive or ArchiveEnds(
            video=await self._find_archive_end(job_id, "video"),
            rows=await self._find_archive_end(job_id, "rows"),
        )
        has_window = window is not None
        return BroadcastJob(plan, planned, window or entry.live, has_window, archive, self.loop.now)

    async def _find_archive_end(self, job_id: str, series: Series) -> ArchivePosition:
        """The first parts may have expired, so without a claim they must be listed."""
        names = await in_thread(self.store.list_names, keys.archive_part(job_id, series, ""))
        for name in sorted(names, reverse=True):
            key = keys.archive_part(job_id, series, name)
            if part := await in_thread(validation.read_or_discard, self.store, key, ArchivePart):
                return part["end"]
        return START

    async def _read_tasks(self, job_id: str) -> Tasks:
        key = keys.tasks(job_id)
        try:
            if tasks := await in_thread(validation.read, self.store, key, Tasks):
                return tasks
            fault = "it is missing"
        except Damaged as damage:
            fault = damage.fault
        validation.report_discarded(key, fault)
        return DEFAULT_TASKS


def _watch_unclosed(entry: Entry, now: float) -> None:
    is_overdue = stalls.UNCLOSED.is_alarm(now - entry.created_at)
    entry.alarm = stalls.UNCLOSED if is_overdue else None
    entry.next_inspection_at = now + (OVERDUE_POLL_EVERY_S if is_overdue else POLL_EVERY_S)
