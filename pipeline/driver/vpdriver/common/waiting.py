"""Waits for a service that the driver cannot do without, unless the driver is stopping."""

import math
import threading
import time
from collections.abc import Callable

from .errors import Interrupted
from .log import log

stopping = threading.Event()


def retry[T](what: str, work: Callable[[], T]) -> T:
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
