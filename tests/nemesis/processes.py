"""Finds the processes of an instance, and kills, pauses or slows them."""

import contextlib
import os
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from signal import SIGCONT, SIGSTOP, Signals

# Even the shortest ffmpeg runs for longer than this.
WATCH_EVERY_S = 0.015
# A new process is watched for this long, because it gets its name only when it calls exec.
EXEC_WITHIN_S = 3
# These are indexes into the fields that follow the name in /proc/PID/stat.
STATE, PARENT, START_TIME = 0, 1, 19


def _read(pid: int, file: str) -> str:
    try:
        return Path(f"/proc/{pid}/{file}").read_text(errors="replace")
    except OSError:
        return ""


def _read_stat(pid: int, field: int) -> str:
    fields = _read(pid, "stat").rpartition(")")[2].split()
    return fields[field] if fields else ""


def _list_pids() -> set[int]:
    return {int(name) for name in os.listdir("/proc") if name.isdigit()}


@dataclass(frozen=True)
class Process:
    pid: int
    # This tells the process from a later one with the same id.
    start_time: str

    @staticmethod
    def from_pid(pid: int) -> Process:
        return Process(pid, _read_stat(pid, START_TIME))

    @property
    def name(self) -> str:
        return _read(self.pid, "comm").strip()

    @property
    def arguments(self) -> list[str]:
        return _read(self.pid, "cmdline").split("\0")[:-1]

    def is_alive(self) -> bool:
        return _read_stat(self.pid, STATE) not in ("", "Z") and self == self.from_pid(self.pid)

    @property
    def slot(self) -> str | None:
        """The slot's watchdog and its reaper, whose name is `exe`, count as the agent's."""
        return self.read_variable("VP_SLOT") if self.name != "exe" else None

    def read_variable(self, name: str) -> str | None:
        for variable in _read(self.pid, "environ").split("\0"):
            if variable.startswith(f"{name}="):
                return variable.removeprefix(f"{name}=")
        return None

    def walk_up(self) -> Iterator[Process]:
        """Yields this process, and then its ancestors."""
        pid = self.pid
        while pid > 1:
            yield self.from_pid(pid)
            pid = int(_read_stat(pid, PARENT) or 0)

    def list_tree(self) -> list[Process]:
        return [process for process in list_processes() if self in process.walk_up()]

    def send(self, signal: Signals) -> None:
        if self.is_alive():
            with contextlib.suppress(ProcessLookupError):
                os.kill(self.pid, signal)


def list_processes() -> list[Process]:
    return [Process.from_pid(pid) for pid in sorted(_list_pids())]


Matcher = Callable[[Process], bool]


def is_ffmpeg(process: Process) -> bool:
    return process.name == "ffmpeg"


def is_vp_worker(process: Process) -> bool:
    return process.name == "vp-worker"


def is_python(process: Process) -> bool:
    return process.name.startswith("python")


def is_executor(process: Process) -> bool:
    return any(word.endswith(".CoarseGrainedExecutorBackend") for word in process.arguments)


def is_agent(process: Process) -> bool:
    """The watchdogs are the same binary with arguments."""
    return [Path(word).name for word in process.arguments] == ["vp-agent"]


def send_all(processes: list[Process], signal: Signals) -> None:
    for process in processes:
        process.send(signal)


@contextlib.contextmanager
def pause(processes: list[Process]) -> Iterator[None]:
    """At its end, this also resumes the processes that were added to the list meanwhile."""
    try:
        send_all(processes, SIGSTOP)
        yield
    finally:
        send_all(processes, SIGCONT)


@contextlib.contextmanager
def repeat(action: Callable[[], None], every_s: float) -> Iterator[None]:
    """Repeats an action in a thread. If it fails, its exception is raised at the end."""
    ended = threading.Event()

    def run() -> None:
        action()
        while not ended.wait(every_s):
            action()

    with ThreadPoolExecutor(1) as pool:
        thread = pool.submit(run)
        try:
            yield
        finally:
            ended.set()
            thread.result()


@contextlib.contextmanager
def watch(root: Process, matches: Matcher, act: Callable[[Process], None]) -> Iterator[None]:
    """Calls `act` once for each matching process that runs or starts below `root`."""
    known_pids: set[int] = set()
    watched_since: dict[Process, float] = {}

    def scan() -> None:
        nonlocal known_pids
        now = time.monotonic()
        pids = _list_pids()
        for process in map(Process.from_pid, pids - known_pids):
            if root in process.walk_up():
                watched_since[process] = now
        known_pids = pids

        for process, since in list(watched_since.items()):
            if matches(process):
                del watched_since[process]
                act(process)
            elif now - since > EXEC_WITHIN_S:
                del watched_since[process]

    with repeat(scan, WATCH_EVERY_S):
        yield


@contextlib.contextmanager
def signal_each(root: Process, matches: Matcher, signal: Signals) -> Iterator[list[Process]]:
    """Signals each matching process below `root`. Yields the growing list of these victims."""
    victims: list[Process] = []

    def strike(process: Process) -> None:
        process.send(signal)
        victims.append(process)

    with pause(victims), watch(root, matches, strike):
        yield victims
