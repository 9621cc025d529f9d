"""Runs tasks on Spark's executors, and reads what Spark's scheduler knows about them."""

import json
from concurrent.futures import ThreadPoolExecutor
from typing import Any, TypedDict

from pyspark import RDD, SparkContext

from vpdriver.common.errors import Interrupted
from vpdriver.scheduling.fleet import Load
from vpdriver.storage import keys
from vpdriver.storage.objects import Store
from vpdriver.storage.records import Outcome, Request
from vpdriver.storage.validation import find_fault

from . import jvm_calls, spark_task, transcoder

# S3 counts as available if it answers the driver within this time.
S3_RESPONSE_S = 3.0


class SparkTask(TypedDict):
    """One run of a task, as roles/java/spark/SparkInternals.java describes it."""

    id: int
    address: str
    status: str
    records_read: int
    error: str


class SparkJob(TypedDict):
    status: str
    tasks: list[SparkTask]


class Executors:
    def __init__(self, context: SparkContext, store: Store, environment: dict[str, str]) -> None:
        """`environment` has the variables for `vp-worker`."""
        self.store = store
        self.s3_pool = ThreadPoolExecutor(thread_name_prefix="s3-check")
        self.context = context
        self.scala = context._jsc.sc()
        # All tasks share this RDD and get their request as a local property, because a new one
        # costs a temporary file and many round trips to the JVM.
        self.rdd = context.parallelize([environment], 1).map(spark_task.run)._jrdd
        # These classes are in roles/java/spark/.
        jvm: Any = context._jvm
        self.run_job = jvm.vp.Tasks.run
        self.read_loads = jvm.vp.SparkInternals.readLoads

        # `refresh` replaces this. It has the address of each worker with an executor.
        self.loads: dict[str, Load] = {}
        # Spark knows only addresses, so their instances are learned from the responses.
        self.instances: dict[str, str] = {}

    def run(self, group: str, address: str, request: Request) -> Outcome | None:
        """Runs one task as one Spark job on this worker, and waits for it.

        Returns None if the task has not started, because the worker has just left.
        """
        return self._send(group, address, json.dumps(request))

    def run_canary(self, group: str, address: str) -> Outcome | None:
        """Works like `run`. It also returns None if an outage of S3 explains the failure."""
        outcome = self._send(group, address, transcoder.CANARY)
        if outcome and outcome["state"] == "interrupted" and not self._is_s3_available():
            return None
        return outcome

    def _is_s3_available(self) -> bool:
        request = self.s3_pool.submit(self.store.list_names, keys.open(transcoder.CANARY))
        try:
            request.result(S3_RESPONSE_S)
        except Interrupted, TimeoutError:
            request.cancel()
            return False
        return True

    def _send(self, group: str, address: str, request: str) -> Outcome | None:
        try:
            with jvm_calls.without_deadline():
                # PySpark serialises results in lists.
                [response] = json.loads(self.run_job(self.rdd, group, address, request))
        except Exception as error:  # It was cancelled, or Spark's own retries are used up.
            job = read_newest_job(self.context, group)
            has_only_queued = address not in self.loads and job is not None and not job["tasks"]
            return None if has_only_queued else _describe_loss(job, str(error))
        if response is None:
            return _describe_loss(read_newest_job(self.context, group), "Spark has lost the task")
        if fault := find_fault(response, spark_task.Response, "response"):
            return transcoder.build_failure("broken", fault)

        outcome: Outcome | None = response["outcome"]
        if outcome:
            self.instances[address] = response["instance"]
        return outcome

    def name_worker(self, address: str) -> str:
        """Returns the worker's instance, or its address while that is unknown."""
        return self.instances.get(address, address)

    def cancel(self, group: str) -> None:
        # Future jobs are included, because the task's thread may not have submitted it yet.
        self.scala.cancelJobGroupAndFutureJobs(group)

    def is_stopped(self) -> bool:
        return bool(self.scala.isStopped())

    def refresh(self) -> None:
        """Asks Spark which workers there are, and how busy they are."""
        loads = json.loads(self.read_loads(self.scala))
        self.loads = {address: Load(**load) for address, load in loads.items()}


def read_newest_job(context: SparkContext, group: str) -> SparkJob | None:
    """Returns None if Spark's history has no job of this group yet, or not any more."""
    jvm: Any = context._jvm
    try:
        job: SparkJob = json.loads(jvm.vp.SparkInternals.readNewestJob(context._jsc.sc(), group))
    except Exception:  # py4j wraps all errors of the JVM.
        return None
    return job


def _describe_loss(job: SparkJob | None, default_reason: str) -> Outcome:
    """Says why the first run of a task has ended without a response."""
    first_error = job["tasks"][0]["error"] if job and job["tasks"] else ""
    without_stack, _, _ = (first_error or default_reason).partition("\n\tat ")
    return transcoder.build_failure("lost", without_stack[:300])


def collect_on(rdd: RDD[Any], addresses: list[str]) -> list[Any]:
    """Returns the only element of each partition, computed on these workers, or else on any.

    This overrides the RDD's own preferences, for which its tasks would wait beside free cores.
    """
    jvm: Any = rdd.context._jvm
    # No executor has this host name, and Spark ignores a preference that it cannot meet.
    results = jvm.vp.Tasks.runOn(rdd._jrdd, ",".join(addresses) or "anywhere")
    # PySpark serialises results in lists.
    return [element for result in results for element in json.loads(result)]
