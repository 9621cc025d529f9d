"""Runs a function on the broadcasts, and follows its rows with a client that is killed often."""

import contextlib
import os
import re
import subprocess
import tempfile
from collections import defaultdict

from region import Region
from target import REQUEST_LIMIT_S

RECIPE_NAME = "nemesis-dice"
# No two attempts of a task yield the same rows, so a follower would show which one it has read.
FUNCTION = """
import random

def rows(frame):
    yield {"number": random.random()}
"""
ROW = re.compile(rb'(.*), "vp_cursor": "((\w+)-\d+)"}\n')


def add_recipe(region: Region) -> None:
    region.add_rows_recipe(RECIPE_NAME, FUNCTION)


class Follower:
    """Appends the rows of a stream to a file, whose last row has its cursor."""

    def __init__(self, region: Region, stream: str) -> None:
        self.command = [*region.vpctl, "streams", "rows", stream]
        self.file = tempfile.TemporaryFile("a+b")
        self.process = self._start("--follow")

    def _read(self) -> bytes:
        return os.pread(self.file.fileno(), os.fstat(self.file.fileno()).st_size, 0)

    def _start(self, *options: str) -> subprocess.Popen[bytes]:
        command = [*self.command, *options]
        # The previous process may have died in the middle of a row.
        whole_rows, newline, partial_row = self._read().rpartition(b"\n")
        if partial_row:
            self.file.truncate(len(whole_rows + newline))
        if last_row := ROW.fullmatch(whole_rows.rpartition(b"\n")[2] + newline):
            command += ["--after", last_row[2].decode()]
        return subprocess.Popen(command, stdout=self.file, stderr=subprocess.DEVNULL)

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def restart(self) -> None:
        self.kill()
        self.process = self._start("--follow")

    def has_rows_since(self, unix_s: float) -> bool:
        status = os.fstat(self.file.fileno())
        return status.st_size > 0 and status.st_mtime > unix_s

    def finish(self) -> tuple[int, dict[str, bytes]]:
        """Reads to the end. Returns the exit code, and each job's rows without their cursors."""
        self.kill()
        self.process = self._start()
        with contextlib.suppress(subprocess.TimeoutExpired):
            self.process.wait(REQUEST_LIMIT_S)
        self.kill()

        rows: dict[str, list[bytes]] = defaultdict(list)
        with self.file:
            for fields, _, job in ROW.findall(self._read()):
                rows[job.decode()].append(fields + b"}\n")
        return self.process.returncode, {job: b"".join(lines) for job, lines in rows.items()}
