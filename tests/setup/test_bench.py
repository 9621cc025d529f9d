"""What `make bench` does after a failure or a signal, with stand-ins for what it runs."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

CLONE = Path(__file__).resolve().parents[2]
LOAD_BENCH = """
import runpy, sys, types

sys.path.insert(0, "dev/bench")
import common, page, region, results

common.timed = lambda *_: types.SimpleNamespace(cpu_s=0)
page.render_benchmarks = lambda *_: ""
page.write = lambda: None
region.can_boot_machines = lambda: True
results.find_commit = lambda: "abc"

bench = runpy.run_path("dev/bench/run")
"""
# Each check and benchmark only prints its name. The check that the argument names fails.
STAND_INS = """
failing = sys.argv.pop()
for name in bench["CHECKS"]:
    bench["CHECKS"][name] = lambda name=name: print(name) or name != failing
for name in bench["BENCHMARKS"]:
    bench["BENCHMARKS"][name] = lambda name=name: print(name) or []
"""
RUN_BENCH = 'sys.exit(bench["main"]())'
# It terminates the benchmarks once they wait for it.
MAKE = """#!/bin/sh
trap 'echo cleaned up; exit 1' TERM
until grep -q '^State:.S' /proc/$PPID/status; do sleep 0.1; done
kill $PPID
for _ in $(seq 100); do sleep 0.1; done
"""


def run_bench(clone: Path, failing: str = "") -> list[str]:
    """Returns the names of the checks and benchmarks that have run."""
    command = [sys.executable, "-c", LOAD_BENCH + STAND_INS + RUN_BENCH, failing]
    result = subprocess.run(command, cwd=clone, capture_output=True, text=True)
    assert "Traceback" not in result.stderr, result.stderr
    assert result.returncode == (1 if failing else 0)
    return result.stdout.split()


def test_a_missed_limit_skips_nothing_and_keeps_the_measurements(tmp_path: Path):
    # The copy writes its results below its own root.
    shutil.copytree(CLONE / "dev/bench", tmp_path / "dev/bench")
    for directory in ["dev/localcloud", "pipeline"]:
        (tmp_path / directory).symlink_to(CLONE / directory)

    failed_run = run_bench(tmp_path, failing="limits")
    assert {"limits", "speed-suites", "simulator", "video"} <= set(failed_run)

    repeated_run = run_bench(tmp_path)
    assert {"limits", "speed-suites"} <= set(repeated_run)
    assert "video" not in repeated_run

    assert run_bench(tmp_path) == failed_run


def test_the_suites_can_clean_up_when_the_benchmarks_are_terminated(tmp_path: Path):
    (tmp_path / "make").write_text(MAKE)
    (tmp_path / "make").chmod(0o755)
    environment = {**os.environ, "PATH": f"{tmp_path}:{os.environ['PATH']}"}

    command = [sys.executable, "-c", LOAD_BENCH + RUN_BENCH, "--only", "speed-suites"]
    result = subprocess.run(command, cwd=CLONE, env=environment, capture_output=True, text=True)

    assert "bench: terminated" in result.stderr
    assert result.stdout == "cleaned up\n"
