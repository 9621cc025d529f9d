"""Measures the CPU that a region uses while it has nothing to do."""

import collections
import contextlib
import os
import re
import time
from pathlib import Path
from typing import NamedTuple

from common import note, row, table, timed
from region import can_boot_machines, start

# The JVMs still compile for a while after the cluster has become healthy.
SETTLE_S = 30
MEASURE_S = 60
# Programs that use fewer cores than this share one row.
LEAST_CORES = 0.002


class Usage(NamedTuple):
    program: str
    # This includes the children that have ended, such as the commands of probes.
    cpu_s: float


def name_program(process: Path) -> str:
    """Tells apart what runs in the same binary, such as the JVMs of different roles."""
    binary = (process / "comm").read_text().strip()
    environment = (process / "environ").read_text(errors="replace")
    if slot := re.search(r"\bVP_SLOT=([a-z-]+)-\d+", environment):
        return f"{slot[1]}: {binary}"

    arguments = (process / "cmdline").read_text(errors="replace").split("\0")
    if binary.startswith(("python", "vp-")) and len(arguments) > 1:
        return f"{binary} {Path(arguments[1]).name}".strip()
    return binary


def read_usage() -> dict[str, Usage]:
    """Returns the CPU time of all processes, by pid."""
    usage = {}
    for process in Path("/proc").glob("[0-9]*"):
        # The process may have ended, or belong to another user.
        with contextlib.suppress(OSError):
            fields = (process / "stat").read_text().rsplit(")", 1)[1].split()
            cpu_s = sum(map(int, fields[11:15])) / os.sysconf("SC_CLK_TCK")
            usage[process.name] = Usage(name_program(process), cpu_s)
    return usage


def measure_region(instances: str) -> None:
    # The host is quiet, so every process that starts from now on belongs to the region.
    foreign = read_usage().keys()
    with start("--instances", instances):
        time.sleep(SETTLE_S)
        before = read_usage()
        wall_s, host_cpu_s = timed(time.sleep, MEASURE_S)
        after = read_usage()

    cores = collections.Counter()
    for pid in after.keys() - foreign:
        earlier_s = before[pid].cpu_s if pid in before else 0
        cores[after[pid].program] += (after[pid].cpu_s - earlier_s) / wall_s

    table(f"an idle region of {instances}", "cores")
    for program, used in cores.most_common():
        if used >= LEAST_CORES:
            row(program, f"{used:.3f}")
    row("other programs", f"{sum(used for used in cores.values() if used < LEAST_CORES):.3f}")
    row("**the region**", f"**{cores.total():.3f}**")
    row("the whole host, with the kernel", f"{host_cpu_s / wall_s:.3f}")


def measure() -> None:
    measure_region("processes")

    if can_boot_machines():
        measure_region("machines")
    else:
        note("machines are left out, because they need root and the image")
