"""Runs tasks on Spark's executors, and reads what Spark's scheduler knows about them.

Spark's public status API lags by seconds, and does not show which executors are decommissioned.
"""

import contextlib
import json
from collections import Counter
from typing import Any

from pyspark import SparkContext

from . import spark_task, transcoder
from .records import Outcome, Request
from .validation import find_fault

# Spark runs a task at most this often if its executor is lost or its code raises.
MAX_RUNS = 8


class Executors:
    def __init__(self, context: SparkContext, environment: dict[str, str]) -> None:
        """`environment` has the variables for `vp-worker`."""
        self.context = context
        self.scala = context._jsc.sc()
        self.scheduler = self.scala.taskScheduler()
        self.backend = self.scala.schedulerBackend()
        self.profile = self.scala.resourceProfileManager().defaultResourceProfile()
        # All tasks share this RDD and get their request as a local property, because a new RDD
        # costs a temporary file and many round trips to the JVM.
        self.rdd = context.parallelize([environment], 1).map(spark_task.run)._jrdd
        # This is roles/driver/Tasks.java.
        jvm: Any = context._jvm
        self.run_job = jvm.vp.Tasks.run

        # `refresh` updates these. `busy` counts the running tasks by the worker's address.
        self.cores = 0
        self.busy: Counter[str] = Counter()
        self.executor_hosts: dict[str, str | None] = {}
        # Spark knows only addresses, so their instances are learned from the responses.
        self.instances: dict[str, str] = {}

    def run(self, group: str, request: Request) -> Outcome:
        """Runs one task as one Spark job, and waits for it."""
        try:
            output = self.run_job(self.rdd, group, spark_task.REQUEST_PROPERTY, json.dumps(request))
            # PySpark serialises results in lists.
            [response] = json.loads(output)
        except Exception as error:  # It was cancelled, or Spark's own retries are used up.
            return self._describe_loss(group, str(error))
        if response is None:
            return self._describe_loss(group, "Spark has lost the task")
        if fault := find_fault(response, spark_task.Response, "response"):
            return {**transcoder.build_failure("broken", fault), "worker": self.find_worker(group)}

        self.instances[response["address"]] = response["instance"]
        outcome: Outcome = response["outcome"]
        return {**outcome, "worker": response["instance"]}

    def _describe_loss(self, group: str, default_reason: str) -> Outcome:
        """Asks Spark where and why the first run of a task has ended without a response."""
        reason = default_reason
        with contextlib.suppress(Exception):
            reason = self._read_first_run(group).errorMessage().get()

        worker = self.find_worker(group)
        without_stack, _, _ = reason.partition("\n\tat ")
        return {**transcoder.build_failure("interrupted", without_stack[:300]), "worker": worker}

    def find_worker(self, group: str) -> str | None:
        """Returns the instance, or else the address, on which Spark has started a task."""
        try:
            address: str = self._read_first_run(group).host()
        except Exception:
            return None
        return self.instances.get(address, address)

    def _read_first_run(self, group: str) -> Any:
        """Raises one of py4j's errors if Spark's history has no such task yet, or not any more."""
        history = self.scala.statusStore()
        job = self.scala.statusTracker().getJobIdsForGroup(group)[0]
        stage = history.job(job).stageIds().head()
        return history.taskList(stage, 0, MAX_RUNS).head()

    def cancel(self, group: str) -> None:
        # Future jobs are included, because the task's thread may not have submitted it yet.
        self.scala.cancelJobGroupAndFutureJobs(group)

    def is_stopped(self) -> bool:
        return bool(self.scala.isStopped())

    def refresh(self) -> None:
        """Asks Spark how many cores there are, and which workers are busy."""
        running = self._count_tasks_by_executor()
        self.executor_hosts = {
            executor: self.executor_hosts.get(executor) or self._find_host(executor)
            for executor in running
        }

        self.busy = Counter()
        tasks_on_leaving_workers = 0
        for executor, tasks in running.items():
            if host := self.executor_hosts[executor]:
                self.busy[host] += tasks
            if not self.backend.isExecutorActive(executor):
                tasks_on_leaving_workers += tasks

        # Spark no longer counts the cores of a leaving worker, although tasks still occupy them.
        # `defaultParallelism` would not do here, because it is 2 when there is no worker.
        self.cores = self.scala.maxNumConcurrentTasks(self.profile) + tasks_on_leaving_workers

    def _count_tasks_by_executor(self) -> dict[str, int]:
        # The map is fetched as one string, because each call is a round trip to the JVM.
        entries = self.scheduler.runningTasksByExecutors().mkString(",").split(",")
        pairs = (entry.split(" -> ") for entry in entries if entry)
        return {executor: int(tasks) for executor, tasks in pairs if int(tasks) > 0}

    def _find_host(self, executor: str) -> str | None:
        """Returns the address of an executor's worker, or None if the executor has just ended."""
        host = self.scheduler.executorIdToHost().get(executor)
        return host.get() if host.isDefined() else None
