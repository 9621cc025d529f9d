"""Checks that vp does not take a busy node for a faulty one."""

import contextlib
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import soak
from common import note
from region import CLIP, Region, start

ENCODER = "ffmpeg -nostdin -v error -f lavfi -i testsrc2=s=1280x720:r=200 -c:v libx264 -f null -"
WRITER = "shred --iterations=1000000 --size=512M ballast"
# One only computes, one also moves memory, and one keeps the disk busy.
OTHER_WORK = (["yes"], ENCODER.split(), WRITER.split())
OPEN_UPLOADS = 4
POLL_EVERY_S = 5
REPAIRS = {"node_lost", "node_fenced", "node_faulty", "slot_restarted", "slot_unassigned"}


@contextlib.contextmanager
def occupy_host(directory: Path) -> Iterator[None]:
    (directory / "ballast").touch()
    with contextlib.ExitStack() as stack:
        for command in OTHER_WORK:
            process = subprocess.Popen(command, cwd=directory, stdout=subprocess.DEVNULL)
            stack.enter_context(process)
            stack.callback(process.kill)
        yield


def keep_workers_busy(region: Region, duration_s: float) -> list[str]:
    """Replaces each upload that ends with another one. Returns all jobs."""
    jobs: list[str] = []
    end = time.monotonic() + duration_s
    while time.monotonic() < end:
        open_jobs = [job for job in jobs if not region.record(job, "closed")]
        if len(open_jobs) < OPEN_UPLOADS:
            jobs.append(region.submit(CLIP))
            note(f"{len(jobs) - len(open_jobs) - 1} uploads are done")
        time.sleep(POLL_EVERY_S)
    return jobs


def list_instances(region: Region) -> set[str]:
    instances = region.json("dev", "status")["instances"]
    return {instance["id"] for instance in instances if instance["state"] == "running"}


def check(duration_s: float) -> bool:
    """Returns whether vp has repaired nothing while jobs and other work have saturated the host."""
    clip = soak.find_clip()
    with start("--instances", "processes", "--nodes", "5", "--workers", "2") as region:
        revision = region.json("status")["revision"]
        instances = list_instances(region)
        with soak.broadcast(region, clip) as broadcast_job, occupy_host(region.state):
            upload_jobs = keep_workers_busy(region, duration_s)

        for job in [broadcast_job, *upload_jobs]:
            region.finish(job)
        repairs = [event for event in region.events(revision) if event["kind"] in REPAIRS]
        replaced = instances - list_instances(region)

    print(f"Repairs in {duration_s:.0f} s of saturation: {repairs or 'none'}")
    print(f"Replaced instances: {sorted(replaced) or 'none'}")
    return not repairs and not replaced
