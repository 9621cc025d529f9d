"""Runs tasks through `vp-worker` without a region, to record their ffmpegs and measure their size.

They use an S3 of their own: the driver of a region would take the job.
"""

import contextlib
import functools
import json
import os
import select
import shutil
import socket
import subprocess
import sys
import tempfile
from collections import defaultdict, deque
from collections.abc import Iterator
from concurrent.futures import FIRST_COMPLETED, ThreadPoolExecutor, wait
from dataclasses import dataclass
from pathlib import Path

import inputs
from common import CACHE, COMPONENTS, HERE, HOUR_S, cached, digest, minutes, note, row, table, until

WORKER = HERE / "bin/vp-worker"
RECIPE = HERE / "pipeline/recipes/web.yaml"
STAND_IN = Path(__file__).with_name("stand-in.c")
# Like the task that a busy worker would have on its other core.
FILLER = "-f lavfi -i testsrc2=s=1920x1080 -c:v libx264 -preset veryfast -threads 1 -f null -"


@dataclass
class Job:
    directory: Path
    environment: dict[str, str]
    plan: dict
    tasks: dict


@functools.cache
def key() -> str:
    """Changes when a recording would."""
    sources = (HERE / "pipeline" / crate / "src" for crate in ("media", "transcode", "worker"))
    return digest(inputs.key(), RECIPE, STAND_IN, Path(__file__), *sources)


def compile_stand_in(target: Path, *options: str) -> None:
    subprocess.run(["cc", "-O1", "-static", *options, "-o", target, STAND_IN], check=True)


@contextlib.contextmanager
def running(command: list, **options: object) -> Iterator[subprocess.Popen]:
    with subprocess.Popen(command, **options) as process:
        try:
            yield process
        finally:
            process.kill()


@contextlib.contextmanager
def planned(source: Path, recipe: Path = RECIPE) -> Iterator[Job]:
    with tempfile.TemporaryDirectory(dir=CACHE) as name:
        directory = Path(name)
        for bucket in ("uploads", "results"):
            (directory / "s3" / bucket).mkdir(parents=True)
        os.link(source, directory / "s3/uploads/source.mp4")
        os.setxattr(source, "user.etag", b'"%s"' % (b"0" * 32))
        with socket.create_server(("127.0.0.1", 0)) as free:
            host, port = free.getsockname()
        environment = {
            "PATH": os.environ["PATH"],
            "AWS_ENDPOINT_URL": f"http://{host}:{port}",
            "AWS_ENDPOINT_URL_S3": f"http://{host}:{port}",
            "AWS_ACCESS_KEY_ID": "bench",
            "AWS_SECRET_ACCESS_KEY": "bench",
            "AWS_REGION": "us-east-1",
            "AWS_EC2_METADATA_DISABLED": "true",
            "VP_RESULTS_BUCKET": "results",
        }

        def listens() -> bool:
            with socket.socket() as client:
                return client.connect_ex((host, port)) == 0

        s3 = [COMPONENTS / "bin/versitygw", "--port", f"{host}:{port}", "--quiet"]
        s3 += ["--access", "bench", "--secret", "bench", "posix", directory / "s3"]
        with running(s3, stdout=subprocess.DEVNULL):
            until("S3 listens", listens, 30)
            command = [WORKER, "plan", recipe, "uploads", "source.mp4"]
            plan = json.loads(subprocess.check_output(command, env=environment))
            tasks = json.loads(
                (directory / f"s3/results/work/{plan['job']}/tasks.json").read_text()
            )
            if recipe == RECIPE and not tasks["chunks"]:
                sys.exit(f"bench: {source} is not divided into chunks")
            yield Job(directory, environment, plan, tasks)


class Transcoder:
    """A running `vp-worker`."""

    def __init__(self, job: Job, process: subprocess.Popen, prefix: Path) -> None:
        self.job, self.process, self.prefix = job, process, prefix

    def send(self, task: dict) -> None:
        request = {"plan": self.job.plan, "task": task, "nice": 15}
        self.process.stdin.write(json.dumps(request).encode() + b"\n")
        self.process.stdin.flush()

    def receive(self) -> None:
        # Empty lines are heartbeats.
        responses = filter(bytes.strip, self.process.stdout)
        outcome = json.loads(next(responses, None) or sys.exit("bench: vp-worker ended"))
        if outcome["state"] != "done":
            sys.exit(f"bench: a task is {outcome['state']}: {outcome['reason']}")

    def has_responded(self, within_s: float) -> bool:
        output = self.process.stdout
        if not select.select([output], [], [], within_s)[0]:
            return False
        available = output.peek()
        if available.isspace():
            output.read(len(available))
            return False
        return True

    def measure(self, task: dict) -> list[int]:
        """Runs a task. Returns the peak bytes of `vp-worker`, of ffmpeg, and on the disk."""
        self.send(task)
        peaks = [0, 0, 0]
        while not self.has_responded(within_s=0.01):
            # Processes and files disappear at any time.
            with contextlib.suppress(OSError):
                peaks[2] = max(peaks[2], size(self.prefix / "tmp"))
                peaks[1] = max([peaks[1], *map(peak_bytes, descendants(self.process.pid))])
        self.receive()
        return [peak_bytes(self.process.pid), *peaks[1:]]


@contextlib.contextmanager
def transcoder(job: Job, records: bool = False) -> Iterator[Transcoder]:
    """If it `records`, each run of ffmpeg leaves its files in PREFIX/lib (stand-in.c)."""
    prefix = Path(tempfile.mkdtemp(dir=job.directory))
    for name in ("bin", "lib", "tmp"):
        (prefix / name).mkdir()
    environment = job.environment | {"TMPDIR": str(prefix / "tmp")}
    if records:
        compile_stand_in(prefix / "bin/ffmpeg", f'-DREAL="{shutil.which("ffmpeg")}"')
        environment |= {"VP_SANDBOX": "off", "PATH": f"{prefix}/bin:{os.environ['PATH']}"}
    pipe = subprocess.PIPE
    # It ends, and kills its ffmpeg, when its input is closed.
    with subprocess.Popen([WORKER], stdin=pipe, stdout=pipe, env=environment) as process:
        try:
            yield Transcoder(job, process, prefix)
        finally:
            process.stdin.close()
            process.wait()


def size(directory: Path, pattern: str = "*") -> int:
    return sum(file.stat().st_size for file in directory.rglob(pattern) if file.is_file())


def descendants(pid: int) -> list[int]:
    children = defaultdict(list)
    for name in filter(str.isdecimal, os.listdir("/proc")):
        with contextlib.suppress(OSError, IndexError), open(f"/proc/{name}/stat", "rb") as file:
            children[int(file.read().rsplit(b")", 1)[1].split()[1])].append(int(name))
    found = list(children[pid])
    for one in found:
        found += children[one]
    return found


def peak_bytes(pid: int) -> int:
    lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    return sum(int(line.split()[1]) * 1024 for line in lines if line.startswith("VmHWM"))


def keep_runs(lib: Path, task: dict, outputs: Path) -> list[dict]:
    """Moves what the ffmpegs of a task have left to `outputs`, and describes each run."""
    runs = []
    for file in list(lib.glob("*.run")):
        seconds, input_bytes = file.read_text().split()
        kept = file.with_suffix("").rename(outputs / file.stem)
        file.unlink()
        run = {"task": task["name"], "start_s": task["start_s"], "key": kept.name}
        sizes = {"bytes": int(input_bytes) + size(kept), "result_bytes": size(kept, "*.mp4")}
        runs.append(run | sizes | {"seconds": float(seconds)})
    return runs


def record(source: Path, directory: Path) -> None:
    """Runs the chunks, two at a time, and `assemble`. Fills outputs/, and recording.json."""
    (outputs := directory / "outputs").mkdir()
    runs: list[dict] = []
    with planned(source) as job, ThreadPoolExecutor() as pool:
        todo = deque(job.tasks["chunks"])

        def work(own: Transcoder) -> None:
            with contextlib.suppress(IndexError):
                while task := todo.popleft():
                    own.send(task)
                    own.receive()
                    runs.extend(keep_runs(own.prefix / "lib", task, outputs))
                    if len(runs) % (len(job.tasks["chunks"]) // 10 + 1) == 0:
                        note(f"{len(runs)} of {len(job.tasks['chunks'])} chunks are recorded")

        with transcoder(job, records=True) as one, transcoder(job, records=True) as other:
            both = [pool.submit(work, one), pool.submit(work, other)]
            for first in wait(both, return_when=FIRST_COMPLETED).done:
                first.result()
            with running([*inputs.FFMPEG, *FILLER.split()]):
                for future in both:
                    future.result()
        with transcoder(job, records=True) as last:
            peaks = last.measure(job.tasks["assemble"])
            runs += keep_runs(last.prefix / "lib", job.tasks["assemble"], outputs)
    runs.sort(key=lambda run: run["task"])
    (directory / "recording.json").write_text(json.dumps({"runs": runs, "assemble_peaks": peaks}))


def recording(duration_s: int, is_twin: bool) -> tuple[dict, Path]:
    """The description of all runs of ffmpeg for a video, and the directory with their outputs."""
    source, name = inputs.large(duration_s, is_twin), "twin" if is_twin else "real"
    directory = cached(f"recording-{name}-{duration_s}s", key(), functools.partial(record, source))
    return json.loads((directory / "recording.json").read_text()), directory / "outputs"


def task_size() -> None:
    def show(task: str, duration_s: int, peaks: list[int]) -> None:
        own, ffmpeg, disk = peaks
        cells = (f"{count / 1e6:.1f} MB" for count in (own + ffmpeg, own, ffmpeg, disk))
        row(task, minutes(duration_s), *cells)

    sources = {duration_s: inputs.large(duration_s) for duration_s in (300, HOUR_S)}
    table("task", "video", "peak memory", "of vp-worker", "of ffmpeg", "peak scratch disk")
    for duration_s, source in sources.items():
        with planned(source) as job, transcoder(job) as one:
            videos = [task for task in job.tasks["chunks"] if "video" in task["work"]]
            # The first after the middle that begins with the sample: both have the same frames.
            task = min(videos[len(videos) // 2 :], key=lambda task: round(task["start_s"]) % 10)
            show("a chunk of 1080p from the middle", duration_s, one.measure(task))
    for duration_s in sources:
        peaks = recording(duration_s, is_twin=True)[0]["assemble_peaks"]
        show("`assemble`, of a twin with tiny frames", duration_s, peaks)
    print("\nA twin has the real number of frames. Its poster candidates always lack 12 MB.")
    print("Its result is so small that `assemble` holds all of it. That of 1080p is made in parts.")
