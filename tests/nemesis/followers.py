"""Runs a function on the broadcasts, and follows its rows with a client that is killed often."""

import contextlib
import os
import subprocess
import tempfile

from region import Region
from target import REQUEST_LIMIT_S

RECIPE_NAME = "nemesis-dice"
# No two attempts of a task yield the same rows, so a follower would show which one it has read.
FUNCTION = """
import random

def rows(frame):
    yield {"number": random.random()}
"""


def add_recipe(region: Region) -> None:
    region.add_rows_recipe(RECIPE_NAME, FUNCTION)


class Follower:
    """Appends the rows of a job to a file, whose size is its cursor."""

    def __init__(self, region: Region, job: str) -> None:
        self.command = [*region.vpctl, "jobs", "rows", job, "--follow"]
        self.file = tempfile.TemporaryFile("a+b")
        self.process = self._start()

    def _start(self) -> subprocess.Popen[bytes]:
        cursor = os.fstat(self.file.fileno()).st_size
        command = [*self.command, "--after", str(cursor)]
        return subprocess.Popen(command, stdout=self.file, stderr=subprocess.DEVNULL)

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def restart(self) -> None:
        """Kills it and resumes, unless it has reached the end of the rows."""
        self.kill()
        if self.process.returncode != 0:
            self.process = self._start()

    def has_rows_since(self, unix_s: float) -> bool:
        status = os.fstat(self.file.fileno())
        return status.st_size > 0 and status.st_mtime > unix_s

    def finish(self) -> tuple[int, bytes]:
        """Lets it read to the end. Returns its exit code, and all that it has ever written."""
        self.restart()
        with contextlib.suppress(subprocess.TimeoutExpired):
            self.process.wait(REQUEST_LIMIT_S)
        self.kill()

        with self.file:
            self.file.seek(0)
            return self.process.returncode, self.file.read()
