"""Measures one video on many cores, with real Kafka, Spark, driver, `vp-worker` and S3, and with
simulated encoders.

The region transcodes a twin of the video (inputs.py). In place of each ffmpeg, stand-in.c writes
the twin's outputs, and takes the time that a task of that duration took on real 1080p.
"""

import contextlib
import http.client
import itertools
import json
import math
import os
import re
import shutil
import statistics
import sys
import tempfile
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import inputs
import tasks
from chart import speed_up_chart
from common import (
    HERE,
    HOUR_S,
    cached,
    cached_value,
    digest,
    minutes,
    note,
    row,
    table,
    timed,
    until,
)
from region import SMALL, SMALL_TYPE, Region, start

TARGETS = {8: 3.6, 32: 13, 128: 35}
# By their cores. More than 16 cores are several of the largest type.
TYPES = {2: SMALL_TYPE, 4: "c6i.xlarge", 8: "c6i.2xlarge", 16: "c6i.4xlarge"}
# Assumed for S3 on AWS. A task makes six requests, one after another.
S3_BYTES_PER_S, LATENCIES_S = 90e6, 6 * 0.015
PART_BYTES = 32 << 20
# A part is read, hashed and written. 0.3 s is TASK_OVERHEAD_S of pipeline/media.
PART_S = 2 * PART_BYTES / S3_BYTES_PER_S + PART_BYTES / 400e6 + LATENCIES_S + 0.3
COMPLETE_S = 1.0
# That of an instance.
PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
MOST_HOST_CPU, MOST_ERROR = 0.7, 0.1
NOTES = f"""
The encoders are **simulated**. Time is from the end of the upload until the job is closed, with
warm workers. Each worker has one executor for all its cores; in a real cluster each two cores have
one. The times of the tasks and of the one ffmpeg were taken beside the idle region, and the latter
is multiplied up to the video's duration. Each task also waits {LATENCIES_S:.2f} s for S3, and for
its real bytes at {S3_BYTES_PER_S / 1e6:.0f} MB/s. The tasks that copy the result are an estimate:
{PART_S:.1f} s for each 32 MiB on all cores, and {COMPLETE_S:.0f} s to complete the file. Absent:
S3's latency for `ingest`, the driver and `publish`, and limits of network and memory bandwidth.
"""


def replace(file: Path, pattern: str, new: str) -> None:
    text, count = re.subn(pattern, lambda _: new, file.read_text(), flags=re.MULTILINE)
    if count != 1:
        sys.exit(f"bench: {file.name} has {count} matches of {pattern}; adapt speed_up.py")
    file.write_text(text)


def adapt(clone: Path, prefix: Path) -> None:
    """The workers look for ffmpeg in PREFIX/bin first. And 64 JVMs do not fit into one machine: by
    default an executor takes all cores of its worker.
    """
    role = clone / "roles/spark-worker/role.yaml"
    replace(role, r"^environment:$", f'environment:\n  PATH: "{prefix}/bin:{PATH}"')
    replace(role, r'(?<="--cores"\n  - ).*', '"{{ node.vcpus }}"')
    replace(clone / "pipeline/driver/vpdriver/session.py", r'"spark.executor.cores": .*', "")


def add_durations(runs: list[dict], duration_s: int) -> Iterator[tuple[str, float, dict]]:
    """Each run with its kind, and the seconds of video that it transcodes."""
    for kind, group in itertools.groupby(runs, lambda run: run["task"].split("-")[0]):
        own = list(group)
        for run, end_s in zip(own, [*(run["start_s"] for run in own[1:]), duration_s], strict=True):
            yield kind, 1 if kind == "assemble" else round(end_s - run["start_s"], 1), run


def choose_times(real: list[dict], real_s: int, twin: list[dict], twin_s: int) -> dict[str, float]:
    """The seconds of each run of the twin. Real runs of the nearest duration are used in turn."""
    known = list(add_durations(real, real_s))
    times, turns = {}, Counter[tuple[str, float]]()
    for kind, duration_s, run in add_durations(twin, twin_s):
        _, nearest_s = min((abs(at - duration_s), at) for other, at, _ in known if other == kind)
        models = [model for *found, model in known if found == [kind, nearest_s]]
        model = models[turns[kind, nearest_s] % len(models)]
        turns[kind, nearest_s] += 1
        seconds = model["seconds"] + model["bytes"] / S3_BYTES_PER_S
        times[run["key"]] = seconds * duration_s / nearest_s + LATENCIES_S
    return times


class Simulation:
    def __init__(self, region: Region, prefix: Path, record_s: int) -> None:
        self.region, self.prefix, self.record_s = region, prefix, record_s
        self.type = SMALL_TYPE
        self.real = tasks.recording(record_s, is_twin=False)[0]["runs"]
        twin = tasks.recording(record_s, is_twin=True)[0]["runs"]
        ours, theirs = ([(run["task"], run["start_s"]) for run in one] for one in (self.real, twin))
        if ours != theirs:
            sys.exit("bench: the twin has other tasks than the real video")

    def count_cores(self) -> int:
        """Those that Spark's master has given to executors."""
        for address in re.findall(r"([\d.]+):\d+", self.region.environment["SPARK_MASTER_URL"]):
            connection = http.client.HTTPConnection(address, 8080, timeout=10)
            with contextlib.suppress(OSError, ValueError), contextlib.closing(connection):
                connection.request("GET", "/json/")
                if (state := json.load(connection.getresponse()))["status"] == "ALIVE":
                    return state["coresused"]
        return 0

    def provide(self, cores: int) -> None:
        each = min(cores, 16)
        note(f"providing {cores // each} × {TYPES[each]}")
        if self.type != TYPES[each]:
            self.region.scale_workers(1, 1)
            self.region.run("resize", "workers", "--type", TYPES[each])
            self.type = TYPES[each]
        self.region.scale_workers(cores // each, cores // each)
        until(f"Spark uses {cores} cores", lambda: self.count_cores() == cores, 300, every_s=1)

    def set_times(self, times: dict[str, float]) -> None:
        for key, seconds in times.items():
            (self.prefix / "lib" / f"{key}.run").write_text(f"{seconds:f}\n")

    def warm(self, twin: Path, cores: int, keys: list[str]) -> None:
        """Runs a task on each core at once, so that each has its Python and its `vp-worker`."""
        note("warming the workers")
        self.set_times(dict.fromkeys(keys, max(1, cores / 6)))
        job = self.region.submit(twin)

        def is_warm() -> bool:
            result = self.region.record(job, "result")
            if result.get("state") == "failed":
                self.check(job)
                sys.exit(f"bench: job {job} has failed: {result['reason']}")
            return result.get("state") == "done" or result.get("chunks", "").count("1") >= cores

        until("each core has run a task", is_warm, 600)
        self.region.discard(job)

    def check(self, job: str) -> list[dict]:
        """Returns what the driver has logged about a job, unless the job has left its chunks."""
        lines = [line for line in self.region.driver_log() if line.get("job") == job]
        for line in lines:
            if line["message"] == "falling back to an unchunked transcode":
                sys.exit(f"bench: {line['task']} has failed: {line['cause']}")
        return lines

    def transcode(self, source: Path) -> dict[str, float]:
        region = self.region
        job = region.submit(source)
        wall_s, cpu_s = timed(region.finish, job, 4 * HOUR_S)
        total_s, lines = region.finish(job), self.check(job)
        zero_s = region.record(job, "submitted")["submitted_unix_ms"] / 1000
        done = [line for line in lines if line["message"] == "task done"]
        chunks = [line for line in done if line["task"].startswith(("video-", "audio-"))]
        ends_s = [line["time_unix_ms"] / 1000 - zero_s for line in chunks]
        region.discard(job)
        return {
            "total_s": total_s,
            "before_s": min(
                end - line["elapsed_s"] for end, line in zip(ends_s, chunks, strict=True)
            ),
            "after_s": total_s - max(ends_s),
            "host": cpu_s / wall_s / (os.cpu_count() or 1),
            "spark_s": statistics.mean(line["elapsed_s"] - line["spent_s"] for line in chunks),
            "extra": sum(line["message"] in ("task failed", "task duplicated") for line in lines),
        }

    def transcode_really(self) -> dict[str, float]:
        self.provide(2)
        self.region.transcode_clip()
        return self.transcode(inputs.large(self.record_s))

    def replay(self, cores: int, duration_s: int) -> dict[str, float]:
        twin = inputs.large(duration_s, is_twin=True)
        recording, outputs = tasks.recording(duration_s, is_twin=True)
        times = choose_times(self.real, self.record_s, recording["runs"], duration_s)
        self.provide(cores)
        shutil.copytree(outputs, self.prefix / "lib")
        tasks.compile_stand_in(self.prefix / "bin/ffmpeg")
        self.warm(twin, cores, list(times))
        self.set_times(times)
        note(f"replaying on {cores} cores, for at least {sum(times.values()) / cores:.0f} s")
        measured = self.transcode(twin)
        (self.prefix / "bin/ffmpeg").unlink()
        shutil.rmtree(self.prefix / "lib")
        result_bytes = sum(run["result_bytes"] for run in self.real) * duration_s / self.record_s
        parts = math.ceil(result_bytes / PART_BYTES)
        parts_s = math.ceil(parts / cores) * PART_S + COMPLETE_S if parts > 1 else 0
        return measured | {"parts_s": parts_s, "total_s": measured["total_s"] + parts_s}


def time_ffmpeg(duration_s: int) -> float:
    with tempfile.TemporaryDirectory() as directory:
        return timed(inputs.plain_ffmpeg, inputs.large(duration_s), Path(directory))[0]


def report(simulation: Simulation, replays: list[tuple[int, int]]) -> None:
    record_s = simulation.record_s
    key = digest(tasks.key(), HERE / "pipeline/driver/vpdriver", Path(__file__), simulation.real)
    # With the key of the recording, because the speed of a machine changes between days.
    plain_s = cached_value("one-ffmpeg", digest(simulation.real), lambda: time_ffmpeg(record_s))
    real_s = cached_value("real-run", key, simulation.transcode_really)["total_s"]
    replayed_s = cached_value("calibration", key, lambda: simulation.replay(2, record_s))["total_s"]
    error = replayed_s / real_s - 1
    is_calibrated = abs(error) <= MOST_ERROR
    table("calibration on 2 cores", "one ffmpeg", "real run", "replay", "error", "target")
    times = (f"{seconds:.1f} s" for seconds in (plain_s, real_s, replayed_s))
    target = "≤ 10 %" if is_calibrated else "≤ 10 %, **missed**"
    row(f"{minutes(record_s)} of 1080p", *times, f"{error:+.1%}", target)
    # The chart also has the points of earlier calls.
    points = cached("points", key, lambda _: None)
    columns = """cores (simulated), 1080p, one ffmpeg, vp, speed-up, target, before the first task,
        after the last chunk, parts (estimate), Spark for each task, repeated tasks, host CPU"""
    table(*re.split(r",\s+", columns))
    for cores, duration_s in replays:
        run, one_s = simulation.replay(cores, duration_s), plain_s * duration_s / record_s
        factor, is_bound = one_s / run["total_s"], run["host"] > MOST_HOST_CPU
        label = f"{'≥ ' if is_bound else ''}{factor:.1f}×"
        row(
            cores,
            minutes(duration_s),
            f"{one_s:.0f} s",
            f"{run['total_s']:.1f} s",
            label + ("" if is_calibrated else ", **not calibrated**"),
            f"≥ {TARGETS[cores]}×" if cores in TARGETS else "",
            *(f"{run[name]:.1f} s" for name in ("before_s", "after_s", "parts_s")),
            f"{run['spark_s']:.2f} s",
            run["extra"],
            f"{run['host']:.0%}" + (": the speed-up is only a lower bound" if is_bound else ""),
        )
        label += "" if duration_s == HOUR_S else f" ({minutes(duration_s)})"
        (points / str(cores)).write_text(json.dumps([cores, factor, label]))
        drawn = sorted(json.loads(file.read_text()) for file in points.iterdir())
        chart = speed_up_chart(drawn, TARGETS, is_calibrated)
        (HERE / "docs/images/speed-up.svg").write_text(chart)
    print(NOTES, flush=True)


def measure(replays: list[tuple[int, int]], record_s: int) -> None:
    """`replays`: the cores and the seconds of video of each."""
    # Before the region, which would take a share of the processors.
    inputs.large(record_s)
    for duration_s in sorted({record_s, *(duration_s for _, duration_s in replays)}):
        tasks.recording(duration_s, is_twin=True)
    with tempfile.TemporaryDirectory(prefix="vp-stand-in-") as name:
        prefix = Path(name)
        # The sandbox runs ffmpeg as `nobody`.
        prefix.chmod(0o755)
        (prefix / "bin").mkdir()
        with start(*SMALL, change=lambda clone: adapt(clone, prefix)) as region:
            # The JVMs of a new region are busy until they have had a job.
            region.transcode_clip()
            report(Simulation(region, prefix, record_s), replays)
