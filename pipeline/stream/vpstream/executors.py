"""Runs tasks on Spark's executors, and reads what Spark's scheduler knows about them.

Spark's public status API lags by seconds, and does not show which executors are decommissioned.
"""

import json
import sys
from collections import Counter

from pyspark import SparkContext, TaskContext

from . import converter
from .records import Outcome, Request

REQUEST = "vp.request"


class Executors:
    def __init__(self, context: SparkContext, environment: dict[str, str]) -> None:
        """`environment`: variables for `vp-convert`."""
        self.context, self.scala = context, context._jsc.sc()
        self.scheduler, self.backend = self.scala.taskScheduler(), self.scala.schedulerBackend()
        self.profile = self.scala.resourceProfileManager().defaultResourceProfile()
        # All tasks share this RDD and get their request as a local property, because a new RDD
        # costs a temporary file and many round trips to the JVM.
        self.rdd = context.parallelize([environment], 1).map(_convert)
        # How many tasks can run at once.
        self.cores = 0
        # Worker's address → running tasks.
        self.busy: Counter[str] = Counter()
        self.hosts: dict[str, str | None] = {}

    def run(self, group: str, request: Request) -> Outcome:
        """Runs one task as one Spark job, and waits for it."""
        try:
            self.context.setJobGroup(group, group)
            self.context.setLocalProperty(REQUEST, json.dumps(request))
            return self.rdd.collect()[0]
        except Exception as error:  # it is cancelled, or Spark's own retries are used up
            return converter.fail("interrupted", str(error)[:300])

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


def _convert(environment: dict[str, str]) -> Outcome:
    """Runs on an executor. This module must not import boto3, which is slow to load."""
    task = TaskContext.get()
    request = task.getLocalProperty(REQUEST) if task else None
    assert request
    # Before each task PySpark refreshes all importers. Up to Python 3.12, each one of an archive
    # then reads its whole directory: 0.2 s in all.
    sys.path_importer_cache.clear()
    return converter.convert(request, environment)
