"""Watches the drivers' applications through the web UIs of the Spark masters, and kills old ones.

The masters are looked up in the agent's hosts file each time, because they move while a driver
runs. Python's own resolver would not read that file in a region of processes.
"""

import contextlib
import http.client
import json
import time
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

from vpdriver.common.errors import Interrupted
from vpdriver.common.log import log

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
MAX_PAGE_BYTES = 16 << 20


def _find_addresses(hosts_file: str) -> list[str]:
    with open(hosts_file, encoding="utf-8") as file:
        entries = [line.split() for line in file]
    return [entry[0] for entry in entries if ROLE in entry[1:]]


def _request(address: str, port: int) -> bytes:
    """Returns the body of the response, which is empty if the server is unreachable."""
    try:
        connection = http.client.HTTPConnection(address, port, timeout=CONNECT_TIMEOUT_S)
        with contextlib.closing(connection):
            connection.connect()
            connection.sock.settimeout(RESPONSE_TIMEOUT_S)
            connection.request("GET", "/json/")
            return connection.getresponse().read(MAX_PAGE_BYTES)
    except OSError, http.client.HTTPException:
        return b""


def read_page(address: str, port: int) -> Any:
    """Returns the state that a master or a worker shows, which is empty if it is unreachable."""
    try:
        return json.loads(_request(address, port))
    except ValueError:
        return {}


class ActiveMaster(NamedTuple):
    # This has the scheme spark://.
    url: str
    # These are the ids of our applications.
    apps: list[str]
    # These are the addresses of the workers on which it may launch executors.
    workers: set[str]


def _list_active(hosts_file: str) -> Iterator[ActiveMaster]:
    for address in _find_addresses(hosts_file):
        state = read_page(address, UI_PORT)
        if state.get("status") == "ALIVE":
            apps = [app["id"] for app in state.get("activeapps", ()) if app.get("name") == APP_NAME]
            alive = [worker for worker in state.get("workers", ()) if worker["state"] == "ALIVE"]
            yield ActiveMaster(state["url"], apps, {worker["host"] for worker in alive})


def wait_for_active(hosts_file: str) -> None:
    """Waits until a master is active, because Spark repeats a registration only every 20 s.

    After the time of a failover, it leaves the waiting to Spark.
    """
    deadline = time.monotonic() + FAILOVER_S
    while not any(_list_active(hosts_file)) and time.monotonic() < deadline:
        time.sleep(POLL_FAILOVER_EVERY_S)


def watch_registration(hosts_file: str, app: str, on_workers: Callable[[set[str]], None]) -> None:
    """Runs until the active master no longer lists the application, then raises.

    A new master removes an application that responds too late, and does not tell it. The
    application would never get an executor again. Each check passes the workers to `on_workers`.
    """
    misses = 0
    while misses < MISSES_IN_A_ROW:
        time.sleep(CHECK_EVERY_S)
        active = list(_list_active(hosts_file))
        is_listed = any(app in master.apps for master in active)
        misses = misses + 1 if active and not is_listed else 0
        on_workers({worker for master in active for worker in master.workers})
    raise RuntimeError("the Spark master does not list this application")


def kill_older_applications(jvm: Any, hosts_file: str) -> None:
    """Kills the applications of older drivers, to free their cores and end their tasks.

    Raises Interrupted until none is left.
    """
    older = [(master.url, app) for master in _list_active(hosts_file) for app in master.apps]
    for master, app in older:
        log("killing an older application", app=app)
        try:
            jvm.vp.SparkInternals.endApplication(master, app)
        except Exception as error:
            # py4j wraps all errors, such as that of a master that has just died.
            raise Interrupted(str(error)[:300]) from error
    if older:
        raise Interrupted("the master still lists it")
