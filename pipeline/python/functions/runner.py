"""Calls a user's function for each frame of its tasks. It runs in the sandbox, between two ffmpegs.

    runner.py DIRECTORY

DIRECTORY has function.py. The standard input is a socket, on which each task arrives as the JSON of
`RunnerSettings` in pipeline/media/src/encode/passes.rs, with two descriptors: one for reading
frames, and one for writing rows or transformed frames. The process answers with a line of JSON, and
waits for the next task. pipeline/transcode/src/runner.rs is the other side.
"""

import contextlib
import errno
import fcntl
import importlib
import itertools
import json
import math
import os
import resource
import shutil
import socket
import sys
import time
import traceback
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field, replace
from fractions import Fraction
from types import ModuleType
from types import SimpleNamespace as Settings
from typing import BinaryIO

import numpy as np

STATUS_FILE = "function-status.json"
# Each status is padded to this size, so that it overwrites all of the previous one.
STATUS_BYTES = 64
MAX_SETTINGS_BYTES = 1 << 16

MIN_IMPORT_TIMEOUT_S = 60
MAX_FRAME_ROWS_MB = 1
# pipeline/media/src/package/collect.rs checks this again.
MAX_TASK_ROWS_MB = 256
MAX_TEXT_CHARS = 5000
MAX_REASON_CHARS = 300


@dataclass(unsafe_hash=True)
class Frame:
    """What a function gets. Frames compare by their task and time, so they can be keys of a cache.

    Those of two tasks never compare equal, because they may belong to different videos.
    """

    time_s: float
    pixels: np.ndarray = field(compare=False, repr=False)
    _ticks: int = field(repr=False)
    _task: int = field(repr=False)
    before: list[Frame] = field(default_factory=list, compare=False, repr=False)
    after: list[Frame] = field(default_factory=list, compare=False, repr=False)

    def _release(self) -> None:
        """Frees the memory, even if a cache still holds this frame."""
        del self.pixels, self.before, self.after

    def __getattr__(self, name: str) -> object:
        if name in ("pixels", "before", "after"):
            advice = "set FRAMES_BEFORE and use frame.before"
            raise AttributeError(f"a frame cannot be kept for a later call; {advice}")
        raise AttributeError(f"a frame has no {name}, only pixels, time_s, before and after")


def read_frames(stream: BinaryIO, settings: Settings, task: int) -> Iterator[Frame]:
    """Reads raw RGB frames, each after a line in ffmpeg's `framecrc` format with its timestamp."""
    time_base = Fraction(*settings.time_base)
    interval_ticks = Fraction(*settings.interval_ticks)
    last_interval = -1
    for line in stream:
        if line.startswith(b"#"):
            continue
        pixels = np.empty((settings.height, settings.width, 3), np.uint8)
        if stream.readinto(pixels) < pixels.nbytes:
            # The decoder has failed, and the task reports why.
            return

        # ffmpeg selects the frames, but forgets the last one when it rebuilds its filters.
        ticks = int(line.split(b",")[2])
        if ticks // interval_ticks > last_interval:
            last_interval = ticks // interval_ticks
            yield Frame(round(float(ticks * time_base), 6), pixels, ticks, task)


def add_neighbours(frames: Iterator[Frame], settings: Settings) -> Iterator[Frame]:
    """Yields the frames for which this task calls the function, each with its neighbours."""
    has_neighbours = settings.frames_before + settings.frames_after > 0
    before: deque[Frame] = deque()
    after: deque[Frame] = deque()
    while True:
        for frame in itertools.islice(frames, settings.frames_after + 1 - len(after)):
            # A change to a neighbour would reach later calls, but only within this chunk.
            frame.pixels.flags.writeable = not has_neighbours
            after.append(frame)
        if not after:
            break

        frame = after.popleft()
        if settings.called["start"] <= frame._ticks < settings.called["end"]:
            pixels = frame.pixels.copy() if has_neighbours else frame.pixels
            current = replace(frame, pixels=pixels, before=list(before), after=list(after))
            yield current
            current._release()

        before.append(frame)
        if len(before) > settings.frames_before:
            before.popleft()._release()

    for frame in before:
        frame._release()


def convert_to_json(value: object) -> object:
    """Replaces arrays, tensors, and the numbers that JSON lacks."""
    if isinstance(value, np.ndarray | np.generic) and value.dtype in (np.float16, np.float32):
        # A direct conversion would turn 0.12 into 0.11999999731779099.
        value = np.asarray(value).astype(str).astype(float)
    if hasattr(value, "tolist"):
        value = value.tolist()
    if isinstance(value, dict):
        return {convert_to_json(key): convert_to_json(item) for key, item in value.items()}
    if isinstance(value, list | tuple):
        return [convert_to_json(item) for item in value]
    if isinstance(value, float) and not math.isfinite(value):
        return None
    return value


def describe_time(time_s: float, settings: Settings) -> dict[str, float]:
    """Returns the fields with which each row begins."""
    clock = settings.wall_clock
    if clock is None:
        return {"time_s": time_s}
    unix_ms = max(clock["earliest_ms"], clock["origin_ms"] + round(time_s * 1000))
    return {"time_s": time_s, "unix_ms": unix_ms}


def encode_row(row: dict) -> bytes:
    return json.dumps(row, ensure_ascii=False).encode(errors="replace") + b"\n"


def encode_gap(frame: Frame, reason: str, settings: Settings) -> bytes:
    """Returns the row that stands for those of a frame on which the function has failed."""
    interval_s = Fraction(*settings.interval_ticks) * Fraction(*settings.time_base)
    end_s = frame.time_s + max(interval_s, 1 / Fraction(*settings.rate))
    gap = {"end_s": round(end_s, 6), "reason": reason[:MAX_REASON_CHARS]}
    return encode_row(describe_time(frame.time_s, settings) | {"vp_gap": gap})


def call_rows(function: Callable, frame: Frame, settings: Settings) -> bytes:
    """Returns the rows of a frame as JSON Lines."""
    earliest_s = frame.time_s
    latest_s = frame.after[0].time_s if frame.after else frame.time_s
    rows = function(frame)
    if rows is None:
        return b""
    if isinstance(rows, dict) or not isinstance(rows, Iterable):
        rows = [rows]

    lines = []
    total_bytes = 0
    for row in rows:
        if not isinstance(row, dict):
            raise TypeError(f"a row must be a dict, not {type(row).__name__}")
        row = convert_to_json(row)
        time_s = float(row.pop("time_s", earliest_s))
        if not earliest_s <= time_s <= latest_s:
            allowed = "from frame.time_s to frame.after[0].time_s, so that rows stay in order"
            raise ValueError(f"a row's time_s must be {allowed}; use another key")

        line = encode_row(describe_time(time_s, settings) | row)
        total_bytes += len(line)
        if total_bytes > MAX_FRAME_ROWS_MB * 1e6:
            raise ValueError(f"the rows of one frame exceed the limit of {MAX_FRAME_ROWS_MB} MB")
        lines.append((time_s, line))

    lines.sort(key=lambda timed_line: timed_line[0])
    return b"".join(line for _, line in lines)


def call_transform(function: Callable, frame: Frame) -> np.ndarray:
    shape = frame.pixels.shape
    pixels = function(frame)
    if not isinstance(pixels, np.ndarray):
        actual = type(pixels).__name__
        raise TypeError(f"transform() must return an array such as frame.pixels, not {actual}")
    if pixels.shape != shape or pixels.dtype != np.uint8:
        actual = f"{pixels.dtype} of shape {pixels.shape}"
        raise ValueError(f"transform() must return uint8 of shape {shape}, not {actual}")
    return pixels


class MatroskaWriter:
    """Writes raw RGB frames as Matroska (RFC 9559), because a bare pipe has no timestamps."""

    IDS = {
        "EBML": "1A45DFA3", "DocType": "4282", "Segment": "18538067", "Info": "1549A966",
        "TimestampScale": "2AD7B1", "Tracks": "1654AE6B", "TrackEntry": "AE", "TrackNumber": "D7",
        "TrackType": "83", "CodecID": "86", "DefaultDuration": "23E383", "Video": "E0",
        "PixelWidth": "B0", "PixelHeight": "BA", "UncompressedFourCC": "2EB524",
        "Cluster": "1F43B675", "Timestamp": "E7", "SimpleBlock": "A3",
    }  # fmt: skip
    UNKNOWN_SIZE = (1 << 56) - 1
    # This is ffmpeg's `gbrp`. NumPy separates the planes twice as fast as ffmpeg would.
    FOURCC = b"G3\x00\x08"
    CHANNELS = (1, 2, 0)
    # The block is a keyframe of track 1, at the time of its cluster.
    BLOCK_HEADER = bytes.fromhex("81 0000 80")

    def __init__(self, stream: BinaryIO, settings: Settings) -> None:
        self.stream = stream
        self.tick_ns = Fraction(*settings.time_base) * 10**9

        video = self.encode(
            PixelWidth=settings.width, PixelHeight=settings.height, UncompressedFourCC=self.FOURCC
        )
        track = self.encode(
            TrackNumber=1,
            TrackType=1,
            CodecID=b"V_UNCOMPRESSED",
            DefaultDuration=10**9 // Fraction(*settings.rate),
            Video=video,
        )
        stream.write(self.encode(EBML=self.encode(DocType=b"matroska")))
        stream.write(self.begin("Segment", self.UNKNOWN_SIZE))
        stream.write(self.encode(Info=self.encode(TimestampScale=1)))
        stream.write(self.encode(Tracks=self.encode(TrackEntry=track)))

    def write(self, ticks: int, pixels: np.ndarray) -> None:
        header = self.encode(Timestamp=round(ticks * self.tick_ns))
        header += self.begin("SimpleBlock", len(self.BLOCK_HEADER) + pixels.nbytes)
        header += self.BLOCK_HEADER
        self.stream.write(self.begin("Cluster", len(header) + pixels.nbytes) + header)
        for channel in self.CHANNELS:
            self.stream.write(np.ascontiguousarray(pixels[..., channel]))

    def begin(self, name: str, size: int) -> bytes:
        return bytes.fromhex(self.IDS[name]) + b"\x01" + size.to_bytes(7, "big")

    def encode(self, **elements: int | bytes) -> bytes:
        encoded = b""
        for name, value in elements.items():
            body = value.to_bytes(8, "big") if isinstance(value, int) else value
            encoded += self.begin(name, len(body)) + body
        return encoded


class FunctionError(Exception):
    """The user's code has raised an exception."""

    def __init__(self, report: dict[str, object], is_fatal: bool) -> None:
        """`report` is an `Exception` of pipeline/transcode/src/runner.rs."""
        super().__init__(report["message"])
        self.report = report
        self.is_fatal = is_fatal


class Supervisor:
    """Limits the function, and tells the task what it is doing, in case the process dies."""

    def __init__(self, directory: str) -> None:
        self.directory = directory
        self.memory_mb = 0
        self.status_file = os.open(STATUS_FILE, os.O_WRONLY)
        resource.setrlimit(resource.RLIMIT_CORE, (0, 0))

    def limit_memory(self, memory_mb: int) -> None:
        self.memory_mb = memory_mb
        # Unlike the address space, this does not count libraries and read-only mappings.
        resource.setrlimit(resource.RLIMIT_DATA, (memory_mb << 20, memory_mb << 20))

    def set_status(self, status: object) -> None:
        os.pwrite(self.status_file, json.dumps(status).encode().ljust(STATUS_BYTES), 0)

    @contextlib.contextmanager
    def watch(self, status: object, timeout_s: int) -> Iterator[None]:
        """Surrounds the user's code. The kernel ends it after `timeout_s` of CPU time."""
        _, hard_limit = resource.getrlimit(resource.RLIMIT_CPU)
        deadline_s = math.ceil(time.process_time() + timeout_s)
        resource.setrlimit(resource.RLIMIT_CPU, (deadline_s, hard_limit))
        self.set_status(status)
        try:
            yield
        except BaseException as error:
            raise self.describe(error, status) from None
        finally:
            resource.setrlimit(resource.RLIMIT_CPU, (hard_limit, hard_limit))
            self.set_status("waiting")

    def describe(self, error: BaseException, status: object) -> FunctionError:
        # After a MemoryError, the function's variables must make room for the report.
        traceback.clear_frames(error.__traceback__)
        details = traceback.TracebackException.from_exception(error)
        while details.stack and not details.stack[0].filename.startswith(self.directory):
            del details.stack[0]

        message = self.shorten_paths(self.explain(error))[:MAX_TEXT_CHARS]
        report = {"status": status, "message": message}
        if details.stack:
            report["traceback"] = self.shorten_paths("".join(details.format()))[-MAX_TEXT_CHARS:]
        # A leak would make every later call fail too, so it needs a new process.
        return FunctionError(report, is_fatal=isinstance(error, MemoryError))

    def explain(self, error: BaseException) -> str:
        if isinstance(error, MemoryError):
            return f"it needs more than {self.memory_mb} MB of memory; raise its MEMORY_MB"

        message = f"{type(error).__name__}: {error}".removesuffix(": ")
        if isinstance(error, ModuleNotFoundError):
            return f"{message}; pin its package in requirements.txt"
        if isinstance(error, OSError) and error.errno in (errno.ENOSYS, errno.EACCES):
            forbidden = "network, processes, asyncio, chdir or files outside its home"
            return f"{message}; the sandbox allows no {forbidden}"
        return message

    def shorten_paths(self, text: str) -> str:
        return text.replace(f"{self.directory}/", "").replace(f"{os.environ['PYTHONPATH']}/", "")


class Task:
    """Calls the function for the frames of one task."""

    def __init__(self, number: int, settings: Settings, supervisor: Supervisor) -> None:
        self.number = number
        self.settings = settings
        self.supervisor = supervisor
        # This is the first exception after which the task has gone on.
        self.exception: FunctionError | None = None

    def run(self, decoder: BinaryIO, output: BinaryIO) -> None:
        frames = add_neighbours(read_frames(decoder, self.settings, self.number), self.settings)
        if self.settings.entry_point == "rows":
            with output:
                self.write_rows(frames, output)
            return

        with contextlib.suppress(BrokenPipeError), output:
            self.write_frames(frames, output)
        # If the encoder has failed, the decoder must not fail too, which would hide the cause.
        while decoder.read(1 << 20):
            pass

    def write_rows(self, frames: Iterator[Frame], file: BinaryIO) -> None:
        for frame in frames:
            module = self.import_function()
            try:
                with self.supervisor.watch({"calling": frame.time_s}, self.settings.timeout_s):
                    lines = call_rows(module.rows, frame, self.settings)
                    if file.tell() + len(lines) > MAX_TASK_ROWS_MB * 1e6:
                        raise ValueError(f"the rows of one task exceed {MAX_TASK_ROWS_MB} MB")
            except FunctionError as error:
                self.tolerate(error)
                lines = encode_gap(frame, str(error), self.settings)
            file.write(lines)

    def write_frames(self, frames: Iterator[Frame], encoder: BinaryIO) -> None:
        writer = MatroskaWriter(encoder, self.settings)
        for frame in frames:
            module = self.import_function()
            try:
                with self.supervisor.watch({"calling": frame.time_s}, self.settings.timeout_s):
                    pixels = call_transform(module.transform, frame)
            except FunctionError as error:
                self.tolerate(error)
                pixels = np.zeros((self.settings.height, self.settings.width, 3), np.uint8)
            writer.write(frame._ticks, pixels)

    def import_function(self) -> ModuleType:
        """This waits for the first frame, because at a low rate most chunks have none."""
        if "function" not in sys.modules:
            timeout_s = max(self.settings.timeout_s, MIN_IMPORT_TIMEOUT_S)
            with self.supervisor.watch("importing", timeout_s):
                importlib.import_module("function")
        return sys.modules["function"]

    def tolerate(self, error: FunctionError) -> None:
        """Raises the error unless this is a broadcast, which goes on with the next frame."""
        is_broadcast = self.settings.wall_clock is not None
        if error.is_fatal or not is_broadcast:
            raise error
        self.exception = self.exception or error


def take_socket() -> socket.socket:
    """Moves the socket aside, so that a library that reads its standard input cannot get a task."""
    # Without these arguments, Python would ask the kernel, which the sandbox does not allow.
    control = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM, proto=0, fileno=os.dup(0))
    for descriptor in (0, 1):
        # The sandbox does not allow `dup2`.
        os.close(descriptor)
        fcntl.fcntl(2, fcntl.F_DUPFD, descriptor)
    sys.stdout = sys.stderr
    return control


def respond(control: socket.socket, is_complete: bool, error: FunctionError | None) -> None:
    sys.stderr.flush()
    response = {"is_complete": is_complete, "exception": error.report if error else None}
    os.write(control.fileno(), encode_row(response))


def serve(control: socket.socket, supervisor: Supervisor) -> None:
    """Runs tasks until the socket is closed, or until one fails."""
    for number in itertools.count():
        supervisor.set_status("waiting")
        message, descriptors, _, _ = socket.recv_fds(control, MAX_SETTINGS_BYTES, maxfds=2)
        if not message:
            return

        settings = Settings(**json.loads(message))
        supervisor.limit_memory(settings.memory_mb)
        task = Task(number, settings, supervisor)
        try:
            with open(descriptors[0], "rb") as decoder:
                task.run(decoder, open(descriptors[1], "wb"))
        except MemoryError as error:
            return respond(control, False, supervisor.describe(error, "waiting"))
        except FunctionError as error:
            return respond(control, False, error)
        respond(control, True, task.exception)


def main(directory: str) -> None:
    # The files are reached through a descriptor, because the sandbox's user may be unable to search
    # the directories above them. OpenCV and `Path.resolve` would replace that by the real path.
    os.path.realpath = lambda path, strict=False: os.path.abspath(path)
    # The sandbox cannot confine changes of a file's mode or times, so it allows none. Copies into
    # the home would otherwise fail.
    os.chmod = lambda *_, **__: None
    shutil.copystat = lambda *_, **__: None
    sys.path[0] = directory

    serve(take_socket(), Supervisor(directory))
    # This does not wait for any thread that the function has started.
    os._exit(0)


if __name__ == "__main__":
    main(*sys.argv[1:])
