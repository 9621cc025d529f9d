"""An S3 bucket in memory, and builders for the records that the driver reads."""

import hashlib
from collections.abc import Callable, Iterable, Mapping
from concurrent.futures import Executor, Future
from typing import Any

from vpdriver.common.errors import Damaged, Interrupted
from vpdriver.storage import keys
from vpdriver.storage.batch_records import ITEMS_PER_PAGE, Batch
from vpdriver.storage.objects import Store, to_json
from vpdriver.storage.records import (
    Finished,
    JobWarning,
    Outcome,
    Output,
    Plan,
    PlannedBroadcast,
    PlannedUpload,
    SourceTrack,
    Task,
    Upload,
)
from vpdriver.storage.segment_records import Segment

# A record consists of its key, value and headers.
KafkaRecord = tuple[bytes | None, bytes | None, list[tuple[str, bytes | None]]]

JOB = "0123456789abcdef0123"
OTHER_JOB = "e" * 20
BATCH = "0123abcd"
STREAM = "0123456789ab"
OUTPUT = Output(name="360p.mp4", key="k", bytes=1, sha256="0", content_type="video/mp4")
CUT_OFF = JobWarning(code="truncated", message="The file is cut off.")
TRACK = SourceTrack(index=0, description="video", usage="kept", explanation="the video")
FINISHED = Finished(outputs=[OUTPUT], warnings=[CUT_OFF], tracks=[TRACK])


def make_record(
    job: str, block: object, value: bytes, offset: int = 0, length: object = None
) -> KafkaRecord:
    """Builds a Kafka record as ingest does (docs/reference/storage.md), or a malformed one."""
    headers = {"block": block, "offset": offset, "length": len(value) if length is None else length}
    return job.encode(), value, [(name, str(header).encode()) for name, header in headers.items()]


def make_plan(job: str, owner: str, duration_s: float | None = None) -> Plan:
    upload = Upload(bucket="b", key="k", etag="e", size=1)
    planned = PlannedUpload(object=upload, block_bytes=1, block_sha256=["0"])
    return Plan(job=job, owner=owner, input=planned, duration_s=duration_s, outputs=[], spec={})


def make_task(name: str, start_s: float = 0, blocks: Iterable[int] = (), cost_s: float = 4) -> Task:
    return Task(name=name, start_s=start_s, cost_s=cost_s, blocks=list(blocks), work={})


def plan_broadcast(
    rows_lookahead_s: float | None = None, transform_lookahead_s: float | None = None
) -> PlannedBroadcast:
    """It has three disposable renditions, and becomes a recording."""
    return PlannedBroadcast(
        stream=STREAM,
        renditions=4,
        target_s=2,
        part_s=60,
        max_recording_s=3600,
        hides_original=transform_lookahead_s is not None,
        rows_lookahead_s=rows_lookahead_s,
        transform_lookahead_s=transform_lookahead_s,
    )


def make_segment(
    number: int, start_s: float, duration_s: float, has_task: bool, has_rows: bool
) -> Segment:
    """The timeline begins at the Unix time 0."""
    task = make_task(f"live-{number}", start_s, cost_s=1)
    rows = make_task(f"rows-{number}", start_s, cost_s=0.1)
    return Segment(
        number=number,
        start_s=start_s,
        duration_s=duration_s,
        unix_ms=round(1000 * start_s),
        format=0,
        frames=round(30 * duration_s),
        report_bytes=3,
        is_playable=True,
        has_closed_captions=False,
        first_rendition=1,
        task=task if has_task and duration_s else None,
        rows=rows if has_rows and duration_s else None,
        is_recorded=True,
        is_quota_low=False,
        notes=[],
        chunk={},
    )


def make_batch(item_count: int) -> dict[str, bytes]:
    """Builds the objects that `vpctl` writes to start the batch BATCH."""
    batch = Batch(
        id=BATCH,
        source={"bucket": "archive", "prefix": "2019/"},
        destination={"bucket": "site", "prefix": ""},
        recipe="web",
        recipe_version="v",
        recipe_fingerprint="f",
        item_count=item_count,
        bytes=item_count,
        skipped=0,
        skipped_warned=0,
        ignored=0,
        is_sample=False,
        started_unix_ms=0,
    )
    objects = {keys.batch(BATCH): to_json(batch), keys.open_batch(BATCH): b""}
    items = [{"name": f"{number}.mp4", "etag": "e", "size": 1} for number in range(item_count)]
    for page, start in enumerate(range(0, item_count, ITEMS_PER_PAGE)):
        content = {"items": items[start : start + ITEMS_PER_PAGE]}
        objects[keys.batch_items(BATCH, str(page))] = to_json(content)
    return objects


def build_success(
    spent_s: float = 4, stages: Iterable[list[Task]] = (), finished: Finished | None = None
) -> Outcome:
    return Outcome(
        state="done", spent_s=spent_s, upload_bytes=0, stages=list(stages), finished=finished
    )


class InstantPool(Executor):
    """Makes each call at once, on the caller's thread."""

    def submit(self, call: Callable[..., Any], /, *arguments: Any, **keywords: Any) -> Future[Any]:
        future: Future[Any] = Future()
        try:
            future.set_result(call(*arguments, **keywords))
        except Exception as error:
            future.set_exception(error)
        return future


class MemoryStore(Store):
    """A bucket with S3's conditional writes.

    Each request is appended to `requests` as (method, key), and is interrupted if `fails` says so.
    """

    def __init__(self, objects: Mapping[str, bytes] | None = None) -> None:
        super().__init__(endpoint="memory", region="test", bucket="results")
        self.objects = dict(objects or {})
        self.requests: list[tuple[str, str]] = []
        self.fails: Callable[[str, str], bool] = lambda method, key: False

    def _record_request(self, method: str, key: str) -> None:
        self.requests.append((method, key))
        if self.fails(method, key):
            raise Interrupted("unreachable")

    def _compute_etag(self, key: str) -> str:
        return hashlib.md5(self.objects[key]).hexdigest()

    def get(self, key: str) -> tuple[bytes, str] | None:
        self._record_request("get", key)
        return (self.objects[key], self._compute_etag(key)) if key in self.objects else None

    def get_start(self, key: str, max_bytes: int) -> bytes | None:
        stored = self.get(key)
        return stored[0][:max_bytes] if stored else None

    def exists(self, key: str) -> bool:
        return self.get(key) is not None

    def put(self, key: str, body: bytes) -> None:
        self._record_request("put", key)
        self.objects[key] = body

    def put_if_absent(self, key: str, body: bytes) -> None:
        self._record_request("put", key)
        self.objects.setdefault(key, body)

    def swap(self, key: str, value: object, etag: str | None) -> str | None:
        self._record_request("put", key)
        current_etag = self._compute_etag(key) if key in self.objects else None
        if current_etag != etag:
            return None
        self.objects[key] = to_json(value)
        return self._compute_etag(key)

    def delete(self, key: str) -> None:
        self._record_request("delete", key)
        self.objects.pop(key, None)

    def list_names(self, prefix: str) -> set[str]:
        names = {key.removeprefix(prefix) for key in list(self.objects) if key.startswith(prefix)}
        for _page in range(1 + len(names) // 1000):
            self._record_request("list", prefix)
        if any("//" in prefix + name for name in names):
            raise Damaged(prefix, "a key has an empty segment")
        return names

    def list_directories(self, prefix: str) -> set[str]:
        return {name.split("/")[0] for name in self.list_names(prefix) if "/" in name}
