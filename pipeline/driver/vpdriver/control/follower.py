"""Reads the segments and parts of each broadcast, writes its window, and deletes its old files."""

import math

from vpdriver.common.errors import Damaged
from vpdriver.common.log import log
from vpdriver.jobs.broadcast import BroadcastJob
from vpdriver.jobs.job import Stage
from vpdriver.storage import fence, keys, validation
from vpdriver.storage.objects import Store
from vpdriver.storage.segment_records import ArchivePart
from vpdriver.storage.segments import Segments, format_number

from .dispatcher import Dispatcher
from .event_loop import EventLoop, in_thread
from .registry import POLL_EVERY_S, Registry

# This applies while announcements are overdue, and after the last segment.
FAST_POLL_EVERY_S = 1.0
# After an outage many segments and parts wait, and reading them all at once would delay the claim.
MAX_READS_PER_POLL = 50
# Segments that are read again for lagging rows must not delay those that viewers wait for.
MAX_LAGGING_READS_PER_POLL = 8
# If a segment or a part is overdue, the driver looks for one that is up to so many numbers later.
MAX_LOST = 7
# The window is also written with each segment, which the progress of the rows can await.
WINDOW_EVERY_S = 10.0

SWEEP_EVERY_S = 60.0
MAX_SWEPT_SEGMENTS = 500
# RFC 8216 (6.2.2) keeps a segment for the duration of a playlist after it has left.
KEPT_VIDEO_SEGMENTS = 60
# Followers of the rows may not have seen the newest parts yet.
KEPT_ROWS_SEGMENTS = 90
# A new driver deletes so many earlier segments again, which its predecessor may have left.
RESWEPT_SEGMENTS = 90


class Follower:
    def __init__(
        self, store: Store, loop: EventLoop, registry: Registry, dispatcher: Dispatcher
    ) -> None:
        self.store = store
        self.loop = loop
        self.registry = registry
        self.dispatcher = dispatcher

    async def resume(self, job: BroadcastJob) -> None:
        """Catches up with a broadcast that was just loaded."""
        entry = self.registry.entries[job.id]
        entry.swept_at = self.loop.now
        rows_end = job.archiver.ends["rows"]["segment"]
        entry.swept_rows = max(0, rows_end - KEPT_ROWS_SEGMENTS - RESWEPT_SEGMENTS)
        if job.has_window_record:
            first = max(0, job.window.first - KEPT_VIDEO_SEGMENTS - RESWEPT_SEGMENTS)
            job.first_renditions = dict.fromkeys(range(first, job.window.end), 1)
        await self._read_news(job)

    async def follow(self, job: BroadcastJob) -> None:
        """Does the reads and writes that are due."""
        if _is_live(job):
            await self._read_news(job)
        await self._write_window(job)
        if _is_live(job):
            await self._read_lagging_segments(job)
            job.pack_if_due(self.loop.now)

    async def _read_news(self, job: BroadcastJob) -> None:
        # The parts come first, because they tell a driver that has been away where to continue.
        has_all_parts = await self._read_parts(job)
        job.jump_if_far_behind()
        if has_all_parts:
            await self._read_segments(job)

    def _open_segments(self, job: BroadcastJob) -> Segments:
        return Segments(self.store, job.id, job.planned.get("hides_original", False))

    async def _read_parts(self, job: BroadcastJob) -> bool:
        """Follows the parts that live ingest writes. Returns False if more may be waiting."""
        entry = self.registry.entries[job.id]
        interval_s = POLL_EVERY_S if job.expects_segments else FAST_POLL_EVERY_S
        if not job.awaits_parts or self.loop.now - entry.parts_polled_at < interval_s:
            return True

        for _ in range(MAX_READS_PER_POLL):
            part = await self._read_next_part(job)
            if not part:
                entry.parts_polled_at = self.loop.now
                if job.awaits_parts and not job.expects_segments:
                    job.end_if_abandoned(self.loop.now)
                return True
            job.archiver.note_end("video", part["end"])
        return False

    async def _read_next_part(self, job: BroadcastJob) -> ArchivePart | None:
        end = job.archiver.ends["video"]
        is_overdue = job.received_s - end["time_s"] > 2 * job.part_s or not job.expects_segments
        for number in range(end["part"], end["part"] + 1 + (MAX_LOST if is_overdue else 0)):
            key = keys.archive_part(job.id, "video", format_number(number))
            part = await in_thread(validation.read_or_discard, self.store, key, ArchivePart)
            if part and part["end"]["part"] == number + 1:
                return part
        return None

    async def _read_segments(self, job: BroadcastJob) -> None:
        entry = self.registry.entries[job.id]
        if self.loop.now - entry.segments_polled_at < _choose_poll_interval_s(job, self.loop.now):
            return

        for _ in range(MAX_READS_PER_POLL):
            # This comes first, because an announcement during the read asks for another.
            entry.segments_polled_at = self.loop.now
            if job.ending or not job.expects_segments:
                return
            try:
                segment = await in_thread(self._open_segments(job).read, job.next_segment_number)
            except Damaged as damage:
                validation.report_discarded(damage.key, damage.fault)
                job.next_segment_number += 1
                continue

            if segment:
                job.add_segment(segment, self.loop.now)
            elif not await self._skip_lost_segments(job):
                job.end_if_abandoned(self.loop.now)
                return
            if skipped := job.skip_if_delayed():
                log("segments skipped", job=job.id, count=len(skipped))
                self.dispatcher.cancel(job, skipped, self.loop.now)
        entry.segments_polled_at = -math.inf

    async def _skip_lost_segments(self, job: BroadcastJob) -> bool:
        """Segments are written in order, so one is lost if it is missing after a later one.

        Returns whether there is a segment to read.
        """
        missing = job.next_segment_number
        archived_end = job.archiver.ends["video"]["segment"]
        if missing >= archived_end and not job.is_silent(self.loop.now):
            return False

        segments = self._open_segments(job)
        last = max(archived_end, missing + MAX_LOST)
        following = await in_thread(segments.find_following, missing, last)
        if following and not await in_thread(segments.exists, missing):
            validation.report_discarded(segments.name_key(missing), "it is missing")
            job.next_segment_number = following
        return following is not None

    async def _read_lagging_segments(self, job: BroadcastJob) -> None:
        segments = self._open_segments(job)
        for _ in range(MAX_LAGGING_READS_PER_POLL):
            number = job.lagging_segment_number
            if number is None or job.ending:
                return
            try:
                segment = await in_thread(segments.read, number)
            except Damaged as damage:
                validation.report_discarded(damage.key, damage.fault)
                job.skip_rows_to(number + 1)
                continue

            if segment:
                job.add_segment_for_rows(segment)
            else:
                following = await in_thread(segments.find_following, number, job.received_end - 1)
                job.skip_rows_to(following or job.received_end)

    async def _write_window(self, job: BroadcastJob) -> None:
        entry = self.registry.entries[job.id]
        window = job.describe_window()
        written = entry.window
        if not job.has_window_record or not window["segments"] or window == written:
            return

        has_moved = not written or written["first"] + len(written["segments"]) != job.window.end
        interval_s = WINDOW_EVERY_S if job.expects_segments else FAST_POLL_EVERY_S
        is_due = self.loop.now - entry.window_written_at >= interval_s
        if has_moved or is_due or not _is_live(job):
            generation = self.registry.generation
            entry.window_etag = await in_thread(
                fence.write_window, self.store, job.id, window, generation, entry.window_etag
            )
            entry.window = window
            entry.window_written_at = self.loop.now

    async def sweep_if_due(self, job: BroadcastJob) -> None:
        """Deletes the intermediate files that no stored window or claim leads a reader to."""
        entry = self.registry.entries[job.id]
        if not self.registry.is_active(job) or self.loop.now - entry.swept_at < SWEEP_EVERY_S:
            return
        entry.swept_at = self.loop.now

        video_end = entry.window["first"] - KEPT_VIDEO_SEGMENTS if entry.window else 0
        for number in [number for number in job.first_renditions if number < video_end]:
            for index in range(max(1, job.first_renditions[number]), job.planned["renditions"]):
                key = keys.artifact(job.id, f"live-v{index}-{number}.m4s")
                await in_thread(self.store.delete, key)
            del job.first_renditions[number]

        archive = job.claim.get("archive") if job.claim else None
        rows_end = archive["rows"]["segment"] - KEPT_ROWS_SEGMENTS if archive else 0
        names = [output["name"] for output in job.plan["outputs"] if output["kind"] == "rows"]
        for number in range(entry.swept_rows, rows_end)[:MAX_SWEPT_SEGMENTS]:
            for name in names:
                await in_thread(self.store.delete, keys.live_rows(job.id, name, str(number)))
            entry.swept_rows = number + 1


def _is_live(job: BroadcastJob) -> bool:
    return job.stage is Stage.LIVE and not job.ending


def _choose_poll_interval_s(job: BroadcastJob, now: float) -> float:
    """Kafka announces a segment with a task, unless it or the workers that read it are away."""
    may_have_task = job.has_tasks or not job.received_end
    is_overdue = now - job.announced_at > job.segment_s + FAST_POLL_EVERY_S
    is_urgent = may_have_task and is_overdue and not job.is_silent(now)
    return FAST_POLL_EVERY_S if is_urgent else POLL_EVERY_S
