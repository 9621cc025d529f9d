"""Runs ffmpeg and ffprobe in the sandbox (pipeline/sandbox): stops them when they take too long or
their `Guard` raises, and classifies their failures.
"""

import contextlib
import os
import selectors
import signal
import subprocess
import tempfile
import time

from .errors import BadVideo, Crashed, Exhausted
from .guard import CHECK_EVERY_S

# Decoding one picture can take long, but not this long.
STALLED_S = 300
REPORT_EVERY_S = 5
NICE = 15
# For short jobs, and for tasks that finish a job: three times the processor share (sched(7):
# weights 110 and 36).
NICE_NEAR = 10
CRASHES = {signal.SIGSEGV, signal.SIGABRT, signal.SIGBUS, signal.SIGFPE, signal.SIGILL}
# Decoders compare the limit with the size of their buffers, whose sides are rounded up.
PADDING_PIXELS = 1 << 20
# Messages about the machine. ffprobe also reports a truncated file as an I/O error.
MACHINE = {
    "ffprobe": ["Cannot allocate memory"],
    "ffmpeg": ["Cannot allocate memory", "No space left on device", "Input/output error"],
}
# Exit codes of the sandbox, of the dynamic linker, and of an ffmpeg that got SIGTERM or SIGINT.
NOT_THE_VIDEO = (126, 127, 255)


@contextlib.contextmanager
def _started(command, folder, nice, errors):
    """A process that can use only `folder`. It is killed when the block or this thread ends."""

    def child():
        os.setpriority(os.PRIO_PROCESS, 0, max(nice, os.getpriority(os.PRIO_PROCESS, 0)))

    relative = [word.removeprefix(os.path.join(folder, "")) for word in command]
    command = [os.environ["VP_SANDBOX"], folder, *relative]
    streams = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": errors}
    with subprocess.Popen(command, preexec_fn=child, **streams) as process:
        try:
            yield process
        finally:
            process.kill()


def _output(process):
    """Yields what the process prints until it ends, and b"" regularly while it prints nothing."""
    with selectors.DefaultSelector() as selector:
        selector.register(process.stdout, selectors.EVENT_READ)
        while True:
            if not selector.select(CHECK_EVERY_S / 2):
                yield b""
            elif data := os.read(process.stdout.fileno(), 65536):
                yield data
            else:
                break
    # A process can close its output and go on.
    while process.poll() is None:
        with contextlib.suppress(subprocess.TimeoutExpired):
            process.wait(CHECK_EVERY_S / 2)
        yield b""


def _check_end(program, code, errors):
    """Returns the end of the file `errors`. Raises Crashed or Exhausted if the program did not end
    by its own decision about the video.
    """
    errors.seek(max(0, errors.tell() - 4000))
    message = errors.read().decode("utf-8", "replace").strip()
    if -code in CRASHES:
        raise Crashed(f"{program} crashes on this file (signal {-code}).")
    lacks_resources = any(words in message for words in MACHINE[program])
    if code < 0 or code in NOT_THE_VIDEO or (code and lacks_resources):
        raise Exhausted(f"{program} ended with code {code}: {message[-500:]}")
    return message


def probe(arguments, guard):
    """Returns what ffprobe prints. Raises Crashed, Exhausted, or BadVideo after the job's limit
    `probe_s`.
    """
    limit_s, printed = guard.limits.probe_s, []
    deadline = time.monotonic() + limit_s
    command = ["ffprobe", "-v", "error", *arguments]
    with tempfile.TemporaryFile() as errors, _started(command, guard.folder, 0, errors) as process:
        for data in _output(process):
            printed.append(data)
            guard.check()
            if time.monotonic() > deadline:
                raise BadVideo(f"The file cannot be examined within the limit of {limit_s} s.")
        _check_end("ffprobe", process.returncode, errors)
    return b"".join(printed).decode("utf-8", "replace")


def run(command, guard, nice=NICE, report=lambda seconds: None):
    """Runs ffmpeg and returns the number of frames of the first video track. Raises BadVideo,
    Cancelled, Crashed or Exhausted.

    Calls `report` with the position every few seconds. If `report` raises, ffmpeg is killed.
    """
    with tempfile.TemporaryFile() as errors:
        # It applies to the first input, which has the pictures.
        limit = ["-max_pixels", str(min(guard.limits.pixels + PADDING_PIXELS, 2**31 - 1))]
        command = [command[0], "-progress", "pipe:1", *limit, *command[1:]]
        with _started(command, guard.folder, nice, errors) as process:
            frames = _follow(process, guard, report)
        message = _check_end("ffmpeg", process.returncode, errors)
    # ffmpeg skips such pictures and may still succeed.
    if "exceeds specified max pixel count" in message:
        raise BadVideo(f"The picture is too large: the limit is {guard.limits.pixels} pixels.")
    if process.returncode:
        reason = message.splitlines()[-1] if message else "it gives no reason"
        raise BadVideo(f"ffmpeg cannot convert this file: {reason}")
    return frames


def _follow(process, guard, report):
    """Reads what `-progress` writes: blocks of key=value lines."""
    rest, values, before = b"", {}, None
    changed = reported = time.monotonic()
    for data in _output(process):
        *lines, rest = (rest + data).split(b"\n")
        values.update(line.decode().split("=", 1) for line in lines if b"=" in line)
        now = time.monotonic()
        position = tuple(values.get(name) for name in ("out_time_us", "frame", "total_size"))
        position_s = int(position[0]) / 1e6 if (position[0] or "N/A") != "N/A" else 0.0
        guard.check(position_s)
        if position != before:
            before, changed = position, now
        if now - changed > STALLED_S:
            where = values.get("out_time", "the beginning")
            raise BadVideo(f"ffmpeg made no progress for {STALLED_S // 60} minutes, at {where}.")
        if now - reported >= REPORT_EVERY_S:
            reported = now
            report(position_s)
    return int(values.get("frame", 0))
