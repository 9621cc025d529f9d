"""The function that Spark runs on an executor. It must not import boto3, which is slow to load."""

import gc
import os
import sys
from typing import TypedDict

from pyspark import TaskContext

from . import transcoder
from .records import Outcome

REQUEST_PROPERTY = "vp.request"

_frozen_modules = 0


class Response(TypedDict):
    """An outcome, and the worker that has produced it."""

    address: str
    instance: str
    outcome: Outcome


def run(environment: dict[str, str]) -> Response | None:
    """Passes the task's request to `vp-worker`.

    Returns None if Spark repeats a lost task. The driver does that itself, so that the job can say
    which attempt has failed.
    """
    task = TaskContext.get()
    assert task
    if task.attemptNumber() > 0:
        return None

    request = task.getLocalProperty(REQUEST_PROPERTY)
    assert request
    cheapen_housekeeping()

    address = os.environ["SPARK_LOCAL_IP"]
    instance = os.environ.get("VP_INSTANCE_ID", address)
    outcome = transcoder.transcode(request, environment)
    return Response(address=address, instance=instance, outcome=outcome)


def cheapen_housekeeping() -> None:
    """Shortens what a PySpark worker does between two tasks."""
    # It refreshes all importers, and up to Python 3.12 that of an archive reads its directory.
    sys.path_importer_cache.clear()

    # It also collects garbage, which visits the objects of all modules unless they are frozen.
    # Frozen garbage is never freed, so this is repeated only after an import.
    global _frozen_modules
    if len(sys.modules) > _frozen_modules:
        _frozen_modules = len(sys.modules)
        gc.freeze()
