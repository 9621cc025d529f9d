"""Runs tasks on Spark's executors, and reads what Spark's scheduler knows about them.

Spark's public status API lags by seconds, and does not show which executors are decommissioned.
"""

import contextlib
import json
import os
import sys
from collections import Counter

from pyspark import SparkContext, TaskContext

from . import transcoder
from .records import Outcome, Request

REQUEST = "vp.request"
# How often Spark runs a task that does not answer.
MAX_RUNS = 8


class Executors:
    def __init__(self, context: SparkContext, environment: dict[str, str]) -> None:
        """`environment`: variables for `vp-worker`."""
        self.context, self.scala = context, context._jsc.sc()
        self.scheduler, self.backend = self.scala.taskScheduler(), self.scala.schedulerBackend()
        self.profile = self.scala.resourceProfileManager().defaultResourceProfile()
        # All tasks share this RDD and get their request as a local property, because a new RDD
        # costs a temporary file and many round trips to the JVM.
        self.rdd = context.parallelize([environment], 1).map(_transcode)
        # How many tasks can run at once.
        self.cores = 0
        # Worker's address → running tasks.
        self.busy: Counter[str] = Counter()
        self.hosts: dict[str, str | None] = {}
        # Worker's address → its instance, once it has answered. Spark knows only addresses.
        self.instances: dict[str, str] = {}

    def run(self, group: str, request: Request) -> Outcome:
        """Runs one task as one Spark job, and waits for it."""
        try:
            self.context.setJobGroup(group, group)
            self.context.setLocalProperty(REQUEST, json.dumps(request))
            answer = self.rdd.collect()[0]
        except Exception as error:  # it is cancelled, or Spark's own retries are used up
            return self._describe_loss(group, str(error))
        if answer is None:
            return self._describe_loss(group, "Spark has lost the task")

        address, instance, outcome = answer
        self.instances[address] = instance
        return {**outcome, "worker": instance}

    def _describe_loss(self, group: str, default_reason: str) -> Outcome:
        """Asks Spark where and why the first run of a task has ended without an answer."""
        reason = default_reason
        worker = None
        # Spark's history may not have the task yet, or not any more. py4j wraps these errors.
        with contextlib.suppress(Exception):
            history = self.scala.statusStore()
            job = self.scala.statusTracker().getJobIdsForGroup(group)[0]
            stage = history.job(job).stageIds().head()
            first_run = history.taskList(stage, 0, MAX_RUNS).head()
            address = first_run.host()
            worker = self.instances.get(address, address)
            reason = first_run.errorMessage().get()

        without_stack, _, _ = reason.partition("\n\tat ")
        return {**transcoder.fail("interrupted", without_stack[:300]), "worker": worker}

    def cancel(self, group: str) -> None:
        # "Future", because the task's thread may not have submitted it yet.
        self.scala.cancelJobGroupAndFutureJobs(group)

    def refresh(self) -> None:
        # In one call, because each one is a round trip to the JVM.
        pairs = self.scheduler.runningTasksByExecutors().mkString(",").split(",")
        counts = (pair.split(" -> ") for pair in pairs if pair)
        running = {name: int(tasks) for name, tasks in counts if int(tasks)}
        self.hosts = {name: self.hosts.get(name) or self._find_host(name) for name in running}
        self.busy = Counter()
        for name, tasks in running.items():
            if host := self.hosts[name]:
                self.busy[host] += tasks
        # A task on a leaving worker occupies none of the cores that Spark counts.
        leaving = sum(n for name, n in running.items() if not self.backend.isExecutorActive(name))
        # Not `defaultParallelism`: it is 2 when there is no worker.
        self.cores = self.scala.maxNumConcurrentTasks(self.profile) + leaving

    def _find_host(self, name: str) -> str | None:
        """None if the executor has just ended."""
        host = self.scheduler.executorIdToHost().get(name)
        return host.get() if host.isDefined() else None


def _transcode(environment: dict[str, str]) -> tuple[str, str, Outcome] | None:
    """Runs on an executor. This module must not import boto3, which is slow to load.

    Returns the worker's address and instance with the outcome. Returns None if Spark repeats a lost
    task: the driver does that itself, so that the job can say which attempt has failed.
    """
    task = TaskContext.get()
    assert task
    if task.attemptNumber() > 0:
        return None

    request = task.getLocalProperty(REQUEST)
    assert request
    # Before each task PySpark refreshes all importers. Up to Python 3.12, each one of an archive
    # then reads its whole directory: 0.2 s in all.
    sys.path_importer_cache.clear()

    address = os.environ["SPARK_LOCAL_IP"]
    instance = os.environ.get("VP_INSTANCE_ID", address)
    return address, instance, transcoder.transcode(request, environment)
