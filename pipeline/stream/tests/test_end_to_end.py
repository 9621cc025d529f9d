"""The real path: Kafka → Spark Structured Streaming → ffmpeg on a worker → S3, while the driver is
suspended and replaced.
"""

import hashlib
import json
import os
import signal

import pytest

from cutting import ffmpeg
from region import Region, until

CLIPS = os.path.join(os.environ.get("VP_COMPONENTS", ""), "samples")


@pytest.fixture
def region(tmp_path):
    region = Region(tmp_path)
    try:
        region.start()
        yield region
    finally:
        region.stop()


def test_a_suspended_driver_is_replaced_publishes_nothing_later_and_the_bytes_stay(region, tmp_path):
    first = region.driver(1)
    until("the first driver reads the topic", lambda: region.logged(1, "query started"))
    # Malformed records come first: they are counted and skipped.
    region.produce([(b"x", b"x", []), (None, b"\xff", [("version", b"1"), ("job", b"../../etc")]), (b"y", b"", [("version", b"\xff")])])
    clip = f"{CLIPS}/clip-10s.mp4"
    plan = region.submit(clip, "a.mp4")
    alone = until("the first job", lambda: region.ended(plan["job"]), 240)
    assert alone["video"]["frames"] == plan["video"]["frames"]
    assert not region.logged(1, "cut done"), "the segments did not come through Kafka"
    assert sum(line["count"] for line in region.logged(1, "malformed records skipped")) == 3

    # The driver is suspended between 20 % and 60 % of a second job.
    ffmpeg("-i", f"{CLIPS}/clip-90s.mp4", "-t", "60", "-c", "copy", tmp_path / "long.mp4")
    plan = region.submit(tmp_path / "long.mp4", "b.mp4")
    job, segments = plan["job"], len(plan["segments"])

    def done():
        return sum(line["job"] == job for line in region.logged(1, "segment done"))

    until("a fifth of the segments", lambda: done() >= segments / 5, 300)
    os.killpg(first.pid, signal.SIGSTOP)
    assert done() <= 0.6 * segments
    # A short clip arrives meanwhile: it does not wait behind the long one.
    short_job = region.submit(clip, "c.mp4")["job"]
    second = region.driver(2)
    short = until("the short job", lambda: region.ended(short_job), 300)
    assert not region.ended(job), "the short clip waited behind the long one"
    os.killpg(first.pid, signal.SIGCONT)
    assert first.wait(120) == 3
    long = until("the long job", lambda: region.ended(job), 600)
    assert json.loads(region.object("stream/checkpoints/2/seeded.json")) == {"from": 1}
    os.killpg(second.pid, signal.SIGTERM)
    assert second.wait(60) == 0

    for result, generation in ((alone, 1), (short, 2), (long, 2)):
        assert (result["state"], result["generation"]) == ("done", generation), result["reason"]
        for output in result["outputs"]:
            assert hashlib.sha256(region.object(output["key"])).hexdigest() == output["sha256"]
    assert [output["sha256"] for output in short["outputs"]] == [output["sha256"] for output in alone["outputs"]]
