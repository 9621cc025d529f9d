"""The Spark driver. It takes over from older drivers, then reads Kafka and processes jobs.

Exit codes: 0 stopped by a signal, 1 an error that a restart may fix, 2 wrong settings, 3 fenced by
a higher generation.
"""

import math
import os
import signal
import sys
import time
import traceback
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path

from pyspark import SparkContext
from pyspark.sql import SparkSession

from vpdriver.common import events, heartbeat, progress
from vpdriver.common.errors import Fenced
from vpdriver.common.log import log
from vpdriver.common.waiting import retry, stopping
from vpdriver.control.feeder import Feeder
from vpdriver.control.processor import Processor
from vpdriver.kafka.checkpoint import Checkpoint
from vpdriver.kafka.intake import Intake
from vpdriver.kafka.query_supervisor import QuerySupervisor
from vpdriver.settings import Settings, parse_settings
from vpdriver.spark import masters, session
from vpdriver.spark.executors import Executors
from vpdriver.spark.launches import LaunchMonitor
from vpdriver.spark.serialization import create_context
from vpdriver.storage import fence, objects

# Spark is polled, because no event announces a new worker. Steps in between do not call the JVM.
REFRESH_EVERY_S = 0.25
IDLE_REFRESH_EVERY_S = 1.0
# Each step is followed by a pause of this many times its CPU time.
PAUSE_PER_STEP = 4
# Every response from S3 waits for the pause, also that for a stream's segment.
MAX_PAUSE_S = 0.1
# The driver does not serve once S3 has answered none of its requests for this long.
MAX_S3_OUTAGE_S = 15.0


def run_intake(settings: Settings, processor: Processor) -> None:
    """Copies blocks from Kafka to S3. Tasks run meanwhile, even if Kafka is unavailable."""
    # Only the query needs the checkpoint and Spark SQL, so no task waits for these slow steps.
    directory = Path(settings.run_dir, "checkpoint")
    checkpoint = retry("s3", lambda: Checkpoint(settings.store, directory))
    spark = SparkSession.builder.getOrCreate()

    intake = Intake(spark, settings, checkpoint, processor)
    QuerySupervisor(intake, checkpoint, processor.dispatcher.fleet).run()


def run_control_loop(
    settings: Settings,
    executors: Executors,
    processor: Processor,
    launches: LaunchMonitor,
    background: list[Future[None]],
) -> int:
    """Steps the processor until the driver must stop, and returns the exit code.

    The work in `background` ends only with an error, which is raised here.
    """
    refreshed_at = -math.inf
    interval_s = REFRESH_EVERY_S
    while not stopping.is_set():
        processor.wake.clear()
        now = time.monotonic()
        is_refresh_due = now >= refreshed_at + interval_s
        if is_refresh_due:
            refreshed_at = now
            executors.refresh()

        cpu_before_s = time.thread_time()
        processor.step(now)
        step_s = time.thread_time() - cpu_before_s

        if is_refresh_due and not stopping.is_set():
            for future in background:
                if future.done():
                    future.result()
            if executors.is_stopped():
                log("spark application has ended")
                return 1
            report_to_agent(settings, executors, processor, launches, now)

        # With hundreds of cores, the next step is always due. Its pass over all jobs would then
        # keep Python's interpreter lock from the threads that make the requests.
        time.sleep(min(PAUSE_PER_STEP * step_s, MAX_PAUSE_S))

        interval_s = IDLE_REFRESH_EVERY_S if processor.is_idle else REFRESH_EVERY_S
        processor.wake.wait(refreshed_at + interval_s - time.monotonic())

    log("stopping")
    return 0


def report_to_agent(
    settings: Settings,
    executors: Executors,
    processor: Processor,
    launches: LaunchMonitor,
    now: float,
) -> None:
    if objects.measure_outage_s() >= MAX_S3_OUTAGE_S:
        progress.write_refusal(settings.run_dir, "the driver cannot use S3")
        return

    progress.write(
        settings.run_dir,
        settings.generation,
        counts=processor.count_jobs(),
        alarm=processor.describe_alarm(),
        progress=processor.describe_progress(now),
        demand=processor.estimate_demand(now),
        busy={address: load.tasks for address, load in executors.loads.items() if load.tasks},
        oldest_jobs=processor.dispatcher.find_oldest_jobs(),
        faulty=dict.fromkeys(launches.failing, "fails") | processor.dispatcher.fleet.list_faulty(),
        events=events.offer(now),
    )


def take_over(settings: Settings) -> SparkContext:
    """Fences older drivers, frees their cores, and registers this one with the active master."""
    retry("s3", lambda: fence.take_directory(settings.store, settings.generation, settings.holder))
    configuration = session.launch_jvm(settings)

    def kill_predecessors() -> None:
        # If this driver was superseded meanwhile, it would kill its successor's application.
        fence.check(settings.store, settings.generation)
        masters.kill_older_applications(SparkContext._jvm, settings.hosts_file)

    masters.wait_for_active(settings.hosts_file)
    retry("older application to end", kill_predecessors)
    return create_context(configuration)


def main() -> int:
    settings = parse_settings(sys.argv[1:])
    for stop_signal in (signal.SIGTERM, signal.SIGINT):
        signal.signal(stop_signal, lambda *_: stopping.set())
    heartbeat.start(os.path.join(settings.run_dir, "heartbeat"), lambda: SparkContext._jvm)

    context = take_over(settings)
    app = context.applicationId
    log("spark context started", app=app)

    worker_environment = {
        "VP_RESULTS_BUCKET": settings.results,
        "AWS_REGION": settings.region,
        "AWS_ENDPOINT_URL_S3": settings.s3_endpoint,
    }
    executors = Executors(context, settings.store, worker_environment)
    processor = Processor(
        executors, settings.store, settings.generation, settings.timeout_s, settings.target_s
    )

    launches = LaunchMonitor(app, settings.timeout_s)

    def poll_launches(addresses: set[str]) -> None:
        launches.poll(addresses, serving=executors.loads)

    feeder = Feeder(settings.store, lambda: processor.batch_stalls)
    has_batches = processor.discovery.has_batches
    pool = ThreadPoolExecutor()
    background = [
        pool.submit(run_intake, settings, processor),
        pool.submit(feeder.run, has_batches, lambda: processor.batch_jobs_at_once),
        pool.submit(masters.watch_registration, settings.hosts_file, app, poll_launches),
    ]
    return run_control_loop(settings, executors, processor, launches, background)


if __name__ == "__main__":
    exit_code = 1
    try:
        exit_code = main()
    except Fenced as error:
        log("fenced by a higher generation", cause=str(error))
        exit_code = 3
    except SystemExit as error:
        exit_code = error.code if isinstance(error.code, int) else 1
    except Exception as error:
        # The JVM has ended, or there is a bug. The agent will restart the driver.
        traceback.print_exc()
        log("driver failed", cause=f"{type(error).__name__}: {error}"[:2000])
    # A normal exit would join the threads that wait for Spark, and so keep a fenced driver alive.
    os._exit(exit_code)
