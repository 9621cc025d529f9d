"""Checks the limits on speed."""

import collections
import os
import re
import shlex
import subprocess
import sys

from common import HERE, note, row, table
from region import can_boot_machines

# These are the filters for each test binary. Without one, all its tests run.
TESTS = {
    "attacks": [],
    "system": ["::instances_are_killed_during_jobs", "an_upload_does_not_wait"],
    "machines": ["the_pods_of_a_terminated_instance"],
}
MEASUREMENT = re.compile(r"speed: (.+): (\d+) ms of (\d+) ms")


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
