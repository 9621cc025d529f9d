"""The function that Spark runs on an executor."""

import contextlib
import gc
import os
import sys
from pathlib import Path
from typing import TypedDict

from pyspark import TaskContext

from vpdriver.storage.records import Outcome

from . import transcoder

_frozen_modules = 0


class Response(TypedDict):
    """An outcome, and the worker that has produced it."""

    instance: str
    # This is None if the task was meant for another worker, which has left meanwhile.
    outcome: Outcome | None


def run(environment: dict[str, str]) -> Response | None:
    """Passes the task's request to `vp-worker`.

    Returns None if Spark repeats a lost task. The driver does that itself, so that the job can say
    which attempt has failed.
    """
    task = TaskContext.get()
    assert task
    if task.attemptNumber() > 0:
        return None

    # roles/java/spark/Tasks.java and PythonWatchdog.java set the properties.
    address = os.environ["SPARK_LOCAL_IP"]
    instance = os.environ.get("VP_INSTANCE_ID", address)
    if task.getLocalProperty("vp.address") != address:
        return Response(instance=instance, outcome=None)

    request = task.getLocalProperty("vp.request")
    heartbeat_file = task.getLocalProperty("vp.heartbeat")
    assert request and heartbeat_file
    cheapen_housekeeping()

    def beat() -> None:
        # If the disk is full, `vp-worker` says so.
        with contextlib.suppress(OSError):
            Path(heartbeat_file).touch()

    outcome = transcoder.transcode(request, environment, beat)
    return Response(instance=instance, outcome=outcome)


def cheapen_housekeeping() -> None:
    """Shortens what a PySpark worker does between two tasks."""
    # It collects garbage, which visits the objects of all modules unless they are frozen.
    # Frozen garbage is never freed, so this is repeated only after an import.
    global _frozen_modules
    if len(sys.modules) > _frozen_modules:
        _frozen_modules = len(sys.modules)
        gc.freeze()
