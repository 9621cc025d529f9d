"""Connects the driver to Spark and Kafka: kills older applications, starts the session, creates the
topic.

The driver calls master UIs by IP address, because only the JVMs read the hosts file with the names.
"""

import contextlib
import http.client
import json
import os
import re
import socket
import time
import urllib.parse
import zipfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any, TypedDict

import pyspark
from pyspark import SparkConf
from pyspark.sql import SparkSession

from . import validation
from .errors import Interrupted
from .executors import MAX_RUNS
from .intake import PARTITIONS, TOPIC
from .log import log
from .objects import Store
from .settings import Settings

APP = "vp-driver"
CHECK_EVERY_S = 4.0
# An old master may still say that it serves.
MISSES_IN_A_ROW = 3


class Brokers(TypedDict):
    """`kafka/brokers.json` in the cluster's bucket."""

    brokers: list[str]


def _ask(ui: str, path: str, form: dict[str, str] | None = None) -> bytes:
    """Returns nothing if the master does not answer."""
    body = urllib.parse.urlencode(form) if form else None
    headers = {"Content-Type": "application/x-www-form-urlencoded"} if form else {}
    try:
        with contextlib.closing(http.client.HTTPConnection(ui, timeout=5)) as connection:
            connection.request("POST" if form else "GET", path, body, headers)
            return connection.getresponse().read()
    except (OSError, http.client.HTTPException):
        return b""


def _list_applications(uis: list[str]) -> Iterator[tuple[str, list[str]]]:
    """Yields the UI of each master that serves, with the ids of our applications there."""
    for ui in uis:
        try:
            state = json.loads(_ask(ui, "/json/"))
        except ValueError:
            continue
        if state.get("status") == "ALIVE":
            yield ui, [app["id"] for app in state.get("activeapps", ()) if app.get("name") == APP]


def check_registration(uis: list[str], app: str) -> None:
    """Runs until the serving master no longer lists the application, then raises.

    A new master removes an application that answers too late, and does not tell it. The
    application would never get an executor again.
    """
    misses = 0
    while misses < MISSES_IN_A_ROW:
        time.sleep(CHECK_EVERY_S)
        listed = [app in apps for _, apps in _list_applications(uis)]
        misses = misses + 1 if listed and not any(listed) else 0
    raise RuntimeError("the Spark master does not list this application")


def kill_older(uis: list[str]) -> None:
    """Kills the applications of older drivers, to free their cores and end their tasks. Raises
    Interrupted until none is left.
    """
    older = [(ui, app) for ui, apps in _list_applications(uis) for app in apps]
    for ui, app in older:
        log("killing an older application", app=app)
        _ask(ui, "/app/kill/", {"id": app, "terminate": "true"})
    if older:
        raise Interrupted("the master still lists it")


def _zip_package(run_dir: str) -> str:
    """Packs this package for the workers."""
    path = os.path.join(run_dir, "vpdriver.zip")
    with zipfile.ZipFile(path, "w", zipfile.ZIP_DEFLATED) as out:
        for file in sorted(Path(__file__).parent.glob("*.py")):
            out.write(file, f"vpdriver/{file.name}")
    return path


def _make_class_path(directory: str) -> str:
    """Leaves out jars that Spark has itself: ours would be loaded first and break it (netty,
    slf4j).
    """

    def strip_version(jar: Path) -> str:
        return re.sub(r"(_2\.1\d)?-\d[\w.\-]*\.jar$", "", jar.name)

    own = set(map(strip_version, Path(pyspark.__file__).with_name("jars").iterdir()))
    jars = sorted(Path(directory).glob("*.jar"))
    return ":".join(str(jar) for jar in jars if strip_version(jar) not in own)


def start_session(settings: Settings) -> SparkSession:
    """Only the query's checkpoint uses S3A."""
    source = "EnvironmentVariable" if os.environ.get("AWS_ACCESS_KEY_ID") else "InstanceProfile"
    provider = f"software.amazon.awssdk.auth.credentials.{source}CredentialsProvider"
    jars = _make_class_path(settings.jars)
    pairs = {
        "spark.app.name": APP,
        "spark.master": settings.master,
        "spark.driver.host": settings.address,
        "spark.driver.bindAddress": settings.address,
        "spark.driver.memory": f"{settings.driver_memory_mib}m",
        "spark.executor.memory": f"{settings.executor_memory_mib}m",
        # No limit. Without this setting the master's default for applications would apply.
        "spark.cores.max": str(2**30),
        # roles/spark-worker/role.yaml counts on this number.
        "spark.executor.cores": "2",
        "spark.driver.extraClassPath": jars,
        "spark.executor.extraClassPath": jars,
        "spark.submit.pyFiles": _zip_package(settings.run_dir),
        "spark.pyspark.python": settings.python,
        "spark.sql.warehouse.dir": os.path.join(settings.run_dir, "warehouse"),
        "spark.ui.enabled": "false",
        "spark.ui.showConsoleProgress": "false",
        # Between two pools: the intake, and all tasks of jobs.
        "spark.scheduler.mode": "FAIR",
        "spark.scheduler.minRegisteredResourcesRatio": "0",
        "spark.locality.wait": "0",
        "spark.task.maxFailures": str(MAX_RUNS),
        "spark.python.worker.reuse": "true",
        "spark.executor.heartbeatInterval": "3s",
        "spark.network.timeout": "30s",
        "spark.network.timeoutInterval": "10s",
        # Without the migration of blocks: the job has none, and an executor would exit later.
        "spark.decommission.enabled": "true",
        "spark.sql.shuffle.partitions": "2",
        "spark.sql.adaptive.enabled": "false",
        "spark.sql.streaming.minBatchesToRetain": "20",
        # Each poll of an idle query asks every broker, and costs about 10 ms of CPU time in all.
        "spark.sql.streaming.pollingDelay": "500ms",
        # Hadoop buffers each checkpoint here. It ignores TMPDIR and java.io.tmpdir.
        "spark.hadoop.hadoop.tmp.dir": "${java.io.tmpdir}/hadoop",
        # The default is derived from the directory above, and fails if the path has a space.
        "spark.hadoop.fs.s3a.buffer.dir": "${java.io.tmpdir}/hadoop/s3a",
        "spark.hadoop.fs.s3a.endpoint": settings.s3_endpoint,
        "spark.hadoop.fs.s3a.endpoint.region": settings.region,
        "spark.hadoop.fs.s3a.path.style.access": "true",
        "spark.hadoop.fs.s3a.connection.ssl.enabled": str(
            not settings.s3_endpoint.startswith("http:")
        ).lower(),
        "spark.hadoop.fs.s3a.aws.credentials.provider": provider,
        "spark.hadoop.fs.s3a.change.detection.mode": "none",
        "spark.hadoop.fs.s3a.attempts.maximum": "5",
    }
    return SparkSession.builder.config(conf=SparkConf().setAll(list(pairs.items()))).getOrCreate()


def prepare_kafka(spark: SparkSession, settings: Settings) -> str:
    """Creates the topic if it does not exist, and returns the brokers. Raises Interrupted."""
    addresses = settings.brokers.split(",") if settings.brokers else _read_brokers(settings)
    # With names, the addresses only spare it a long wait for brokers that are away.
    has_only_names = settings.broker_names and not addresses
    if not has_only_names and not any(map(_is_reachable, addresses)):
        raise Interrupted("no broker is published and reachable")
    # A broker keeps its name when it moves. Kafka clients on all workers resolve it when they
    # connect.
    brokers = settings.broker_names or ",".join(addresses)
    try:
        _create_topic(spark._jvm, brokers, settings.replication)
    except Exception as error:  # py4j wraps all errors: too few brokers, no controller, timeouts
        if "TopicExistsException" not in str(error):
            raise Interrupted(str(error).strip().splitlines()[0][:300]) from error
    return brokers


def _read_brokers(settings: Settings) -> list[str]:
    store = Store(settings.s3_endpoint, settings.region, settings.cluster_bucket)
    record = validation.read_derivable(store, "kafka/brokers.json", Brokers)
    names = record["brokers"] if record else []
    return [name for name in names if re.fullmatch(r"[\w.\-]+:\d+", name)]


def _is_reachable(address: str) -> bool:
    host, _, port = address.rpartition(":")
    try:
        socket.create_connection((host, int(port)), timeout=2).close()
    except (OSError, OverflowError, ValueError):
        return False
    return True


def _create_topic(jvm: Any, brokers: str, replication: int) -> None:
    given = jvm.java.util.Properties()
    given.setProperty("bootstrap.servers", brokers)
    given.setProperty("request.timeout.ms", "10000")
    given.setProperty("default.api.timeout.ms", "20000")
    admin = jvm.org.apache.kafka.clients.admin.AdminClient.create(given)
    try:
        if TOPIC in set(admin.listTopics().names().get()):
            return
        # py4j cannot pass a Short, so Java parses it from text.
        topic = jvm.org.apache.kafka.clients.admin.NewTopic(
            TOPIC, PARTITIONS, jvm.java.lang.Short.valueOf(str(replication))
        )
        topic.configs(jvm.java.util.HashMap({"min.insync.replicas": str(min(2, replication))}))
        wanted = jvm.java.util.ArrayList()
        wanted.add(topic)
        admin.createTopics(wanted).all().get()
    finally:
        admin.close()
