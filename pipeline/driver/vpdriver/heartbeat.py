"""The heartbeat file. It shows the agent that the driver's Python process and JVM respond
(`liveness` in roles/driver/role.yaml).

A separate thread writes it, because the main thread may wait for S3 for minutes. That is no
failure.
"""

import os
import threading
import time
from collections.abc import Callable
from typing import Any

EVERY_S = 1.0


def start(path: str, jvm: Callable[[], Any]) -> None:
    """Renews the file until the process ends. `jvm()` returns the driver's JVM, or None before it
    runs.
    """
    threading.Thread(target=_run, args=(path, jvm), name="heartbeat", daemon=True).start()


def _run(path: str, jvm: Callable[[], Any]) -> None:
    while True:
        beat(path, jvm())
        time.sleep(EVERY_S)


def beat(path: str, jvm: Any) -> None:
    """Renews the file once the JVM has answered. Blocks while the JVM does not answer."""
    try:
        if jvm is not None:
            jvm.System.nanoTime()
        if os.path.exists(path):
            os.utime(path)  # works on a full disk
        else:
            with open(path, "w", encoding="utf-8") as out:
                out.write("alive\n")
    except Exception:  # the JVM has ended or the disk is full: the agent notices the old file
        return
