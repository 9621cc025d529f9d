"""The Structured Streaming query: stores the records of the topic as blocks on S3.

Spark commits a batch's offsets only after its blocks are on S3. If a batch is repeated, it writes
the same objects again. The query itself has no state.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from . import events, keys
from .log import log
from .objects import CONNECTIONS, Store
from .settings import Settings

if TYPE_CHECKING:
    from pyspark.sql import DataFrame, SparkSession
    from pyspark.sql.streaming.query import StreamingQuery

    from .checkpoint import Checkpoint

TOPIC = "video-blocks"
PARTITIONS = 6
MAX_VALUE_BYTES = 1_000_000
JOB = re.compile(rb"[0-9a-f]{20}")
NUMBER = re.compile(rb"0|[1-9][0-9]{0,14}")


@dataclass(frozen=True)
class Block:
    job: str
    number: int

    @property
    def key(self) -> str:
        return keys.block(self.job, str(self.number))


def decode(
    key: bytes | None, value: bytes | None, headers: Iterable[tuple[str, bytes | None]] | None
) -> Block | None:
    """None if the record violates docs/reference/storage.md. Its content is untrusted."""
    named = dict(headers or ())
    texts = [named.get(name) or b"" for name in ("block", "offset", "length")]
    if not key or not JOB.fullmatch(key) or not all(map(NUMBER.fullmatch, texts)):
        return None
    number, _, length = map(int, texts)
    if not length:
        return None
    if value and not len(value) == length <= MAX_VALUE_BYTES:
        return None
    return Block(key.decode(), number)


def store_blocks(store: Store, rows: Iterable[Sequence[Any]]) -> list[Block | None]:
    """Runs on an executor. Returns the block of each row, or None if it is malformed."""
    records = [(decode(key, value, headers), value) for key, value, headers in rows]
    values = {block: bytes(value or b"") for block, value in records if block}
    with ThreadPoolExecutor(CONNECTIONS) as pool:
        list(pool.map(lambda block: store.put_if_absent(block.key, values[block]), values))
        # `publish` deletes `work/JOB/` after it has closed the job, so a check after the writes
        # misses nothing.
        over = {job for job in {block.job for block in values} if not _is_open(store, job)}
        list(pool.map(store.delete, [block.key for block in values if block.job in over]))
    return [block for block, _ in records]


def _is_open(store: Store, job: str) -> bool:
    # Workers may list these keys, but not read them.
    return bool(store.list_names(keys.open(job))) and not store.list_names(keys.closed(job))


def start(
    spark: SparkSession,
    settings: Settings,
    brokers: str,
    checkpoint: Checkpoint,
    announce: Callable[[], None],
    deliver: Callable[[list[Block]], None],
) -> StreamingQuery:
    """Starts the query from its checkpoint. Each batch calls `announce` when it begins, even
    without workers, and `deliver` when its blocks are on S3.
    """
    store = settings.store

    def store_batch(frame: DataFrame, number: int) -> None:
        announce()
        spark.sparkContext.setLocalProperty("spark.scheduler.pool", "intake")
        rows = frame.select("key", "value", "headers").rdd
        records = rows.mapPartitions(lambda part: store_blocks(store, part)).collect()
        blocks = [block for block in records if block]
        deliver(blocks)
        if malformed := len(records) - len(blocks):
            events.record("malformed records skipped", TOPIC, f"batch {number}", count=malformed)
        log("batch stored", batch=number, records=len(records), malformed=malformed)

    source = (
        spark.readStream.format("kafka")
        .option("kafka.bootstrap.servers", brokers)
        .option("subscribe", TOPIC)
        .option("includeHeaders", "true")
        .option("startingOffsets", checkpoint.starting_offsets)
        .option("maxOffsetsPerTrigger", str(settings.offsets_per_trigger))
        .option("failOnDataLoss", "false")
        .option("kafka.max.partition.fetch.bytes", str(4 * 1024 * 1024))
        .load()
    )
    return (
        source.writeStream.foreachBatch(store_batch)
        .option("checkpointLocation", f"s3a://{store.bucket}/{checkpoint.prefix}")
        .queryName(f"intake-{settings.generation}")
        .start()
    )
