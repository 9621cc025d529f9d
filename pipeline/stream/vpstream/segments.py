"""Joins the pieces of each segment. If they arrive in several micro-batches, the first ones wait on
S3.

    pieces of a batch ──> whole? ──yes──> hash ──> work/JOB/in/SEGMENT
                            └─no──> work/JOB/parts/SEGMENT/… ──all there?──> the same

All pieces of a segment have the same key, so one Kafka partition and one task of a batch have them
all. A task needs memory for at most `maxOffsetsPerTrigger` values and one segment.
"""

import hashlib

from .records import End, Malformed, Piece, decode


def part_key(piece, part=None):
    """`work/JOB/parts/SEGMENT/PART-SHA16-of-PARTS`: the hash separates different contents."""
    number = piece.part if part is None else part
    name = f"{number:05d}-{piece.sha256[:16]}-of-{piece.parts:05d}"
    return f"work/{piece.job}/parts/{piece.segment}/{name}"


def in_key(job, segment):
    return f"work/{job}/in/{segment}"


def take(store, rows):
    """Stores the segments and parts in `rows`: (key, value, headers). Returns (jobs with an `end`
    record, counts).
    """
    counts = {"records": 0, "malformed": 0, "segments": 0, "parts": 0}
    ended, open_pieces, jobs = set(), {}, set()
    for key, value, headers in rows:
        counts["records"] += 1
        try:
            record = decode(key, value, headers)
            jobs.add(record.job)
            if isinstance(record, End):
                ended.add(record.job)
            elif isinstance(record, Piece):
                group = open_pieces.setdefault(
                    (record.job, record.segment, record.sha256, record.parts, record.total), {}
                )
                group[record.part] = record
                if len(group) == record.parts:
                    del open_pieces[
                        (record.job, record.segment, record.sha256, record.parts, record.total)
                    ]
                    _whole(
                        store, record, b"".join(group[part].value for part in range(record.parts))
                    )
                    counts["segments"] += 1
            else:
                _refer(store, record)
                counts["segments"] += 1
        except Malformed:
            counts["malformed"] += 1
    for group in open_pieces.values():
        try:
            counts["segments"] += _keep(store, group)
            counts["parts"] += len(group)
        except Malformed:
            counts["malformed"] += 1
    for job in jobs:
        _discard_if_over(store, job)
    return sorted(ended), counts


def _discard_if_over(store, job):
    """Deletes what arrived for a job that is closed or deleted. `publish` deletes `work/JOB/` after
    it has closed the job, so a check after the writes misses nothing.
    """
    records = store.keys(f"jobs/{job}/")
    if not records or f"jobs/{job}/closed.json" in records:
        for key in store.keys(f"work/{job}/"):
            store.delete(key)


def _whole(store, piece, data):
    if len(data) != piece.total or hashlib.sha256(data).hexdigest() != piece.sha256:
        raise Malformed("the segment's hash does not match")
    store.put_if_absent(in_key(piece.job, piece.segment), data)


def _keep(store, group):
    """Stores the pieces of one segment, and joins them if S3 then has all. Returns the number of
    joined segments.
    """
    some = next(iter(group.values()))
    if store.exists(in_key(some.job, some.segment)):
        return 0
    for piece in group.values():
        store.put_if_absent(part_key(piece), piece.value)
    there = store.keys(f"work/{some.job}/parts/{some.segment}/")
    wanted = [part_key(some, part) for part in range(some.parts)]
    if not all(key in there for key in wanted):
        return 0
    if sum(there[key] for key in wanted) != some.total:
        data = b""  # parts of a wrong size are not read into memory
    else:
        data = b"".join(store.get(key) or b"" for key in wanted)
    try:
        _whole(store, some, data)
    finally:
        for key in wanted:
            store.delete(key)
    return 1


def _refer(store, reference):
    """Checks that a large segment, which `ingest` has written to S3, exists. The task that converts
    it checks its hash.
    """
    key = in_key(reference.job, reference.segment)
    if (reference.bucket, reference.key) != (store.results, key):
        raise Malformed("a reference to something else than the job's own segment")
    if not store.exists(key):
        raise Malformed("the referenced segment does not exist")
