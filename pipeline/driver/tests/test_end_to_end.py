"""The real path: Kafka → Spark Structured Streaming → vp-worker on a worker → S3, while workers
come and go, and the driver is suspended and replaced.
"""

import hashlib
import json
import os
import signal
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from fakes import JOB, make_record
from region import DRIVER, Process, Region, wait_until
from vpdriver.kafka.checkpoint import OFFSETS_KEY
from vpdriver.storage import keys
from vpdriver.storage.records import Output

CLIPS = os.path.join(os.environ["VP_COMPONENTS"], "samples")
# The one task of this second application notes each start, and runs until the test lets it end.
OTHER_APPLICATION = """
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
# This is less than the 30 s after which an executor gives up on vp's driver.
DRIVER_PAUSE_S = 20
# After that pause, the task outlasts the first reminder of roles/java/spark/Leaving.java.
REST_OF_TASK_S = 60


@pytest.fixture
def region(tmp_path: Path) -> Iterator[Region]:
    region = Region(tmp_path)
    try:
        region.start()
        yield region
    finally:
        region.stop()


def test_workers_come_and_go_a_suspended_driver_is_replaced_and_the_bytes_stay(
    region: Region, tmp_path: Path
) -> None:
    run_scenario(region, tmp_path, report_within_s=180, leave_within_s=180)


def test_bench_work_is_reported_and_an_idle_worker_leaves_within_seconds(
    region: Region, tmp_path: Path
) -> None:
    run_scenario(region, tmp_path, report_within_s=15, leave_within_s=20)


def test_the_driver_loads_none_of_the_pickles_that_plain_pyspark_loads(tmp_path: Path) -> None:
    python = os.path.join(os.environ["VP_COMPONENTS"], "spark/bin/python")
    environment = os.environ | {
        "PYSPARK_PYTHON": python,
        "PYTHONPATH": DRIVER,
        "SPARK_LOCAL_IP": "127.0.0.1",
        "JDK_JAVA_OPTIONS": f"-Djava.io.tmpdir={tmp_path} -XX:TieredStopAtLevel=1",
    }
    command = [python, f"{DRIVER}/tests/hostile_tasks.py", str(tmp_path)]
    loaded = json.loads(subprocess.check_output(command, env=environment, timeout=600))
    assert loaded == {"pyspark": ["accumulator", "result"], "vp": []}


def test_the_private_api_of_spark_behaves_as_the_driver_expects(tmp_path: Path) -> None:
    region = Region(tmp_path)
    # In place of `vp-worker`, this kills the Python worker once the script has seen its task.
    transcoder = tmp_path / "vp-worker"
    transcoder.write_text(f"#!/bin/sh\ncat '{tmp_path}/release'\nkill -KILL $PPID\n")
    transcoder.chmod(0o755)
    os.mkfifo(tmp_path / "release")
    region.env |= {"VP_TRANSCODER": str(transcoder), "PYTHONPATH": DRIVER}

    try:
        region.start_master()
        worker = region.start_worker(6)
        command = [region.python, f"{DRIVER}/tests/spark_calls.py", region.net, region.components]
        script = region.spawn("script", *command, SPARK_LOCAL_IP=f"{region.net}.11")
        assert script.wait(600) == 0, (tmp_path / "script.log").read_text()

        worker.send_signal(signal.SIGPWR)
        assert worker.wait(180) == 0
    finally:
        region.stop()


def test_a_leaving_worker_finishes_its_task_although_the_driver_pauses(tmp_path: Path) -> None:
    region = Region(tmp_path)
    try:
        region.start_master()
        worker = region.start_worker(6)
        application = start_other_application(region)
        wait_until("the task runs", (tmp_path / "starts").exists)

        os.killpg(application.pid, signal.SIGSTOP)
        worker.send_signal(signal.SIGPWR)
        time.sleep(DRIVER_PAUSE_S)
        os.killpg(application.pid, signal.SIGCONT)
        with pytest.raises(subprocess.TimeoutExpired):
            worker.wait(REST_OF_TASK_S)

        (tmp_path / "end").touch()
        wait_until("the application has its result", (tmp_path / "done").exists)
        assert worker.wait(180) == 0
    finally:
        region.stop()


def test_the_intake_survives_a_hung_python_worker_and_a_frozen_broker(region: Region) -> None:
    def wait_for_log(message: str, count: int) -> None:
        wait_until(message, lambda: len(region.read_log(1, message)) >= count, 400)

    def count_stored_records() -> int:
        """Batches are not counted, because a query's first one may be empty."""
        return sum(line["records"] for line in region.read_log(1, "batch stored"))

    def wait_for_records(count: int) -> None:
        wait_until(f"{count} records are stored", lambda: count_stored_records() >= count, 400)

    region.start_driver(1)
    worker = region.start_worker(6)
    wait_for_log("query started", 1)
    region.produce([make_record(JOB, 0, b"first")])
    wait_for_records(1)

    # Spark reuses this idle process for the next micro-batch.
    search = ["pgrep", "--newest", "--session", str(worker.pid), "--full", "pyspark.daemon"]
    python_worker = int(subprocess.check_output(search))
    os.kill(python_worker, signal.SIGSTOP)
    region.produce([make_record(JOB, 1, b"second")])
    wait_for_records(2)
    assert region.read_log(1, "micro-batch repeated")[-1]["subject"] == f"{region.net}.6"
    wait_until("the hung process ends", lambda: not os.path.exists(f"/proc/{python_worker}"))

    for _ in range(2):
        starts = len(region.read_log(1, "query started"))
        region.broker.send_signal(signal.SIGSTOP)
        wait_for_log("query ended", len(region.read_log(1, "query ended")) + 1)
        region.broker.send_signal(signal.SIGCONT)
        wait_for_log("query started", starts + 1)

    region.produce([make_record(JOB, 2, b"third")])
    wait_for_records(3)
    for line in region.read_log(1, "query ended"):
        assert "TimeoutException" in line["cause"]
        assert "runId" not in line["cause"]


def test_the_workers_index_and_plan_a_large_transport_stream(
    region: Region, tmp_path: Path
) -> None:
    # Null packets pad the clip to 300 MB, which is more than `ingest` scans.
    clip = str(tmp_path / "large.ts")
    arguments = ["-i", f"{CLIPS}/clip-60s.mp4", "-c", "copy", "-muxrate", "40M", clip]
    subprocess.check_call(["ffmpeg", "-nostdin", "-v", "error", *arguments])
    region.start_driver(1)
    region.start_worker(6)
    job, tasks = region.submit(clip, "large.ts", "360p")
    os.remove(clip)
    assert not tasks["chunks"]

    wait_until("the job", lambda: region.read_final_result(job), 400)
    verify_result(region, job, generation=1)
    done = {line["task"] for line in region.read_log(1, "task done")}
    assert {"index-00004", "plan", "video-00004"} <= done
    assert not region.read_log(1, "falling back to an unchunked transcode")
    assert json.loads(region.read_object(keys.plan(job)))["duration_s"] == pytest.approx(60, abs=1)

    # A worker also plans a small video whose trial decides that it is copied.
    job, tasks = region.submit(f"{CLIPS}/bigbuckbunny.mp4", "small.mp4", "web")
    assert not tasks["chunks"]
    result = wait_until("the copy", lambda: region.read_final_result(job), 400)
    assert "720p is copied" in result["tracks"][0]["decisions"][0]


def test_a_corrupt_record_is_skipped_and_later_ones_are_read(region: Region) -> None:
    region.start_driver(1)
    wait_until("the query runs", lambda: region.read_log(1, "query started"))
    for number, value in enumerate([b"first", b"second", b"third"]):
        region.produce([make_record(JOB, number, value)])

    # No record is read before there is a worker.
    segments = Path(region.directory).glob("kafka/video-blocks-*/*.log")
    [segment] = [path for path in segments if b"third" in path.read_bytes()]
    with segment.open("r+b") as file:
        file.seek(segment.read_bytes().index(b"second"))
        file.write(b"S")

    def count_stored() -> int:
        return sum(line["records"] for line in region.read_log(1, "batch stored"))

    region.start_worker(6)
    wait_until("the other two are stored", lambda: count_stored() == 2)
    [event] = region.read_log(1, "corrupt records skipped")
    assert event["subject"] == segment.parent.name

    region.produce([make_record(JOB, 3, b"fourth")])
    wait_until("a later record is stored", lambda: count_stored() == 3)


def run_scenario(
    region: Region, tmp_path: Path, report_within_s: float, leave_within_s: float
) -> None:
    first_driver = region.start_driver(1)
    worker, first_job = scale_up_from_zero(region, report_within_s)
    second_driver, short_job, long_job = replace_suspended_driver(region, first_driver)
    moved_job = replace_busy_worker(region, tmp_path, worker, leave_within_s)
    replace_master(region, second_driver)

    first_hashes = verify_result(region, first_job, generation=1)
    assert first_hashes
    assert verify_result(region, moved_job, generation=2) == first_hashes
    verify_result(region, short_job, generation=2)
    verify_result(region, long_job, generation=2)

    done = region.read_log(1, "task done") + region.read_log(2, "task done")
    assert {line["upload_bytes"] for line in done} == {0}, "the video did not come through Kafka"
    for generation in (1, 2):
        assert not region.read_log(generation, "falling back to an unchunked transcode")


def scale_up_from_zero(region: Region, report_within_s: float) -> tuple[Process, str]:
    """Runs a job that arrives before any worker and loses one task. Returns worker and job."""
    wait_until("the first driver reads the topic", lambda: region.read_log(1, "query started"))
    wait_until("it is healthy without workers", lambda: region.read_facts(1).get("tasks") == "0")

    # Malformed records come first: they are counted and skipped.
    region.produce([(b"x", b"x", []), (None, b"\xff", [("block", b"0")]), (b"../../etc", b"", [])])
    job, tasks = region.submit(f"{CLIPS}/clip-60s.mp4", "a.mp4", "360p")
    chunks = len(tasks["chunks"])
    assert chunks > 2
    wait_until(
        "the work is reported",
        lambda: region.read_facts(1)["tasks"] == str(chunks),
        report_within_s,
    )
    assert int(region.read_facts(1)["work_s"]) >= chunks
    with region.barrier.hold(after_tasks=0):
        worker = region.start_worker(6)
        wait_until(
            "the worker is busy", lambda: region.read_facts(1)["busy"] == f"{region.net}.6=2:{job}"
        )
        region.barrier.kill.touch()
    result = wait_until("the first job", lambda: region.read_final_result(job), 240)
    [lost] = result["failed_attempts"]
    assert lost["attempt"] == 1
    assert lost["worker"] == f"{region.net}.6"
    assert sum(line["count"] for line in region.read_log(1, "malformed records skipped")) == 3
    return worker, job


def start_other_application(region: Region) -> Process:
    master = f"spark://{region.net}.5:7077"
    command = [region.python, "-c", OTHER_APPLICATION, master, region.directory]
    return region.spawn("other", *command, SPARK_LOCAL_IP=f"{region.net}.8")


def replace_suspended_driver(region: Region, first_driver: Process) -> tuple[Process, str, str]:
    """Suspends the driver between 20 % and 60 % of a job, and starts the other application.

    Returns the new driver, a short job and the interrupted job.
    """
    with region.barrier.hold(after_tasks=5):
        job, tasks = region.submit(f"{CLIPS}/clip-90s.mp4", "b.mp4", "web")
        wait_until("five chunks are done", lambda: count_done_tasks(region, 1, job) >= 5, 300)
        os.killpg(first_driver.pid, signal.SIGSTOP)
    assert 0.2 <= count_done_tasks(region, 1, job) / len(tasks["chunks"]) <= 0.6

    # A short clip arrives meanwhile: it does not wait behind the long one.
    short_job, tasks = region.submit(f"{CLIPS}/clip-10s.mp4", "c.mp4", "360p")
    assert not tasks["chunks"]
    second_driver = region.start_driver(2)
    wait_until("the short job", lambda: region.read_final_result(short_job), 300)
    assert not region.read_final_result(job), "the short clip waited behind the long one"

    start_other_application(region)
    os.killpg(first_driver.pid, signal.SIGCONT)
    assert first_driver.wait(120) == 3
    wait_until("the long job", lambda: region.read_final_result(job), 600)
    assert any(json.loads(region.read_object(OFFSETS_KEY))["offsets"])
    return second_driver, short_job, job


def replace_busy_worker(
    region: Region, tmp_path: Path, worker: Process, leave_within_s: float
) -> str:
    """Decommissions a worker that runs tasks of both applications. Returns the job that moves."""
    wait_until("the other application runs beside the driver", (tmp_path / "starts").exists)
    with region.barrier.hold(after_tasks=1):
        moved_job, _ = region.submit(f"{CLIPS}/clip-60s.mp4", "d.mp4", "360p")
        wait_until("a task is done", lambda: count_done_tasks(region, 2, moved_job))
        wait_until("tasks run", lambda: region.read_facts(2)["busy"].startswith(f"{region.net}.6="))
        worker.send_signal(signal.SIGPWR)
        new_worker = region.start_worker(7)
        wait_until(
            "the new worker has work", lambda: f"{region.net}.7=" in region.read_facts(2)["busy"]
        )
    wait_until("the job of two workers", lambda: region.read_final_result(moved_job))
    assert worker.poll() is None
    (tmp_path / "end").touch()
    assert worker.wait(180) == 0
    wait_until("the other application has its result", (tmp_path / "done").exists)
    assert (tmp_path / "starts").read_text() == "x"

    lines = (tmp_path / "driver-2.log").read_text(errors="replace").splitlines()
    # Spark also logs the cancelled copy of a slow task as lost.
    assert not [line for line in lines if "Lost task" in line and "TaskKilled" not in line]
    assert not region.read_log(2, "task failed")
    wait_until("no work is left", lambda: region.read_facts(2)["tasks"] == "0")
    new_worker.send_signal(signal.SIGPWR)
    assert new_worker.wait(leave_within_s) == 0, "an idle worker leaves"
    return moved_job


def replace_master(region: Region, second_driver: Process) -> None:
    """A new master does not know the driver, which must exit so that the agent restarts it."""
    region.master.kill()
    region.master.wait()
    region.start_master()
    assert second_driver.wait(180) == 1
    assert "does not list" in region.read_log(2, "driver failed")[0]["cause"]
    third_driver = region.start_driver(3)
    wait_until("the third driver works", lambda: region.read_facts(3))
    os.killpg(third_driver.pid, signal.SIGTERM)
    assert third_driver.wait(180) == 0


def count_done_tasks(region: Region, generation: int, job: str) -> int:
    return sum(line["job"] == job for line in region.read_log(generation, "task done"))


def verify_result(region: Region, job: str, generation: int) -> list[str]:
    """Checks that this generation has finished the job, and returns the hashes of its outputs."""
    result = region.read_final_result(job)
    assert (result["state"], result["generation"]) == ("done", generation), result["reason"]
    for output in result["outputs"]:
        assert hash_output(region.read_object(output["key"]), output) == output["sha256"]
    return [output["sha256"] for output in result["outputs"]]


def hash_output(data: bytes, output: Output) -> str:
    if size := output.get("part_bytes"):
        parts = (data[offset : offset + size] for offset in range(0, len(data), size))
        data = "".join(hashlib.sha256(part).hexdigest() for part in parts).encode()
    return hashlib.sha256(data).hexdigest()
