"""A simulation in which tasks and requests to S3 take time, on as many threads as the driver has.

Ingest, `publish`, Spark and the requests' CPU time take none, so its figures are optimistic.
"""

import heapq
import itertools
import json
import random
from collections import deque
from collections.abc import Callable, Iterable
from concurrent.futures import Future
from functools import partial
from typing import Any
from unittest.mock import Mock, patch

from fakes import FINISHED, JOB, InstantPool, build_success, make_batch
from simulation import KEEPS_RUNNING, LiveSimulation, Simulation
from vpdriver.common.capacity import FEEDER_THREADS
from vpdriver.control import feeder
from vpdriver.control.event_loop import REQUEST_THREADS
from vpdriver.jobs.job import Attempt
from vpdriver.storage import keys

# This is REFRESH_EVERY_S of main.py.
STEP_EVERY_S = 0.25
# A step and the pause after it take this long for each active job, as measured with 670 of them.
STEP_S_PER_JOB = 0.00015
SHORT_TASK_S = 1.3


class TimedSimulation(LiveSimulation):
    """It has no broadcast until a test adds one."""

    def __init__(self, cores: int, latency_s: float, task_s: float, seed: int = 1) -> None:
        Simulation.__init__(self)
        self.cores = cores
        self.task_s = task_s
        self.paused_until = 0.0
        self.dice = random.Random(seed)
        self.draw_latency_s: Callable[[], float] = lambda: latency_s
        # The response to such a request comes this much later, given its method and its key.
        self.hang_s: Callable[[str, str], float] = lambda method, key: 0

        self.timers: list[tuple[float, int, Callable[[], object]]] = []
        self.timer_numbers = itertools.count()
        self.idle_threads = REQUEST_THREADS
        self.queued_calls: deque[Callable[[], None]] = deque()
        self.driver.loop.pool = Mock(submit=self._submit)

        # These are the start and the end of each attempt.
        self.busy_periods: list[tuple[float, float]] = []
        self.segments_sent_at: list[float] = []
        self.segment_delays_s: list[float] = []

    # The clock

    def call_later(self, delay_s: float, action: Callable[[], object]) -> None:
        heapq.heappush(self.timers, (self.now + delay_s, next(self.timer_numbers), action))

    def step(self, seconds: float = 0) -> None:
        """Lets time pass, and steps the driver whenever main.py would."""
        end = self.now + seconds
        while self.now < end:
            self.driver.wake.clear()
            self._step_driver()

            wake_at = min(self.now + STEP_EVERY_S, end)
            while self.timers and self.timers[0][0] <= self._choose_next_step(wake_at):
                due_at, _, action = heapq.heappop(self.timers)
                self.now = max(self.now, due_at)
                action()
            self.now = self._choose_next_step(wake_at)

    def _choose_next_step(self, wake_at: float) -> float:
        return max(self.now, self.paused_until if self.driver.wake.is_set() else wake_at)

    def _step_driver(self) -> None:
        first_request = len(self.store.requests)
        self.step_driver_once()
        for attempt in self.started[len(self.busy_periods) :]:
            self._schedule_outcome(attempt)
        # A request on the control loop's own thread holds up everything.
        self.now += self._time_requests(first_request)
        self.paused_until = self.now + STEP_S_PER_JOB * len(self.driver.registry.active_jobs)

    # The workers

    def _schedule_outcome(self, attempt: Attempt) -> None:
        is_short = attempt.task.startswith(("live", "assemble"))
        seconds = SHORT_TASK_S if is_short else self.task_s * self.dice.uniform(0.7, 1.3)
        self.busy_periods.append((self.now, self.now + seconds))

        finished = FINISHED if attempt.task == "unchunked" else None
        outcome = self.outcomes.get(attempt.task, build_success(seconds, finished=finished))
        if outcome is not KEEPS_RUNNING:
            self.outcomes[attempt.group] = outcome
            self.call_later(seconds, partial(self._end_attempt, attempt))

    def _end_attempt(self, attempt: Attempt) -> None:
        running = next(running for running in self.running if running.attempt is attempt)
        self.running.remove(running)
        running.run(running.attempt, running.request)

    # LiveSimulation would report the same time for every task.
    run = Simulation.run

    def measure_busy_fraction(self, since: float) -> float:
        overlaps_s = (min(end, self.now) - max(start, since) for start, end in self.busy_periods)
        return sum(max(0, overlap_s) for overlap_s in overlaps_s) / (self.now - since) / self.cores

    # S3

    def _submit(self, call: Callable[[], Any]) -> Future[Any]:
        future: Future[Any] = Future()
        self.queued_calls.append(partial(self._execute, call, future))
        self._occupy_thread()
        return future

    def _occupy_thread(self) -> None:
        if self.idle_threads and self.queued_calls:
            self.idle_threads -= 1
            self.call_later(self.draw_latency_s() / 2, self.queued_calls.popleft())

    def _execute(self, call: Callable[[], Any], future: Future[Any]) -> None:
        """A call takes effect halfway through its first request, so its answer can be stale."""
        first_request = len(self.store.requests)
        answer = InstantPool().submit(call)
        remaining_s = max(0, self._time_requests(first_request) - self.draw_latency_s() / 2)
        self.call_later(remaining_s, partial(self._respond, answer, future))

    def _respond(self, answer: Future[Any], future: Future[Any]) -> None:
        if error := answer.exception():
            future.set_exception(error)
        else:
            future.set_result(answer.result())
        self.idle_threads += 1
        self._occupy_thread()

    def _time_requests(self, first_request: int) -> float:
        """Sums the times of the latest requests, and schedules the events of their writes."""
        total_s = 0.0
        for method, key in self.store.requests[first_request:]:
            total_s += self.draw_latency_s() + self.hang_s(method, key)
            job = key.removeprefix(keys.JOBS).partition("/")[0]
            if (method, key) == ("put", keys.result(job)):
                self.call_later(total_s, partial(self._publish, job, self.read_result(job)))
            if (method, key) == ("put", keys.window(JOB)):
                self.call_later(total_s, partial(self._show_segments, self.window.stop))
        return total_s

    def _publish(self, job: str, result: Any) -> None:
        if result.get("state", "processing") != "processing":
            self.store.objects[keys.closed(job)] = json.dumps(result).encode()
            self.store.objects.pop(keys.open(job), None)

    def _show_segments(self, window_end: int) -> None:
        for sent_at in self.segments_sent_at[len(self.segment_delays_s) : window_end]:
            self.segment_delays_s.append(self.now - sent_at)

    # Sources of work

    def start_broadcast(self, segments: int, after_s: float = 0) -> None:
        """Sends a segment of JOB every two seconds, and then the final one."""
        self.add_broadcast(JOB)
        for number in range(segments):
            self.segments_sent_at.append(self.now + after_s + 2 * number)
            self.call_later(after_s + 2 * number, self.send_segments)
        self.call_later(after_s + 2 * segments, partial(self.send_segments, is_last=True))

    def start_batch(self, item_count: int) -> None:
        self.store.objects |= make_batch(item_count)
        self.call_later(0, partial(self._step_feeder, feeder.Feeder(self.store)))

    def _step_feeder(self, batch_feeder: feeder.Feeder) -> None:
        """The new jobs open only when the entire step has ended."""
        saved_s = 0.0

        def map_items[T](request: Callable[[int], T], numbers: Iterable[int]) -> list[T]:
            nonlocal saved_s
            threads_s = [0.0] * FEEDER_THREADS
            answers = []
            for number in numbers:
                first_of_item = len(self.store.requests)
                answers.append(request(number))
                heapq.heapreplace(threads_s, threads_s[0] + self._time_requests(first_of_item))
            saved_s += sum(threads_s) - max(threads_s)
            return answers

        first_request = len(self.store.requests)
        with patch.object(feeder, "map_items", map_items):
            batch_feeder.step(self.driver.batch_jobs_at_once, self.now)
        step_s = self._time_requests(first_request) - saved_s

        for method, key in self.store.requests[first_request:]:
            job = key.removeprefix(keys.reference(""))
            if method == "put" and job != key:
                self.call_later(step_s, partial(self.add_batch_job, job))
        self.call_later(step_s + feeder.STEP_EVERY_S, partial(self._step_feeder, batch_feeder))
