"""The real path: Kafka → Spark Structured Streaming → ffmpeg on a worker → S3, while workers come
and go, and the driver is suspended and replaced.
"""

import hashlib
import json
import os
import signal

import pytest

from cutting import ffmpeg
from region import Region, until

CLIPS = os.path.join(os.environ["VP_COMPONENTS"], "samples")
# Another application. Its one task notes each start, and runs until the test lets it end.
OTHER = """
import os, sys, time
from pyspark import SparkContext

def task(folder):
    with open(f"{folder}/starts", "a") as starts:
        starts.write("x")
    while not os.path.exists(f"{folder}/end"):
        time.sleep(0.05)

SparkContext(sys.argv[1], "other").parallelize([sys.argv[2]], 1).foreach(task)
open(f"{sys.argv[2]}/done", "w").close()
time.sleep(600)
"""


@pytest.fixture
def region(tmp_path):
    region = Region(tmp_path)
    try:
        region.start()
        yield region
    finally:
        region.stop()


def test_workers_come_and_go_a_suspended_driver_is_replaced_and_the_bytes_stay(region, tmp_path):
    first = region.driver(1)
    until("the first driver reads the topic", lambda: region.logged(1, "query started"))
    until("it is healthy without workers", lambda: region.facts(1).get("tasks") == "0")
    # Malformed records come first: they are counted and skipped.
    region.produce(
        [
            (b"x", b"x", []),
            (None, b"\xff", [("version", b"1"), ("job", b"../../etc")]),
            (b"y", b"", [("version", b"\xff")]),
        ]
    )
    clip = f"{CLIPS}/clip-10s.mp4"
    plan = region.submit(clip, "a.mp4")
    tasks = str(len(plan["segments"]) + 1)
    until("the driver reports the work", lambda: region.facts(1)["tasks"] == tasks, 10)
    assert int(region.facts(1)["work_s"]) >= int(tasks)
    leaver = region.worker(6)
    until("the worker is busy", lambda: region.facts(1)["busy"] == f"{region.net}.6=2")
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
    arguments = (f"spark://{region.net}.5:7077", str(tmp_path))
    region.spawn("other", region.python, "-c", OTHER, *arguments, SPARK_LOCAL_IP=f"{region.net}.8")
    os.killpg(first.pid, signal.SIGCONT)
    assert first.wait(120) == 3
    long = until("the long job", lambda: region.ended(job), 600)
    assert json.loads(region.object("stream/checkpoints/2/seeded.json")) == {"from": 1}

    # The worker leaves while it runs tasks of both applications. A new one takes the rest.
    until("the other application runs beside the driver", (tmp_path / "starts").exists)
    moved_job = region.submit(clip, "d.mp4")["job"]
    until("the sound is done", lambda: region.logged(2, "sound done")[-1]["job"] == moved_job)
    until("segments run", lambda: region.facts(2)["busy"].startswith(f"{region.net}.6="))
    leaver.send_signal(signal.SIGPWR)
    added = region.worker(7)
    until("the new worker has work", lambda: f"{region.net}.7=" in region.facts(2)["busy"])
    moved = until("the job of two workers", lambda: region.ended(moved_job))
    assert leaver.poll() is None
    (tmp_path / "end").touch()
    assert leaver.wait(60) == 0
    until("the other application has its result", (tmp_path / "done").exists)
    assert (tmp_path / "starts").read_text() == "x"
    assert "Lost task" not in (tmp_path / "driver-2.log").read_text(errors="replace")
    assert not region.logged(2, "task failed")
    until("no work is left", lambda: region.facts(2)["tasks"] == "0")
    added.send_signal(signal.SIGPWR)
    assert added.wait(20) == 0, "an idle worker leaves at once"

    # A new master does not know the driver. The driver must exit, so that the agent restarts it.
    region.master.kill()
    region.master.wait()
    region.start_master()
    assert second.wait(60) == 1
    assert "does not list" in region.logged(2, "driver failed")[0]["cause"]
    third = region.driver(3)
    until("the third driver works", lambda: region.facts(3))
    os.killpg(third.pid, signal.SIGTERM)
    assert third.wait(60) == 0

    for result, generation in ((alone, 1), (short, 2), (long, 2), (moved, 2)):
        assert (result["state"], result["generation"]) == ("done", generation), result["reason"]
        for output in result["outputs"]:
            assert hashlib.sha256(region.object(output["key"])).hexdigest() == output["sha256"]
    hashes = [[output["sha256"] for output in one["outputs"]] for one in (alone, short, moved)]
    assert hashes[0] == hashes[1] == hashes[2]
