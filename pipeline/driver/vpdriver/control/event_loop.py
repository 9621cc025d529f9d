"""Lets the control loop wait for many requests to S3 at once.

Coroutines run on the control loop's thread, so they share the jobs' state without locks, and that
state changes under them only at an `await`. Other threads make nothing but the requests.

Unlike that of asyncio, this loop is stepped by its caller and reads no clock, so tests can choose
the time and the order of all responses.
"""

import functools
import math
import threading
import types
from collections import deque
from collections.abc import Callable, Coroutine, Generator
from concurrent.futures import Executor, Future, ThreadPoolExecutor
from typing import Any

from vpdriver.common.errors import Interrupted
from vpdriver.common.log import log

# At 60 ms each, these make 1,000 requests a second, and 500 cores with clips need about 400.
REQUEST_THREADS = 64
RETRY_AFTER_S = 0.5


@types.coroutine
def in_thread[**P, T](
    function: Callable[P, T], *arguments: P.args, **keywords: P.kwargs
) -> Generator[Callable[[], T], Future[T], T]:
    """Awaits a blocking call, which must not touch anything that the control loop changes."""
    future = yield functools.partial(function, *arguments, **keywords)
    return future.result()


class EventLoop:
    """Runs at most one coroutine for each name, so the requests under one name keep their order.

    A coroutine may raise Interrupted, after which its name is blocked for a moment. Any other
    exception is raised by `start` or `advance`.
    """

    def __init__(self, wake: threading.Event) -> None:
        """`wake` is set whenever `advance` has something to do."""
        self.wake = wake
        self.pool: Executor = ThreadPoolExecutor(REQUEST_THREADS, thread_name_prefix="s3")
        self.running: dict[str, Coroutine[Any, Any, None]] = {}
        self.responses: deque[tuple[str, Future[Any]]] = deque()

        # All times are monotonic seconds. Coroutines read `now`, because an argument would age.
        self.now = -math.inf
        self.retry_at: dict[str, float] = {}
        self.interrupted_at = -math.inf
        self.logged_at = -math.inf

    def can_start(self, name: str) -> bool:
        return name not in self.running and name not in self.retry_at

    def start(self, name: str, coroutine: Coroutine[Any, Any, None]) -> None:
        """Runs a coroutine up to its first request."""
        assert self.can_start(name), name
        self.running[name] = coroutine
        self._resume(name, None)

    def advance(self, now: float) -> None:
        """Sets the time, and resumes the coroutines whose requests have ended."""
        self.now = now
        self.retry_at = {name: due_at for name, due_at in self.retry_at.items() if due_at > now}
        # Later responses wait for the next step, so that tasks start in between.
        for _ in range(len(self.responses)):
            self._resume(*self.responses.popleft())

    def _resume(self, name: str, response: Future[Any] | None) -> None:
        try:
            request = self.running[name].send(response)
        except StopIteration:
            del self.running[name]
        except Interrupted as error:
            del self.running[name]
            self._back_off(name, error)
        else:
            self.pool.submit(request).add_done_callback(functools.partial(self._deliver, name))

    def _deliver(self, name: str, response: Future[Any]) -> None:
        self.responses.append((name, response))
        self.wake.set()

    def _back_off(self, name: str, error: Interrupted) -> None:
        self.retry_at[name] = self.now + RETRY_AFTER_S
        self.interrupted_at = self.now
        # An outage interrupts every job, which would flood the log.
        if self.now - self.logged_at >= RETRY_AFTER_S:
            self.logged_at = self.now
            log("s3 is unreachable", cause=str(error))
