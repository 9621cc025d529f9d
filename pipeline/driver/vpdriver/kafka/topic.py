"""Finds the Kafka brokers, and creates the topic with the JVM's admin client."""

import re
import socket
from typing import Any

from vpdriver.common.errors import Interrupted
from vpdriver.settings import Settings
from vpdriver.storage import keys, validation
from vpdriver.storage.blocks import PARTITIONS, TOPIC
from vpdriver.storage.objects import Store
from vpdriver.storage.records import BrokerList

# These two are those of roles/kafka/.
SLOT_NAME = re.compile(r"\bkafka-\d+$", re.MULTILINE)
PORT = 9092

# A call that has chosen a lost broker waits for it to the end, even if its partitions have new
# leaders by then. With Kafka's default, that would take a minute.
CALL_TIMEOUT_MS = 4000
CLIENT_OPTIONS = {
    # Each JVM has its own user in its role's jaas.conf, so no password is sent to the workers.
    "security.protocol": "SASL_PLAINTEXT",
    "sasl.mechanism": "PLAIN",
    "default.api.timeout.ms": str(CALL_TIMEOUT_MS),
    "request.timeout.ms": "3000",
    "socket.connection.setup.timeout.ms": "1500",
    "socket.connection.setup.timeout.max.ms": "3000",
}


def prepare(jvm: Any, settings: Settings) -> str:
    """Creates the topic if it does not exist, and returns the brokers. Raises Interrupted."""
    addresses = settings.brokers.split(",") if settings.brokers else _read_brokers(settings)
    names = _read_names(settings.hosts_file)
    # If there are names, the addresses serve only to avoid a long wait for brokers that are down.
    has_only_names = names and not addresses
    if not has_only_names and not any(map(_is_reachable, addresses)):
        raise Interrupted("no broker is published and reachable")

    # A broker keeps its name when it moves. Kafka clients on all workers resolve it when they
    # connect.
    brokers = ",".join(names or addresses)
    try:
        _create_topic(jvm, brokers, settings.replication)
    except Exception as error:
        # py4j wraps all errors, such as too few brokers, no controller, and timeouts. If somebody
        # else has just created the topic, the next attempt finds it.
        raise Interrupted(str(error).strip().splitlines()[0][:300]) from error
    return brokers


def _read_names(hosts_file: str) -> list[str]:
    """The names are no setting, because the driver may start before any broker has a node."""
    with open(hosts_file, encoding="utf-8") as file:
        return [f"{name}:{PORT}" for name in sorted(SLOT_NAME.findall(file.read()))]


def _read_brokers(settings: Settings) -> list[str]:
    store = Store(settings.s3_endpoint, settings.region, settings.cluster_bucket)
    record = validation.read_or_discard(store, keys.BROKERS, BrokerList)
    addresses = record["brokers"] if record else []
    return [address for address in addresses if re.fullmatch(r"[\w.\-]+:\d+", address)]


def _is_reachable(address: str) -> bool:
    host, _, port = address.rpartition(":")
    try:
        socket.create_connection((host, int(port)), timeout=2).close()
    except OSError, OverflowError, ValueError:
        return False
    return True


def build_properties(jvm: Any, brokers: str, options: dict[str, str]) -> Any:
    """Returns the configuration of a Java client, with these further options."""
    properties = jvm.java.util.Properties()
    for name, value in (CLIENT_OPTIONS | {"bootstrap.servers": brokers} | options).items():
        properties.setProperty(name, value)
    return properties


def _create_topic(jvm: Any, brokers: str, replication: int) -> None:
    properties = build_properties(jvm, brokers, options={})
    admin = jvm.org.apache.kafka.clients.admin.AdminClient.create(properties)
    try:
        if TOPIC in set(admin.listTopics().names().get()):
            return
        # py4j cannot pass a Short, so Java parses it from text.
        topic = jvm.org.apache.kafka.clients.admin.NewTopic(
            TOPIC, PARTITIONS, jvm.java.lang.Short.valueOf(str(replication))
        )
        topic.configs(jvm.java.util.HashMap({"min.insync.replicas": str(min(2, replication))}))
        new_topics = jvm.java.util.ArrayList()
        new_topics.add(topic)
        admin.createTopics(new_topics).all().get()
    finally:
        admin.close()
