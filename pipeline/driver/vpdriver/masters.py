"""Watches the drivers' applications through the web UIs of the Spark masters, and kills old ones.

The masters are looked up in the agent's hosts file each time, because they move while a driver
runs. Python's own resolver would not read that file in a region of processes.
"""

import contextlib
import http.client
import json
import time
from collections.abc import Iterator
from typing import Any

from .errors import Interrupted
from .log import log

APP_NAME = "vp-driver"
# These two are those of roles/spark-master/.
ROLE = "spark-master"
UI_PORT = 8080
CHECK_EVERY_S = 4.0
# One miss proves nothing, because a deposed master may still say that it is active.
MISSES_IN_A_ROW = 3
# A standby master takes over within this time (roles/spark-master/role.yaml).
FAILOVER_S = 20.0
POLL_FAILOVER_EVERY_S = 0.25
# The kernel accepts a connection however busy the master is, while a dead instance stays silent.
CONNECT_TIMEOUT_S = 0.5
RESPONSE_TIMEOUT_S = 5.0


def _find_addresses(hosts_file: str) -> list[str]:
    with open(hosts_file, encoding="utf-8") as file:
        entries = [line.split() for line in file]
    return [entry[0] for entry in entries if ROLE in entry[1:]]


def _request(address: str, path: str) -> bytes:
    """Returns the body of the response, which is empty if the master is unreachable."""
    try:
        connection = http.client.HTTPConnection(address, UI_PORT, timeout=CONNECT_TIMEOUT_S)
        with contextlib.closing(connection):
            connection.connect()
            connection.sock.settimeout(RESPONSE_TIMEOUT_S)
            connection.request("GET", path)
            return connection.getresponse().read()
    except (OSError, http.client.HTTPException):
        return b""


def _list_applications(hosts_file: str) -> Iterator[tuple[str, list[str]]]:
    """Yields the spark:// URL of each active master, with the ids of our applications there."""
    for address in _find_addresses(hosts_file):
        try:
            state = json.loads(_request(address, "/json/"))
        except ValueError:
            continue
        if state.get("status") == "ALIVE":
            apps = state.get("activeapps", ())
            yield state["url"], [app["id"] for app in apps if app.get("name") == APP_NAME]


def wait_for_active(hosts_file: str) -> None:
    """Waits until a master is active, because Spark repeats a registration only every 20 s.

    After the time of a failover, it leaves the waiting to Spark.
    """
    deadline = time.monotonic() + FAILOVER_S
    while not any(_list_applications(hosts_file)) and time.monotonic() < deadline:
        time.sleep(POLL_FAILOVER_EVERY_S)


def watch_registration(hosts_file: str, app: str) -> None:
    """Runs until the active master no longer lists the application, then raises.

    A new master removes an application that responds too late, and does not tell it. The
    application would never get an executor again.
    """
    misses = 0
    while misses < MISSES_IN_A_ROW:
        time.sleep(CHECK_EVERY_S)
        listed = [app in apps for _, apps in _list_applications(hosts_file)]
        misses = misses + 1 if listed and not any(listed) else 0
    raise RuntimeError("the Spark master does not list this application")


def kill_older_applications(jvm: Any, hosts_file: str) -> None:
    """Kills the applications of older drivers, to free their cores and end their tasks.

    Raises Interrupted until none is left.
    """
    older = [(master, app) for master, apps in _list_applications(hosts_file) for app in apps]
    for master, app in older:
        log("killing an older application", app=app)
        try:
            jvm.vp.MasterClient.endApplication(master, app)
        except Exception as error:
            # py4j wraps all errors, such as that of a master that has just died.
            raise Interrupted(str(error)[:300]) from error
    if older:
        raise Interrupted("the master still lists it")
