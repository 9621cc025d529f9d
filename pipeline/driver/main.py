"""The driver of the driver: kills the applications of older drivers, then reads records and
processes jobs.

Exit codes: 0 stopped by a signal, 1 an error that a restart may fix, 2 wrong settings, 3 fenced by
a higher generation.
"""

import math
import os
import signal
import sys
import threading
import time
import traceback
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import TypeVar

from pyspark import SparkContext
from pyspark.sql import SparkSession

from vpdriver import cluster, events, fence, heartbeat, intake, progress, settings
from vpdriver.checkpoint import Checkpoint
from vpdriver.errors import Fenced, Interrupted
from vpdriver.executors import Executors
from vpdriver.log import log
from vpdriver.processor import Processor
from vpdriver.settings import Settings

T = TypeVar("T")

QUERY_RESTARTS = 5
QUERY_WINDOW_S = 300.0
# No event announces a new worker. Passes in between do not ask the JVM, so they are cheap.
REFRESH_EVERY_S = 0.25
IDLE_REFRESH_EVERY_S = 1.0

stopping = threading.Event()


def retry(what: str, work: Callable[[], T]) -> T:
    """Calls `work` until it does not raise Interrupted."""
    logged_at = -math.inf
    while not stopping.is_set():
        try:
            return work()
        except Interrupted as error:
            if time.monotonic() - logged_at > 10:
                logged_at = time.monotonic()
                log("waiting", what=what, cause=str(error))
        stopping.wait(0.5)
    raise SystemExit(0)


def run_intake(spark: SparkSession, given: Settings, directory: str, processor: Processor) -> None:
    """Restarts the query when it ends, for example because Kafka fails. Tasks run meanwhile."""
    checkpoint = Checkpoint(given.store, directory)
    cause = ""
    restarts: list[float] = []
    while len(restarts) <= QUERY_RESTARTS:
        brokers = retry("kafka", lambda: cluster.prepare_kafka(spark, given))
        try:
            query = intake.start(
                spark, given, brokers, checkpoint, processor.announce, processor.deliver
            )
            log("query started", brokers=brokers)
            query.awaitTermination()
        except Exception as error:  # py4j and PySpark wrap all errors of the JVM
            # Spark puts the ids of the query around the cause. They would fill an event.
            message = str(error).split("terminated with exception: ", 1)[-1]
            cause = message.partition(" SQLSTATE")[0][:500]
            log("query ended", cause=cause)

        now = time.monotonic()
        retry("s3", partial(checkpoint.note_failure, cause, now))
        restarts = [at for at in restarts if now - at < QUERY_WINDOW_S] + [now]
    raise RuntimeError(f"the query failed too often: {cause}")


def main() -> int:
    given = settings.parse(sys.argv[1:])
    for name in (signal.SIGTERM, signal.SIGINT):
        signal.signal(name, lambda *_: stopping.set())
    heartbeat.start(os.path.join(given.run_dir, "heartbeat"), lambda: SparkContext._jvm)
    directory = retry(
        "s3", lambda: fence.take_directory(given.store, given.generation, given.holder)
    )
    log("checkpoint directory ready", generation=given.generation, directory=directory)
    retry("older application to end", lambda: cluster.kill_older(given.master_uis))
    spark = cluster.start_session(given)
    app = spark.sparkContext.applicationId
    log("spark session started", app=app)

    environment = {
        "VP_RESULTS_BUCKET": given.results,
        "AWS_REGION": given.region,
        "AWS_ENDPOINT_URL_S3": given.s3_endpoint,
    }
    executors = Executors(spark.sparkContext, environment)
    processor = Processor(executors, given.store, given.generation, given.timeout_s, given.target_s)
    pool = ThreadPoolExecutor()
    # They end only with an error.
    threads = [
        pool.submit(run_intake, spark, given, directory, processor),
        pool.submit(cluster.check_registration, given.master_uis, app),
    ]
    refreshed_at = -math.inf
    interval_s = REFRESH_EVERY_S
    while not stopping.is_set():
        processor.wake.clear()
        now = time.monotonic()
        is_refresh = now >= refreshed_at + interval_s
        if is_refresh:
            refreshed_at = now
            executors.refresh()
        try:
            processor.step(now)
        except Interrupted as error:
            log("s3 is unreachable", cause=str(error))
            stopping.wait(0.5)
        if is_refresh and not stopping.is_set():
            for thread in threads:
                if thread.done():
                    thread.result()
            if executors.scala.isStopped():
                log("spark application has ended")
                return 1
            progress.write(
                given.run_dir,
                given.generation,
                open_jobs=len(processor.jobs),
                alarm=processor.describe_alarm(),
                demand=processor.estimate_demand(now),
                busy=executors.busy,
                events=events.offer(now),
            )
        interval_s = REFRESH_EVERY_S if processor.markers else IDLE_REFRESH_EVERY_S
        processor.wake.wait(refreshed_at + interval_s - time.monotonic())
    log("stopping")
    return 0


if __name__ == "__main__":
    code = 1
    try:
        code = main()
    except Fenced as error:
        log("fenced by a higher generation", cause=str(error))
        code = 3
    except SystemExit as error:
        code = error.code if isinstance(error.code, int) else 1
    except Exception as error:  # the JVM has ended, or there is a bug; the agent restarts it
        traceback.print_exc()
        log("driver failed", cause=f"{type(error).__name__}: {error}"[:2000])
    os._exit(code)  # at once: threads that wait for Spark must not keep a fenced driver alive
