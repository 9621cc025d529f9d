"""Runs a task on an executor: one line to the binary `vp-worker`, and one line back.

Each Python worker keeps one process, which keeps its connections to S3. The process exits when its
standard input closes, so also when Spark kills the Python worker.
"""

import contextlib
import json
import os
from subprocess import PIPE, Popen

from .records import Outcome, TaskState

_process: Popen[bytes] | None = None


def transcode(request: str, environment: dict[str, str]) -> Outcome:
    """Runs a `Request`, given as JSON. `environment` is added to that of the executor."""
    global _process
    if _process is None or _process.poll() is not None:
        _process = _start(environment)
    assert _process.stdin and _process.stdout

    # If the process has died, the read below notices it.
    with contextlib.suppress(BrokenPipeError):
        _process.stdin.write(request.encode() + b"\n")
        _process.stdin.flush()

    line = _process.stdout.readline()
    if not line.endswith(b"\n"):
        return build_failure("exhausted", f"vp-worker ended with code {_process.wait()}")
    outcome: Outcome = json.loads(line)
    return outcome


def build_failure(state: TaskState, reason: str) -> Outcome:
    """Builds the outcome for a task that has not reported one itself."""
    return Outcome(state=state, reason=reason, spent_s=0, upload_bytes=0, stages=[])


def _start(environment: dict[str, str]) -> Popen[bytes]:
    environment = os.environ | {name: value for name, value in environment.items() if value}
    # Spark deletes this directory with the application, so a killed task leaves nothing for long.
    if directories := os.environ.get("SPARK_LOCAL_DIRS"):
        environment["TMPDIR"] = directories.split(",")[0]
    return Popen([os.environ["VP_TRANSCODER"]], stdin=PIPE, stdout=PIPE, env=environment)
