"""Measures what a function adds to a transcode, and compares functions with plain scripts."""

import json
import operator
import re
import shutil
import statistics
import subprocess
import tempfile
import time
from pathlib import Path
from typing import NamedTuple

import inputs
from common import HERE, SAMPLES, busy_s, cached, digest, row, table
from features import read_log

MAX_CPU_RATIO = 1.5
# Our rule of thumb for an invisible loss is one step of x264's CRF, which costs about this much.
MAX_PSNR_LOSS_DB = 0.6
MAX_RESNET_TIME_RATIO = 0.7
MAX_RESNET_CPU_RATIO = 1.3
FRAME_RATE = 25
PYTHON = HERE / "build/python-bench/bin/python"
RESNET = HERE / "dev/bench/resnet"
# The example needs the same packages.
RESNET_REQUIREMENTS = HERE / "examples/detect/requirements.txt"
RESNET_ROWS = 5 * 120
IDENTITY = "def transform(frame): return frame.pixels"
DETECT_CUTS = """
import sys
from scenedetect import ContentDetector, detect
scenes = detect(sys.argv[1], ContentDetector(min_scene_len=0))
print([start.get_frames() for start, _ in scenes[1:]])
"""


class Run(NamedTuple):
    wall_s: float
    cpu_s: float
    printed: str

    def find_output(self, name: str) -> Path:
        outputs = json.loads(self.printed)["outputs"]
        return next(Path(output["path"]) for output in outputs if output["name"] == name)


def run(*command: str | Path) -> Run:
    """Counts the CPU time of the machine, because that of children omits a killed function's."""
    started_s = time.monotonic()
    cpu_before_s = busy_s()
    printed = subprocess.check_output(command, text=True)
    return Run(time.monotonic() - started_s, busy_s() - cpu_before_s, printed)


def transcode(scratch: Path, clip: Path, *options: str | Path) -> Run:
    output = tempfile.mkdtemp(dir=scratch)
    return run(HERE / "bin/vp-transcode", "run", clip, "--json", "--output", output, *options)


def fetch_packages(scratch: Path, function: Path) -> None:
    """The first run of a function downloads and unpacks its packages, which must not count."""
    transcode(scratch, SAMPLES / "bikes.mp4", "--function", function, "--end", "1")


def report_transcodes(title: str, runs: list[Run], source: Path) -> float:
    """Prints a row, and returns the video's PSNR against the source in dB."""
    video = runs[0].find_output("video.mp4")
    log = read_log("-i", video, "-i", source, "-an", "-lavfi", "[0][1]ssim;[0][1]psnr")
    ssim = float(re.findall(r"All:(\S+)", log)[0])
    psnr_db = float(re.findall(r"average:(\S+)", log)[0])
    size = f"{video.stat().st_size / 1e6:.2f} MB"
    row(title, f"{find_median_cpu_s(runs):.1f} s", f"{ssim:.4f}", f"{psnr_db:.2f} dB", size)
    return psnr_db


def find_median_cpu_s(runs: list[Run]) -> float:
    return statistics.median(run.cpu_s for run in runs)


def find_median_wall_s(runs: list[Run]) -> float:
    return statistics.median(run.wall_s for run in runs)


def make_minute(directory: Path) -> None:
    """This is clip-60s.mp4 without its rotated hues, many of which RGB cannot represent."""
    video = f"-vf fps={FRAME_RATE} -c:v libx264 -preset superfast -crf 26 -g 75"
    source = ("-stream_loop -1 -i", SAMPLES / "bigbuckbunny.mp4")
    inputs.ffmpeg(*source, video, "-ac 2 -t 60", directory / "minute.mp4")


def measure_identity(scratch: Path, turns: int) -> bool:
    function = scratch / "identity"
    function.mkdir()
    (function / "function.py").write_text(IDENTITY)
    fetch_packages(scratch, function)

    clip = cached("minute", digest(Path(__file__), inputs.key()), make_minute) / "minute.mp4"
    plain_runs = []
    identity_runs = []
    for _ in range(turns):
        plain_runs.append(transcode(scratch, clip, "--recipe", "web"))
        identity_runs.append(transcode(scratch, clip, "--recipe", "web", "--function", function))

    table("1 min of 720p", "CPU time", "SSIM", "PSNR", "size")
    plain_db = report_transcodes("no function", plain_runs, clip)
    identity_db = report_transcodes("unchanged frames", identity_runs, clip)
    ratio = find_median_cpu_s(identity_runs) / find_median_cpu_s(plain_runs)
    row("difference", f"{ratio:.2f}×", "", f"{identity_db - plain_db:+.2f} dB", "")
    row("limit", f"{MAX_CPU_RATIO}×", "", f"-{MAX_PSNR_LOSS_DB} dB", "")
    return ratio <= MAX_CPU_RATIO and plain_db - identity_db <= MAX_PSNR_LOSS_DB


def make_scenes(directory: Path) -> None:
    """Repeats the three real samples, which last 19 s together, to 5 min of 720p."""
    names = ["bikes.mp4", "bigbuckbunny.mp4", "carphone_pristine.mp4"]
    sources = [word for name in names for word in ("-i", SAMPLES / name)]
    scaled = "".join(f"[{number}:v]scale=1280:720,setsar=1[v{number}];" for number in range(3))
    graph = f"{scaled}[v0][v1][v2]concat=n=3,fps={FRAME_RATE}"
    once = directory / "once.mp4"
    inputs.ffmpeg(*sources, "-lavfi", graph, "-an -c:v libx264 -preset veryfast -g 50", once)
    inputs.ffmpeg("-stream_loop -1 -i", once, "-c copy -t 300", directory / "scenes.mp4")


def count_unmatched(cuts: list[int], other_cuts: list[int]) -> int:
    """Counts the cuts, given as frame numbers, that have no other cut within one frame."""
    return sum(all(abs(cut - other) > 1 for other in other_cuts) for cut in cuts)


def compare_cuts(scratch: Path) -> bool:
    clip = cached("scenes", digest(Path(__file__), inputs.key()), make_scenes) / "scenes.mp4"
    subprocess.check_output(["make", "build/python-bench"], cwd=HERE)
    reference = run(PYTHON, "-c", DETECT_CUTS, clip)
    reference_cuts = json.loads(reference.printed)

    function = HERE / "examples/cuts"
    fetch_packages(scratch, function)
    example = transcode(scratch, clip, "--function", function)
    lines = example.find_output("cuts.jsonl").read_text().splitlines()
    example_cuts = [round(json.loads(line)["time_s"] * FRAME_RATE) for line in lines]

    extra = count_unmatched(example_cuts, reference_cuts)
    missed = count_unmatched(reference_cuts, example_cuts)
    table("5 min of 720p", "cuts", "that the other lacks", "time", "CPU time")
    for title, cuts, unmatched, times in [
        ("examples/cuts", example_cuts, extra, example),
        ("PySceneDetect", reference_cuts, missed, reference),
    ]:
        row(title, len(cuts), unmatched, f"{times.wall_s:.1f} s", f"{times.cpu_s:.1f} s")
    return extra == missed == 0 and len(example_cuts) == len(reference_cuts) > 0


def make_resnet(directory: Path) -> None:
    function = directory / "resnet"
    function.mkdir()
    for path in (RESNET / "function.py", RESNET / "loop.py", RESNET_REQUIREMENTS):
        shutil.copy(path, function)
    subprocess.run([PYTHON, RESNET / "export.py", function / "resnet18.onnx"], check=True)

    video = "-t 120 -vf scale=1280:544 -c:v libx264 -preset veryfast -g 50"
    inputs.ffmpeg("-stream_loop -1 -i", SAMPLES / "bikes.mp4", video, directory / "bikes.mp4")


def report_classes(title: str, runs: list[Run], rows: str) -> list[int]:
    """Prints a row of the table, and returns the class of each frame."""
    classes = [json.loads(line)["class"] for line in rows.splitlines()]
    row(
        title, len(classes), f"{find_median_wall_s(runs):.1f} s", f"{find_median_cpu_s(runs):.1f} s"
    )
    return classes


def compare_resnet(turns: int) -> bool:
    """Returns whether both targets are met, with a row for each fifth of a second."""
    subprocess.check_output(["make", "build/python-bench"], cwd=HERE)
    key = digest(Path(__file__), RESNET, RESNET_REQUIREMENTS, inputs.key())
    directory = cached("resnet", key, make_resnet)
    function = directory / "resnet"
    clip = directory / "bikes.mp4"

    vp_runs = []
    loop_runs = []
    with tempfile.TemporaryDirectory() as scratch:
        fetch_packages(Path(scratch), function)
        for _ in range(turns):
            vp_runs.append(transcode(Path(scratch), clip, "--function", function))
            loop_runs.append(run(PYTHON, "-B", function / "loop.py", clip))
        vp_rows = vp_runs[0].find_output("resnet.jsonl").read_text()

    table("ResNet-18 on 2 min of video", "rows", "time", "CPU time")
    vp_classes = report_classes("vp", vp_runs, vp_rows)
    loop_classes = report_classes("PyAV on one thread", loop_runs, loop_runs[0].printed)
    time_ratio = find_median_wall_s(vp_runs) / find_median_wall_s(loop_runs)
    cpu_ratio = find_median_cpu_s(vp_runs) / find_median_cpu_s(loop_runs)
    # The two scale their frames slightly differently, which can tip a close decision.
    agreeing = sum(map(operator.eq, vp_classes, loop_classes))
    row("comparison", f"{agreeing} agree", f"{time_ratio:.2f}×", f"{cpu_ratio:.2f}×")
    row("limit", "", f"{MAX_RESNET_TIME_RATIO}×", f"{MAX_RESNET_CPU_RATIO}×")

    is_complete = len(vp_classes) == len(loop_classes) == RESNET_ROWS
    return is_complete and time_ratio <= MAX_RESNET_TIME_RATIO and cpu_ratio <= MAX_RESNET_CPU_RATIO


def measure(turns: int) -> bool:
    """Returns whether both targets are met."""
    with tempfile.TemporaryDirectory() as scratch:
        return all([measure_identity(Path(scratch), turns), compare_cuts(Path(scratch))])
