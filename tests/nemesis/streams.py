"""Publishes numbered frames to a live stream, and collects its recordings, rows and export."""

import contextlib
import math
import subprocess
import tempfile
import time
import uuid
from collections.abc import Iterator

from checker import FRAME_RATE, Recording, Rows, check_export, check_rows, check_stream
from clips import KEYFRAME_INTERVAL, find_clip, read_frame_numbers
from common import note
from followers import RECIPE_NAME, Follower
from inputs import FFMPEG
from processes import repeat
from region import ROWS_FILE
from target import REQUEST_LIMIT_S, Target, wait_until

# A publisher gives up a connection that has taken no data for this long.
STALL_LIMIT_US = 15_000_000
# This is no multiple of a segment's duration, so followers die in all phases of a segment.
FOLLOWER_LIFE_S = 6.7
# An export may have to wait until a worker has booted.
EXPORT_LIMIT_S = 300


class Connection:
    def __init__(self, url: str, skipped_frames: int) -> None:
        self.first_frame = skipped_frames + 1
        self.started_at = time.time()
        # ffmpeg writes a line to this file for each frame that it sends.
        self.log = tempfile.TemporaryFile()

        source = ["-re", "-ss", str(skipped_frames / FRAME_RATE), "-i", str(find_clip("numbered"))]
        to_log = ["-an", "-c", "copy", "-flush_packets", "1", "-f", "framecrc", "-"]
        to_stream = ["-c", "copy", "-rw_timeout", str(STALL_LIMIT_US), "-f", "flv", url]
        command = [*FFMPEG, *source, *to_log, *to_stream]
        self.ffmpeg = subprocess.Popen(command, stdout=self.log, stderr=subprocess.DEVNULL)

    def is_open(self) -> bool:
        return self.ffmpeg.poll() is None

    def close(self) -> range:
        """Returns the numbers of the frames that were sent."""
        self.ffmpeg.terminate()
        try:
            self.ffmpeg.wait(REQUEST_LIMIT_S)
        finally:
            self.ffmpeg.kill()

        with self.log:
            self.log.seek(0)
            count = sum(not line.startswith(b"#") for line in self.log)
        return range(self.first_frame, self.first_frame + count)


class Stream:
    def __init__(self, target: Target) -> None:
        self.region = target.region
        self.name = f"nemesis-{uuid.uuid4().hex[:8]}"
        created = target.ask("streams", "create", self.name, "--recipe", RECIPE_NAME)
        self.id: str = created["id"]
        self.url: str = created["rtmp"]
        self.sent: list[range] = []
        self.created_at = time.time()
        self.has_ended = False
        self.are_rows_final = False

    @contextlib.contextmanager
    def publish(self) -> Iterator[None]:
        """Sends frames and reconnects, as an encoder does. At its end, the broadcast ends."""
        self.connection = Connection(self.url, 0)
        try:
            with repeat(self._reconnect_if_broken, 2):
                yield
        finally:
            self.sent.append(self.connection.close())
            self.region.run("streams", "delete", "--yes", self.name)
            self.has_ended = True

    def _reconnect_if_broken(self) -> None:
        if self.connection.is_open():
            return
        self.sent.append(self.connection.close())
        last_frame = self.sent[-1].stop - 1
        skipped_frames = math.ceil(last_frame / KEYFRAME_INTERVAL) * KEYFRAME_INTERVAL
        self.connection = Connection(self.url, skipped_frames)

    @contextlib.contextmanager
    def follow(self) -> Iterator[None]:
        """Follows the stream's rows, also after the broadcast has ended."""
        self.follower = Follower(self.region, self.id)
        try:
            with repeat(self._restart_follower, FOLLOWER_LIFE_S):
                yield
        finally:
            self.follower.kill()

    def _restart_follower(self) -> None:
        """Starts the last follower once the rows are final, so that it reaches the final file.

        Otherwise the followers of a long run's past broadcasts would starve the workers of CPU.
        """
        if self.are_rows_final:
            self.follower.kill()
            return

        self.are_rows_final = self.has_ended and not self._list_jobs("open")
        self.follower.restart()

    def has_rows_since(self, unix_s: float) -> bool:
        return self.follower.has_rows_since(unix_s)

    def count_parts(self) -> int:
        return sum(len(self.region.list_parts(job)) for job in self._list_jobs("jobs"))

    def _list_jobs(self, prefix: str) -> list[str]:
        """Lists the stream's broadcasts under `jobs` or `open`, oldest first."""
        paths = self.region.results.glob(f"{prefix}/*")
        records = [self.region.record(path.name, "submitted") for path in paths]
        own = [
            record
            for record in records
            if record.get("stream") == self.id and "export" not in record
        ]
        own.sort(key=lambda record: record["submitted_unix_ms"])
        return [record["job"] for record in own]

    def read_live_edge(self) -> str:
        """Returns a text that changes whenever viewers get a new segment, or "" if none plays."""
        for job in reversed(self._list_jobs("open")):
            if segments := self.region.list_segments(job):
                return f"{job} {segments[-1].name}"
        return ""

    def has_played_since(self, unix_s: float) -> bool:
        """Whether viewers get a segment that has arrived since then, on the current connection."""
        connection = self.connection
        for job in self._list_jobs("open"):
            segments = self.region.list_segments(job)
            if segments and connection.is_open():
                return segments[-1].stat().st_mtime > max(unix_s, connection.started_at)
        return False

    def _read_recording(self, job: str) -> Recording:
        closed = self.region.record(job, "closed")
        videos = (self.region.results / "results" / job).glob("recording*.mp4")
        # Further formats are in recording-2.mp4 and so on.
        ordered = sorted(videos, key=lambda video: (len(video.name), video.name))
        frames = [frame for video in ordered for frame in read_frame_numbers(video)]
        return Recording(job, closed.get("state", "open"), closed.get("reason") or "", frames)

    def _export(self) -> Recording:
        age_s = math.ceil(time.time() - self.created_at)
        job = self.region.json("streams", "export", self.id, "--from", f"{age_s}s")["job"]
        wait_until(lambda: bool(self.region.record(job, "closed")), EXPORT_LIMIT_S)
        return self._read_recording(job)

    def check(self) -> Iterator[str]:
        recordings = [self._read_recording(job) for job in self._list_jobs("jobs")]
        for recording in recordings:
            counts = f"{len(recording.frames)} of {sum(map(len, self.sent))}"
            note(f"the recording {recording.job} has {counts} frames. {recording.reason}")
        yield from check_stream(self.name, self.sent, recordings)

        note(f"the stream has crossed {self.count_parts() - 1} boundaries between parts")
        yield from check_export(self._export(), recordings)

        exit_code, followed = self.follower.finish()
        for recording in recordings:
            path = self.region.results / "results" / recording.job / ROWS_FILE
            published = path.read_bytes() if path.exists() else b""
            if recording.state == "done":
                rows = Rows(published, followed.get(recording.job, b""), exit_code)
                yield from check_rows(recording, rows)
