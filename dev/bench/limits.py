"""Checks the limits on speed, and that a saturated host loses no node."""

import collections
import os
import re
import shlex
import subprocess
import sys
import time

from common import HERE, note, row, table
from region import can_boot_machines, start

# These are the filters for each test binary. Without one, all its tests run.
TESTS = {
    "attacks": [],
    "system": ["::instances_are_killed_during_jobs", "an_upload_does_not_wait"],
    "machines": ["the_pods_of_a_terminated_instance"],
}
MEASUREMENT = re.compile(r"speed: (.+): (\d+) ms of (\d+) ms")

ENCODER = "ffmpeg -nostdin -v error -f lavfi -i testsrc2=s=1280x720:r=200 -c:v libx264 -f null -"
# Two of these only compute, and two also move memory.
LOAD = (["yes"], ["yes"], ENCODER.split(), ENCODER.split())
SATURATION_S = 300
LOSSES = {"node_lost", "node_fenced", "slot_unassigned"}


def run_tests(binary: str, filters: list[str]) -> subprocess.CompletedProcess[str]:
    note(f"running tests of {binary}")
    # With other features than those of `make`, Cargo would compile vp again.
    features = shlex.split(os.environ.get("FEATURES", ""))
    command = ["cargo", "test", "--workspace", "--locked", "--quiet", *features, "--test", binary]
    command += ["--", "--ignored", "--test-threads=1", "--show-output", *filters]
    environment = os.environ | {"VP_SPEED_LIMITS": "1", "VP_BIN": str(HERE / "bin")}
    return subprocess.run(command, cwd=HERE, env=environment, stdout=subprocess.PIPE, text=True)


def check() -> bool:
    """Returns whether all tests pass with their limits in force (tests/system/src/speed.rs)."""
    passed = True
    times_ms = collections.defaultdict(list)
    for binary, filters in TESTS.items():
        if binary == "machines" and not can_boot_machines():
            note("machines are left out, because they need root and the image")
            continue

        result = run_tests(binary, filters)
        measurements = MEASUREMENT.findall(result.stdout)
        for what, measured_ms, limit_ms in measurements:
            times_ms[what, int(limit_ms)].append(int(measured_ms))

        if result.returncode != 0 or not measurements:
            print(result.stdout, file=sys.stderr)
            passed = False

    table("time until", "longest", "limit", "measurements")
    for (what, limit_ms), measured in times_ms.items():
        row(what, f"{max(measured) / 1000:.2f} s", f"≤ {limit_ms / 1000:g} s", len(measured))
    return passed


def check_saturation() -> bool:
    """Returns whether no node is lost and no slot moves while the cores are busy."""
    with start("--instances", "processes", "--nodes", "5", "--workers", "2") as region:
        revision = region.json("status")["revision"]
        processes = [subprocess.Popen(command, stdout=subprocess.DEVNULL) for command in LOAD]
        try:
            time.sleep(SATURATION_S)
        finally:
            for process in processes:
                process.kill()
        losses = [event for event in region.events(revision) if event["kind"] in LOSSES]

    print(f"Nodes lost or slots moved in {SATURATION_S} s of saturation: {losses or 'none'}")
    return not losses
