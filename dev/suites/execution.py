"""Runs suites as processes, and stops all that they have started however they end."""

import contextlib
import ctypes
import os
import signal
import subprocess
import time
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from pathlib import Path

from suite import Result, Suite, count_tests

PR_SET_CHILD_SUBREAPER = 36
# An interrupted test has this long to remove its region.
GRACE_SECONDS = 60
KILL_SECONDS = 10


@dataclass(frozen=True)
class Running:
    suite: Suite
    process: subprocess.Popen[bytes]
    begun: float


def prepare_for_interrupts() -> None:
    # The daemons of a region leave their process group and outlive their parents. This makes them
    # children of the runner instead of init, so that it can still find them.
    ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)

    signal.signal(signal.SIGINT, signal.default_int_handler)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    is_under_nohup = signal.getsignal(signal.SIGHUP) == signal.SIG_IGN
    if not is_under_nohup:
        signal.signal(signal.SIGHUP, signal.default_int_handler)


def run_suites(suites: Sequence[Suite], at_once: int) -> list[Result]:
    waiting = list(suites)
    running: dict[int, Running] = {}
    results = []

    try:
        while waiting or running:
            while waiting and count_heavy(running.values()) < at_once:
                started = start(waiting.pop(0))
                running[started.process.pid] = started

            pid, status = os.wait()
            if pid in running:
                results.append(finish(running.pop(pid), status))
    except BaseException:
        stop(running.keys())
        raise

    # A test that was killed, by a signal or after its deadline, has not removed its region.
    if not all(result.is_ok for result in results):
        wait_for_children()
    kill_children()
    return results


def count_heavy(running: Iterable[Running]) -> int:
    return sum(not started.suite.is_light for started in running)


def start(suite: Suite) -> Running:
    suite.log.parent.mkdir(parents=True, exist_ok=True)
    suite.report.unlink(missing_ok=True)

    with suite.log.open("wb") as log:
        process = subprocess.Popen(
            ["bash", "-euo", "pipefail", "-c", suite.command],
            env=os.environ | {"REPORT": str(suite.report.absolute())},
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            process_group=0,
        )
    return Running(suite, process, time.monotonic())


def finish(running: Running, wait_status: int) -> Result:
    suite = running.suite
    exit_code = os.waitstatus_to_exitcode(wait_status)
    # Otherwise Popen would wait for the process again.
    running.process.returncode = exit_code
    result = Result(suite.name, exit_code, count_tests(suite), time.monotonic() - running.begun)

    if not result.is_ok:
        print(suite.log.read_text(errors="replace"))
    print(result, flush=True)
    return result


def stop(process_groups: Iterable[int]) -> None:
    # These may come twice, because make and shells pass them on.
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
    signal.signal(signal.SIGHUP, signal.SIG_IGN)

    for group in process_groups:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(group, signal.SIGINT)

    with contextlib.suppress(KeyboardInterrupt):
        # The terminal may be gone.
        with contextlib.suppress(OSError):
            print(f"Stopping within {GRACE_SECONDS} s. Ctrl-C again kills at once.", flush=True)
        wait_for_children()

    signal.signal(signal.SIGINT, signal.SIG_IGN)
    kill_children()


def wait_for_children() -> None:
    deadline = time.monotonic() + GRACE_SECONDS
    while list_children() and time.monotonic() < deadline:
        time.sleep(0.2)


def kill_children() -> None:
    # Each round turns the next generation into children.
    deadline = time.monotonic() + KILL_SECONDS
    while (children := list_children()) and time.monotonic() < deadline:
        for pid in children:
            os.kill(pid, signal.SIGKILL)
        time.sleep(0.05)


def list_children() -> list[int]:
    """Reaps the children that have ended, and returns the others."""
    with contextlib.suppress(ChildProcessError):
        while os.waitpid(-1, os.WNOHANG) != (0, 0):
            pass

    children = []
    for pid in filter(str.isdigit, os.listdir("/proc")):
        with contextlib.suppress(OSError):
            if f"\nPPid:\t{os.getpid()}\n".encode() in Path("/proc", pid, "status").read_bytes():
                children.append(int(pid))
    return children
