"""Records the spans of a job's trace: every attempt, and what the job waits for in between.

The spans go to S3 in pages, so that they outlive the driver and its memory does not grow with a
broadcast. The crate `vp-trace` joins the pages of all drivers.
"""

import time

from vpdriver.common.errors import Interrupted
from vpdriver.jobs.export import ExportJob
from vpdriver.jobs.job import Attempt, Job, Stage
from vpdriver.storage import keys
from vpdriver.storage.objects import Store, to_json
from vpdriver.storage.records import Outcome, Span, SpanKind, SpanStatus, TracePage

from .event_loop import in_thread

# The newest page is written again after each change, until it has this many spans that have ended.
PAGE_SPANS = 250
MAX_REASON_LENGTH = 300
LIVE_WAIT = "waiting for the stream"

# The trace of a broadcast must not grow with it. So a wait gets a span only if it lasts this long,
# and the time until such a span ends doubles after every few of them.
MIN_LIVE_WAIT_S = 5.0
LIVE_WAITS_PER_DOUBLING = 8
MAX_ROUTINE_FAILURES = 1000


def read_unix_ms() -> int:
    return time.time_ns() // 1_000_000


def name_wait(job: Job, has_workers: bool) -> str | None:
    """Says why a job runs no task, or a broadcast no further one. Otherwise it returns None."""
    if job.is_halted:
        return None
    is_live = job.stage is Stage.LIVE
    if job.running and not is_live:
        return None
    if job.needs_worker and not has_workers:
        return "waiting for a worker"
    if isinstance(job, ExportJob) and job.stage is Stage.ARCHIVE:
        return "waiting for the transform" if job.waits_for_transform else LIVE_WAIT
    if any(job.find_runnable()):
        return "waiting for a core"
    if job.held:
        return "waiting to retry"
    return LIVE_WAIT if is_live else "waiting for Kafka"


def _begin_span(kind: SpanKind, name: str) -> Span:
    now_unix_ms = read_unix_ms()
    return Span(
        kind=kind, name=name, status="running", start_unix_ms=now_unix_ms, end_unix_ms=now_unix_ms
    )


class Tracer:
    """Holds the newest page of one job."""

    def __init__(self) -> None:
        self.ended: list[Span] = []
        self.running: dict[Attempt, Span] = {}
        # These attempts get into the trace only if they fail.
        self.routine: dict[Attempt, Span] = {}
        self.wait: Span | None = None
        self.routine_failures = 0
        self.live_waits = 0
        # Since this time, a broadcast has not been waiting for what `wait` says.
        self.outdated_since: float | None = None
        self.has_changed = False
        # The time tells the pages of two drivers apart, even if they have the same generation.
        self.created_unix_ms = read_unix_ms()
        self.page_number = 0

    def begin_attempt(self, attempt: Attempt, worker: str, is_routine: bool) -> None:
        span: Span = {**_begin_span("task", attempt.task), "worker": worker}
        if is_routine:
            self.routine[attempt] = span
        else:
            self.set_wait(None)
            self.running[attempt] = span
            self.has_changed = True

    def end_attempt(self, attempt: Attempt, outcome: Outcome, elapsed_s: float) -> None:
        routine_span = self.routine.pop(attempt, None)
        if routine_span and outcome["state"] in ("done", "cancelled"):
            return
        self.routine_failures += bool(routine_span)
        if routine_span and self.routine_failures > MAX_ROUTINE_FAILURES:
            return

        span = routine_span or self.running.pop(attempt)
        if worker := outcome.get("worker"):
            span["worker"] = worker
        if outcome["spent_s"]:
            span["spent_ms"] = int(outcome["spent_s"] * 1000)

        # The outcome may have waited for the control loop, so the present would be too late.
        end_unix_ms = span["start_unix_ms"] + int(elapsed_s * 1000)
        state = outcome["state"]
        if state == "done" or state == "cancelled":
            self._end(span, state, end_unix_ms)
        else:
            span["reason"] = (outcome.get("reason") or state)[:MAX_REASON_LENGTH]
            self._end(span, "failed", end_unix_ms)

    def cancel_attempt(self, attempt: Attempt) -> None:
        self.routine.pop(attempt, None)
        # A job that is over has a new entry, whose tracer does not know the attempt.
        if span := self.running.pop(attempt, None):
            self._end(span, "cancelled", read_unix_ms())

    def set_wait(self, name: str | None, age_s: float = 0) -> None:
        """Notes what the job has been waiting for since `age_s` ago, if anything."""
        since_unix_ms = read_unix_ms() - round(1000 * age_s)
        if self.wait and self.wait["name"] != name:
            self._end(self.wait, "done", max(since_unix_ms, self.wait["start_unix_ms"]))
            self.wait = None
        if name and not self.wait:
            self.wait = {**_begin_span("wait", name), "start_unix_ms": since_unix_ms}
            self.has_changed = True

    def set_live_wait(self, name: str | None, now: float) -> None:
        """Like `set_wait`, but ignores brief changes. It never blames the stream for long."""
        if not self.wait or self.wait["name"] == name:
            self.outdated_since = None
            self.set_wait(name)
            return

        if self.outdated_since is None:
            self.outdated_since = now
        age_s = now - self.outdated_since
        is_calm = self.wait["name"] == LIVE_WAIT
        doublings = 0 if is_calm else self.live_waits // LIVE_WAITS_PER_DOUBLING
        if age_s >= MIN_LIVE_WAIT_S * 2**doublings:
            self.live_waits += 1
            self.outdated_since = None
            self.set_wait(name, age_s)

    async def save(self, store: Store, job_id: str) -> None:
        """Writes what has changed. Raises Interrupted, after which it can be called again."""
        if not self.has_changed:
            return
        while len(self.ended) >= PAGE_SPANS:
            await self._write_page(store, job_id, self.ended[:PAGE_SPANS])
            del self.ended[:PAGE_SPANS]
            self.page_number += 1

        unfinished = [self.wait] if self.wait else list(self.running.values())
        for span in unfinished:
            span["end_unix_ms"] = read_unix_ms()
        # The flag is cleared first, because spans may begin and end during the write.
        self.has_changed = False
        try:
            await self._write_page(store, job_id, self.ended + unfinished)
        except Interrupted:
            self.has_changed = True
            raise

    async def _write_page(self, store: Store, job_id: str, spans: list[Span]) -> None:
        key = keys.trace_page(job_id, f"{self.created_unix_ms}-{self.page_number:06}")
        await in_thread(store.put, key, to_json(TracePage(spans=spans)))

    def _end(self, span: Span, status: SpanStatus, end_unix_ms: int) -> None:
        self.has_changed = True
        self.ended.append({**span, "status": status, "end_unix_ms": end_unix_ms})
