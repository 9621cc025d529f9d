"""The real path: Kafka → Spark Structured Streaming → vp-worker on a worker → S3, while workers
come and go, and the driver is suspended and replaced.
"""

import hashlib
import json
import os
import signal

import pytest

from region import Region, until

CLIPS = os.path.join(os.environ["VP_COMPONENTS"], "samples")
# Another application. Its one task notes each start, and runs until the test lets it end.
OTHER = """
import os, sys, time
from pyspark import SparkContext

def task(directory):
    with open(f"{directory}/starts", "a") as starts:
        starts.write("x")
    while not os.path.exists(f"{directory}/end"):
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
    run_scenario(region, tmp_path, report_within_s=180, leave_within_s=180)


def test_bench_work_is_reported_and_an_idle_worker_leaves_within_seconds(region, tmp_path):
    run_scenario(region, tmp_path, report_within_s=15, leave_within_s=20)


def run_scenario(region, tmp_path, report_within_s, leave_within_s):
    first = region.driver(1)
    until("the first driver reads the topic", lambda: region.logged(1, "query started"))
    until("it is healthy without workers", lambda: region.facts(1).get("tasks") == "0")
    # Malformed records come first: they are counted and skipped.
    region.produce([(b"x", b"x", []), (None, b"\xff", [("block", b"0")]), (b"../../etc", b"", [])])
    clip = f"{CLIPS}/clip-60s.mp4"
    job, tasks = region.submit(clip, "a.mp4", "360p")
    ranges = len(tasks["ranges"])
    assert ranges > 2
    until("the work is reported", lambda: region.facts(1)["tasks"] == str(ranges), report_within_s)
    assert int(region.facts(1)["work_s"]) >= ranges
    with region.barrier.holding(after_tasks=0):
        leaver = region.worker(6)
        until("the worker is busy", lambda: region.facts(1)["busy"] == f"{region.net}.6=2")
        region.barrier.kill.touch()
    alone = until("the first job", lambda: region.ended(job), 240)
    [lost] = alone["failed_attempts"]
    assert (lost["attempt"], lost["worker"]) == (1, f"{region.net}.6")
    assert sum(line["count"] for line in region.logged(1, "malformed records skipped")) == 3

    def count_done(generation, job):
        return sum(line["job"] == job for line in region.logged(generation, "task done"))

    # The driver is suspended between 20 % and 60 % of a second job.
    with region.barrier.holding(after_tasks=5):
        job, tasks = region.submit(f"{CLIPS}/clip-90s.mp4", "b.mp4", "web")
        until("five ranges are done", lambda: count_done(1, job) >= 5, 300)
        os.killpg(first.pid, signal.SIGSTOP)
    assert 0.2 <= count_done(1, job) / len(tasks["ranges"]) <= 0.6
    # A short clip arrives meanwhile: it does not wait behind the long one.
    short_job, tasks = region.submit(f"{CLIPS}/clip-10s.mp4", "c.mp4", "360p")
    assert not tasks["ranges"]
    second = region.driver(2)
    short = until("the short job", lambda: region.ended(short_job), 300)
    assert not region.ended(job), "the short clip waited behind the long one"
    arguments = (f"spark://{region.net}.5:7077", str(tmp_path))
    region.spawn("other", region.python, "-c", OTHER, *arguments, SPARK_LOCAL_IP=f"{region.net}.8")
    os.killpg(first.pid, signal.SIGCONT)
    assert first.wait(120) == 3
    long = until("the long job", lambda: region.ended(job), 600)
    assert json.loads(region.object("driver/checkpoints/2/seeded.json")) == {"from": 1}

    # The worker leaves while it runs tasks of both applications. A new one takes the rest.
    until("the other application runs beside the driver", (tmp_path / "starts").exists)
    with region.barrier.holding(after_tasks=1):
        moved_job, _ = region.submit(clip, "d.mp4", "360p")
        until("a task is done", lambda: count_done(2, moved_job))
        until("tasks run", lambda: region.facts(2)["busy"].startswith(f"{region.net}.6="))
        leaver.send_signal(signal.SIGPWR)
        added = region.worker(7)
        until("the new worker has work", lambda: f"{region.net}.7=" in region.facts(2)["busy"])
    moved = until("the job of two workers", lambda: region.ended(moved_job))
    assert leaver.poll() is None
    (tmp_path / "end").touch()
    assert leaver.wait(180) == 0
    until("the other application has its result", (tmp_path / "done").exists)
    assert (tmp_path / "starts").read_text() == "x"
    lines = (tmp_path / "driver-2.log").read_text(errors="replace").splitlines()
    # Spark also logs the cancelled copy of a slow task as lost.
    assert not [line for line in lines if "Lost task" in line and "TaskKilled" not in line]
    assert not region.logged(2, "task failed")
    until("no work is left", lambda: region.facts(2)["tasks"] == "0")
    added.send_signal(signal.SIGPWR)
    assert added.wait(leave_within_s) == 0, "an idle worker leaves"

    # A new master does not know the driver. The driver must exit, so that the agent restarts it.
    region.master.kill()
    region.master.wait()
    region.start_master()
    assert second.wait(180) == 1
    assert "does not list" in region.logged(2, "driver failed")[0]["cause"]
    third = region.driver(3)
    until("the third driver works", lambda: region.facts(3))
    os.killpg(third.pid, signal.SIGTERM)
    assert third.wait(180) == 0

    for result, generation in ((alone, 1), (short, 2), (long, 2), (moved, 2)):
        assert (result["state"], result["generation"]) == ("done", generation), result["reason"]
        for output in result["outputs"]:
            assert hash_output(region.object(output["key"]), output) == output["sha256"]
    hashes = [[output["sha256"] for output in one["outputs"]] for one in (alone, moved)]
    assert hashes[0] and hashes[0] == hashes[1]
    done = region.logged(1, "task done") + region.logged(2, "task done")
    assert {line["upload_bytes"] for line in done} == {0}, "the video did not come through Kafka"
    for generation in (1, 2):
        assert not region.logged(generation, "transcoding the job as a whole")


def hash_output(data, output):
    if size := output.get("part_bytes"):
        parts = (data[offset : offset + size] for offset in range(0, len(data), size))
        data = "".join(hashlib.sha256(part).hexdigest() for part in parts).encode()
    return hashlib.sha256(data).hexdigest()
