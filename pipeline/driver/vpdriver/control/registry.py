"""The open jobs that the driver knows, and its writes to their result.json.

While a job is processing, that record is called the claim, because it names the generation of the
driver that has the job.
"""

import math
from dataclasses import dataclass, field

from vpdriver.common.log import log
from vpdriver.common.progress import Work
from vpdriver.jobs.ending import Ending, find_early_result
from vpdriver.jobs.job import Job
from vpdriver.jobs.stalls import Stall
from vpdriver.storage import fence, keys, plan_copy, validation
from vpdriver.storage.objects import Store
from vpdriver.storage.records import ArchiveEnds, FailedAttempt, JobResult, Live

from .event_loop import EventLoop, in_thread
from .tracing import Tracer
from .usage import Usage

# A job's records on S3 are polled this often: for a cancellation, blocks, progress and its closing.
POLL_EVERY_S = 5.0
# A job that runs no tasks and is already an alarm is polled less often.
OVERDUE_POLL_EVERY_S = 60.0


@dataclass
class Entry:
    """The bookkeeping for one marker `open/JOB`. All times are monotonic seconds."""

    created_at: float
    # A job is over when its result is final. It stays open until `publish` has closed it.
    is_over: bool = False
    alarm: Stall | None = None
    failed_attempts: list[FailedAttempt] = field(default_factory=list)
    unchunked_reason: str | None = None
    # This is the sum over all attempts that have ended, also under earlier drivers.
    cpu_s: float = 0.0
    # A broadcast's final result also says where its archive ends.
    archive: ArchiveEnds | None = None
    # Readers of its rows see the end in this window, so it stays in the claims of a sequel.
    live: Live | None = None
    tracer: Tracer = field(default_factory=Tracer)

    # This is what the driver has last written to result.json, apart from the CPU time.
    claim: JobResult | None = None
    claim_etag: str | None = None
    # This is what it has last written to window.json.
    window: Live | None = None
    window_etag: str | None = None
    # The intermediate files of the rows before this segment are deleted.
    swept_rows: int = 0

    # Discovery inspects a job only while it is not active.
    next_inspection_at: float = -math.inf
    # This says that the job had a claim at its latest inspection.
    was_claimed: bool = False
    # This says that its latest inspection was merely due, and not prompted by a Kafka record.
    is_polled: bool = False
    reported_at: float = -math.inf
    traced_at: float = -math.inf
    polled_at: float = -math.inf
    segments_polled_at: float = -math.inf
    parts_polled_at: float = -math.inf
    window_written_at: float = -math.inf
    swept_at: float = -math.inf
    maintained_at: float = -math.inf
    # This is when the job became active, or when its latest attempt ended.
    changed_at: float = -math.inf
    # The estimate is kept until the job is maintained, because it takes a pass over all tasks.
    work: Work | None = None

    def note_unchunked_reason(self, reason: str | None) -> None:
        """The first reason stays, because a new driver knows less about a fallback."""
        self.unchunked_reason = self.unchunked_reason or reason

    def restart_timers(self, now: float) -> None:
        self.polled_at = now
        self.reported_at = now
        self.traced_at = now


class Registry:
    """Only the coroutine that is named after a job may write its result or replace its entry."""

    def __init__(self, store: Store, loop: EventLoop, generation: int) -> None:
        self.store = store
        self.loop = loop
        self.generation = generation
        # Every open job has an entry. It is also active if it has a plan and is not over.
        self.entries: dict[str, Entry] = {}
        # These are in the order in which they became active.
        self.active_jobs: dict[str, Job] = {}
        # These count the jobs and attempts that have ended under this driver, for the metrics.
        self.totals = dict.fromkeys(
            ("done", "failed", "cancelled", "attempts_done", "attempts_failed"), 0
        )
        self.usage = Usage(store)
        self.advances = 0
        # This is when work last advanced, or when none was waiting.
        self.stalled_since = math.inf
        # New input is progress only for work that waits for it (`Processor._name_wait`).
        self.waits_for = ""

    def note_advance(self) -> None:
        """Notes that some work has advanced in a way that no later attempt repeats."""
        self.advances += 1
        self.stalled_since = self.loop.now

    def is_active(self, job: Job) -> bool:
        return self.active_jobs.get(job.id) is job

    async def read_claim(self, job_id: str) -> JobResult | None:
        key = keys.result(job_id)
        return await in_thread(validation.read_or_discard, self.store, key, JobResult)

    async def finish_inactive(self, job_id: str, ending: Ending) -> None:
        """Ends a job that is not loaded, with the outputs that its records name."""
        early_result = find_early_result(await self.read_claim(job_id))
        plan = await in_thread(plan_copy.read_either, self.store, job_id)
        await self.finish(job_id, ending.merge(early_result, plan.get("joined") if plan else None))

    async def finish(self, job_id: str, ending: Ending) -> None:
        """Writes the final result of a job, unless it has one."""
        if await self.write_result(ending.to_result(job_id, self.generation)):
            self.totals[ending.state] += 1
            self.note_advance()
            log("job ended", job=job_id, state=ending.state, reason=ending.reason)

    async def write_result(self, result: JobResult) -> bool:
        """Writes result.json if it has changed. Returns False if the job was already over.

        Raises Fenced or Interrupted.
        """
        job_id = result["job"]
        entry = self.entries[job_id]
        if entry.failed_attempts:
            result = {**result, "failed_attempts": entry.failed_attempts}
        if entry.unchunked_reason:
            result = {**result, "unchunked_reason": entry.unchunked_reason}

        entry.archive = result.get("archive") or entry.archive
        if entry.archive:
            result = {**result, "archive": entry.archive}
        entry.live = result.get("live") or entry.live
        if entry.live and result["state"] == "processing":
            result = {**result, "live": entry.live}

        if result != entry.claim:
            # The CPU time alone is not worth a write, because each one invokes `publish`.
            record = result.copy()
            if entry.cpu_s:
                record["cpu_s"] = round(entry.cpu_s, 3)
            entry.claim_etag = await in_thread(fence.write, self.store, record, entry.claim_etag)
            entry.claim = result

        if not entry.claim_etag or result["state"] != "processing":
            now = self.loop.now
            self.active_jobs.pop(job_id, None)
            self.entries[job_id] = Entry(now, is_over=True, next_inspection_at=now + POLL_EVERY_S)
        return entry.claim_etag is not None
