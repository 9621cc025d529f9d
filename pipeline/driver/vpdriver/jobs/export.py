"""The job that makes a video from a stream's archive. It does no I/O and reads no clock.

the stream has reached the end of the interval ──> assemble ──> as in job.py
"""

from collections.abc import Iterable

from vpdriver.storage.records import ASSEMBLE_TASK, Plan, PlannedExport

from .broadcast import BroadcastJob
from .job import Job, Stage

# An export waits this long for the publisher, and then takes what there is.
MAX_WAIT_S = 600.0


class ExportJob(Job):
    retry_patience_s = 10.0
    may_have_sequel = True

    def __init__(self, plan: Plan, planned: PlannedExport, now: float) -> None:
        super().__init__(plan, now)
        self.planned = planned
        self.created_at = now
        self.waits_for_transform = False
        self._begin_stage(Stage.ARCHIVE, [])

    def _advance(self) -> None:
        if self.stage is not Stage.ARCHIVE:
            super()._advance()

    def begin_if_stored(self, jobs: Iterable[Job], now: float) -> None:
        """Begins once the stream's running broadcast has stored the video of the interval."""
        if self.stage is not Stage.ARCHIVE:
            return

        waits_for_publisher = False
        self.waits_for_transform = False
        to_unix_ms = self.planned["to_unix_ms"]
        for job in jobs:
            if not isinstance(job, BroadcastJob) or job.planned["stream"] != self.planned["stream"]:
                continue
            # The segment after the interval has the end of its audio.
            needed_unix_ms = to_unix_ms + 1000 * job.segment_s
            is_coming = job.expects_segments and job.received_unix_ms < needed_unix_ms
            waits_for_publisher |= is_coming

            # An export reads a transform's segments only through their part.
            is_packed = job.archiver.ends["video"]["unix_ms"] >= needed_unix_ms
            is_flowing = is_coming and not job.is_silent(now)
            if job.has_unpacked_transform and not is_packed and not is_flowing:
                job.request_part(now)
                self.waits_for_transform = True

        is_overdue = now - self.created_at >= MAX_WAIT_S
        if not self.waits_for_transform and (is_overdue or not waits_for_publisher):
            self._begin_stage(Stage.ASSEMBLE, [ASSEMBLE_TASK])
