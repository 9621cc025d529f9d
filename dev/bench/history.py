"""Measures whether finished jobs make a clip slower, and counts the requests of an idle cluster."""

import collections
import hashlib
import os
import re
import shutil
import statistics
import subprocess
import time

from common import note, row, spread, table, until
from region import CLIP, Region

JOBS = 100_000
# So many of the newest have records with their own ids, because a list may read them.
READABLE = 1000
# ext4 allows 65,000 links to a file, and each job has two markers.
JOBS_PER_TEMPLATE = 25_000
# See `Submitted::markers` in pipeline/jobs.
LAST_UNIX_MS = 9_999_999_999_999


def add_jobs(region: Region, model: str) -> None:
    """Writes the records and markers of older copies of a job into S3's directory; no results."""
    results, submitted = region.results, region.record(model, "submitted")
    records = {path.name: path.read_text() for path in (results / "jobs" / model).glob("*.json")}
    owned = results / "owners" / submitted["key"].split("/")[0]
    for number in range(JOBS):
        if number % JOBS_PER_TEMPLATE == 0:
            note(f"{number} of {JOBS} finished jobs are written")
            template = region.state / "tmp" / f"job-{number}"
            shutil.copytree(results / "jobs" / model, template)
            shutil.copy2(next((results / "newest").glob(f"*-{model}")), template / "marker")
        # Readers take a job for damaged unless its id is derived from its upload.
        key = f"{submitted['key']}-{number}"
        fields = [submitted["bucket"], key, submitted["etag"], submitted["recipe"]]
        job = hashlib.sha256("\0".join(fields).encode()).hexdigest()[:20]
        os.mkdir(directory := f"{results}/jobs/{job}")
        for name, text in records.items():
            if number < READABLE:
                with open(shutil.copy2(template / name, directory), "w") as file:
                    file.write(text.replace(model, job).replace(submitted["key"], key))
            else:
                os.link(f"{template}/{name}", f"{directory}/{name}")
        rank = LAST_UNIX_MS - submitted["submitted_unix_ms"] + 1000 * (number + 1)
        os.link(f"{template}/marker", f"{results}/newest/{rank}-{job}")
        os.link(f"{template}/marker", f"{owned}/{rank}-{job}-{submitted['size']}")
    os.sync()


def restart_ms(region: Region) -> tuple[float, float]:
    """Moves the driver. Returns the time until it has its Spark session, which is when it begins to
    look for jobs, and that of a clip that is submitted then.
    """
    region.settle()
    begun_ms = time.time() * 1000

    def find_session() -> list[int]:
        lines = (line for line in region.driver_log() if line["message"] == "spark context started")
        return [line["time_unix_ms"] for line in lines if line["time_unix_ms"] > begun_ms]

    with subprocess.Popen([*region.vpctl, "move", "driver-1"], stdout=subprocess.DEVNULL) as move:
        try:
            started_ms = until("the new driver has started", find_session, 180)[0]
            return started_ms - begun_ms, region.transcode_clip() * 1000
        finally:
            move.terminate()


def clips_ms(region: Region, turns: int) -> list[tuple[float, ...]]:
    """Each warm clip follows a restart and its clip, so that the JVMs are equally warm."""
    times = []
    for _ in range(turns):
        start_ms, first_ms = restart_ms(region)
        times.append((region.transcode_clip() * 1000, first_ms, start_ms))
        note("warm, after a restart, start: " + ", ".join(f"{ms / 1000:.1f} s" for ms in times[-1]))
    return list(zip(*times, strict=True))


def count_requests(region: Region) -> collections.Counter[str]:
    """Of one minute, by method and first part of the key. versitygw logs each one."""
    note("counting requests to S3 for a minute")
    with open(region.state / "logs/s3.log") as log:
        log.seek(0, os.SEEK_END)
        time.sleep(60)
        lines = [line.split("|") for line in log if "| vgw |" in line]
    kinds: collections.Counter[str] = collections.Counter()
    for _, _, _, _, _, method, path, *rest in lines:
        listed = re.search(r"prefix=([\w.-]*)", rest[-1])
        key = "".join(path.strip().split("/")[2:3])
        kinds[f"LIST {listed[1]}" if listed else f"{method.strip()} {key}"] += 1
    return kinds


def measure(region: Region, turns: int) -> None:
    region.finish(model := region.submit(CLIP))
    without = clips_ms(region, turns)
    add_jobs(region, model)
    region.settle()
    requests = count_requests(region)
    table(f"idle, with {JOBS:,} finished jobs", "measured", "target")
    kinds = ", ".join(f"{count} {kind}" for kind, count in requests.most_common())
    row("requests to S3 in a minute", f"{requests.total()}: {kinds}", "< 30")
    titles = ("a clip", "a clip right after a restart of the driver", "the restart before it")
    rows = zip(titles, without, clips_ms(region, turns), ("≤ 2 s", "≤ 2 s", ""), strict=True)
    table("history", "only a few jobs", f"{JOBS:,} finished jobs", "difference", "target")
    for title, few, many, target in rows:
        more_s = (statistics.median(many) - statistics.median(few)) / 1000
        row(title, spread(few), spread(many), f"{more_s:+.1f} s", target)
