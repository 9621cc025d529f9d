"""Decodes the records of the Kafka topic, and stores them on S3 as blocks of a job's input."""

import itertools
import re
import zlib
from collections.abc import Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any, NamedTuple

from . import keys
from .objects import CONNECTIONS, Store

TOPIC = "video-blocks"
PARTITIONS = 6
MAX_VALUE_BYTES = 1_000_000
JOB_ID = re.compile(rb"[0-9a-f]{20}")
NUMBER = re.compile(rb"0|[1-9][0-9]{0,14}")


class Block(NamedTuple):
    job_id: str
    number: int

    @property
    def key(self) -> str:
        return keys.block(self.job_id, str(self.number))


def name_partition(job_id: str) -> str:
    """Names the partition with a job's records. librdkafka chooses it by the CRC-32 of the key."""
    return f"{TOPIC}-{zlib.crc32(job_id.encode()) % PARTITIONS}"


def decode(
    key: bytes | None, value: bytes | None, headers: Iterable[tuple[str, bytes | None]] | None
) -> Block | None:
    """Validates an untrusted record. Returns None if it violates docs/reference/storage.md."""
    if not key or not JOB_ID.fullmatch(key):
        return None

    header_values = dict(headers or ())
    numbers = {}
    for name in ("block", "offset", "length"):
        text = header_values.get(name)
        if not text or not NUMBER.fullmatch(text):
            return None
        numbers[name] = int(text)

    if numbers["length"] == 0:
        return None
    # A record without a value only announces a large upload, a batch's video or a live segment.
    if value and (len(value) != numbers["length"] or len(value) > MAX_VALUE_BYTES):
        return None
    return Block(key.decode(), numbers["block"])


def store_records(store: Store, records: Iterable[Sequence[Any]]) -> list[Block | None]:
    """Stores records of the form (key, value, headers). This runs on an executor.

    Returns the block of each record, or None for a malformed one.
    """
    # It reads no faster than it stores, so the count of read records shows the driver its progress.
    remaining = iter(records)
    blocks = []
    while group := list(itertools.islice(remaining, CONNECTIONS)):
        blocks += _store_group(store, group)
    return blocks


def _store_group(store: Store, records: list[Sequence[Any]]) -> list[Block | None]:
    blocks = []
    contents = {}
    for key, value, headers in records:
        block = decode(key, value, headers)
        blocks.append(block)
        if block and value:
            contents[block] = bytes(value)

    with ThreadPoolExecutor(CONNECTIONS) as pool:
        # `list` waits for all requests, and raises the first error.
        list(pool.map(lambda block: store.put_if_absent(block.key, contents[block]), contents))

        # `publish` deletes `work/JOB/` after it has closed the job, so a check after the writes
        # finds every block that came too late for that.
        job_ids = {block.job_id for block in contents}
        closed_ids = {job_id for job_id in job_ids if not _is_open(store, job_id)}
        late_keys = [block.key for block in contents if block.job_id in closed_ids]
        list(pool.map(store.delete, late_keys))
    return blocks


def parse_stored(value: object) -> list[Block | None]:
    """Validates what an untrusted worker has returned from `store_records`, as JSON."""
    return [_parse_block(element) for element in value] if isinstance(value, list) else [None]


def _parse_block(value: object) -> Block | None:
    match value:
        case [str(job_id), int(number)] if job_id.isascii():
            if JOB_ID.fullmatch(job_id.encode()) and NUMBER.fullmatch(str(number).encode()):
                return Block(job_id, number)
    return None


def _is_open(store: Store, job_id: str) -> bool:
    return store.exists(keys.open(job_id)) and not store.exists(keys.closed(job_id))
