"""Compares the size, quality and CPU time of vp's video with plain ffmpeg and Shaka Streamer."""

import functools
import json
import os
import re
import statistics
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import NamedTuple

import inputs
from common import HERE, SAMPLES, cached, digest, interpolate_bytes, note
from results import Figure

TOOLS = HERE / "build/python-bench/bin"
TRANSCODE = [HERE / "bin/vp-transcode", "run"]
SLOWER_RECIPE = HERE / "pipeline/recipes/hls-popular.yaml"
FRAME_RATE = 25
# With its usual CRF, this gives a second point, so that sizes can be compared at equal quality.
OTHER_CRF = 22
# This compares the encoders, so nothing may be copied or left out.
EVERY_FRAME = "copy: false, drop_repeats: false"


class Source(NamedTuple):
    path: Path
    height: int


class Encode(NamedTuple):
    command: list[str | Path]
    # An MP4 or a master playlist.
    output: Path


class Result(NamedTuple):
    # The size of the video packets, without a container.
    size: int
    vmaf: float
    cpu_s: float


def make_sources(directory: Path) -> None:
    """Joins the three real samples, so that vp splits them into chunks, and copies the HD one."""
    names = ["bikes.mp4", "bigbuckbunny.mp4", "carphone_pristine.mp4"]
    samples = [word for name in names for word in ("-i", SAMPLES / name)]
    fit = "scale=640:360:force_original_aspect_ratio=decrease,pad=640:360:-1:-1,setsar=1"
    fitted = "".join(f"[{number}:v]{fit}[v{number}];" for number in range(len(names)))
    graph = f"{fitted}[v0][v1][v2]concat=n=3,fps={FRAME_RATE}"
    inputs.ffmpeg(*samples, "-lavfi", graph, inputs.X264, "-crf 10", directory / "360p.mp4")
    inputs.ffmpeg("-i", SAMPLES / "bigbuckbunny.mp4", "-an -c copy", directory / "720p.mp4")


class Encoders:
    """Prepares commands that each encode one rendition, at the size of the source."""

    def __init__(self, source: Source, scratch: Path) -> None:
        self.source = source
        self.scratch = scratch

    def create_directory(self) -> Path:
        return Path(tempfile.mkdtemp(dir=self.scratch))

    def write_yaml(self, text: str) -> Path:
        path = self.create_directory() / "settings.yaml"
        path.write_text(text)
        return path

    def prepare_vp(self, recipe: str, output_name: str) -> Encode:
        directory = self.create_directory()
        options = ["--json", "--recipe", self.write_yaml(recipe), "--output", directory]
        return Encode([*TRANSCODE, self.source.path, *options], directory / output_name)

    def prepare_mp4(self) -> Encode:
        output = f"{{name: a.mp4, kind: transcode, video: {{{EVERY_FRAME}}}}}"
        return self.prepare_vp(f"summary: s\noutputs: [{output}]", "a.mp4")

    def prepare_slower(self, crf: int | None = None) -> Encode:
        recipe = SLOWER_RECIPE.read_text()
        ladder = f"heights: [{self.source.height}]\n    video: {{{EVERY_FRAME}, "
        recipe = recipe.replace("video: {", ladder)
        if crf is not None:
            recipe = re.sub(r"crf: \d+", f"crf: {crf}", recipe)
        return self.prepare_vp(recipe, "hls.m3u8")

    def read_default_options(self) -> dict[str, str]:
        """Returns the options that vp gives x264 for this source."""
        plan = json.loads(subprocess.check_output([*self.prepare_mp4().command, "--dry-run"]))
        command = plan["tasks"][0]["commands"][0]
        names = ["-c:v", "-threads:v", "-x264-params", "-preset", "-crf"]
        return {name: command[command.index(name) + 1] for name in names}

    def prepare_ffmpeg(self, options: dict[str, str]) -> Encode:
        output = self.create_directory() / "a.mp4"
        words = [word for option in options.items() for word in option]
        return Encode([*inputs.FFMPEG, "-i", self.source.path, *words, output], output)

    def prepare_shaka(self) -> Encode:
        media = {"inputs": [{"name": str(self.source.path), "media_type": "video"}]}
        resolutions = [f"{self.source.height}p"]
        pipeline = {"streaming_mode": "vod", "resolutions": resolutions, "quiet": True}
        directory = self.create_directory()

        command: list[str | Path] = [TOOLS / "shaka-streamer", "--output", directory]
        command += ["--input-config", self.write_yaml(json.dumps(media))]
        command += ["--pipeline-config", self.write_yaml(json.dumps(pipeline))]
        return Encode(command, directory / "hls.m3u8")


def run_together(encodes: list[Encode]) -> list[float]:
    """Returns the CPU seconds of each. They run at once, so that other load affects all alike."""
    processes = [subprocess.Popen(encode.command, stdout=subprocess.DEVNULL) for encode in encodes]
    times_s = []
    for process in processes:
        _, status, usage = os.wait4(process.pid, 0)
        process.returncode = os.waitstatus_to_exitcode(status)
        times_s.append(usage.ru_utime + usage.ru_stime)

    for process in processes:
        if process.returncode:
            sys.exit(f"bench: this command has failed: {process.args!r}")
    return times_s


def list_packet_sizes(video: Path) -> list[int]:
    options = ["-v", "error", "-select_streams", "v:0", "-show_entries", "packet=size"]
    printed = subprocess.check_output(["ffprobe", *options, "-of", "json", video])
    return [int(packet["size"]) for packet in json.loads(printed)["packets"]]


@functools.cache
def find_scorer() -> str:
    """Returns an ffmpeg with libvmaf, which that of Debian lacks."""
    subprocess.check_output(["make", "build/python-bench"], cwd=HERE)
    find_ffmpeg = "import imageio_ffmpeg; print(imageio_ffmpeg.get_ffmpeg_exe())"
    return subprocess.check_output([TOOLS / "python", "-c", find_ffmpeg], text=True).strip()


def score(video: Path, source: Source, cpu_s: float) -> Result:
    sizes = list_packet_sizes(video)
    if len(sizes) != len(list_packet_sizes(source.path)):
        sys.exit(f"bench: {video} has another number of frames than {source.path}")

    # Frames are paired by number. With equal colour tags, ffmpeg converts neither input.
    align = f"settb=1/{FRAME_RATE},setpts=N,fps={FRAME_RATE},setparams=range=tv:colorspace=bt709"
    graph = f"[0:v:0]{align}[encoded];[1:v:0]{align}[source];[encoded][source]libvmaf"
    command = [find_scorer(), "-nostdin", "-i", video, "-i", source.path, "-lavfi", graph]
    log = subprocess.check_output([*command, "-f", "null", "-"], stderr=subprocess.STDOUT).decode()
    vmaf = float(re.findall(r"VMAF score: (\S+)", log)[0])
    return Result(sum(sizes), vmaf, cpu_s)


def encode_source(source: Source) -> dict[str, Result]:
    note(f"encoding {source.path.name}")
    with tempfile.TemporaryDirectory() as scratch:
        encoders = Encoders(source, Path(scratch))
        encodes = {
            "default": encoders.prepare_mp4(),
            "ffmpeg": encoders.prepare_ffmpeg(encoders.read_default_options()),
            "slower": encoders.prepare_slower(),
            "finer slower": encoders.prepare_slower(OTHER_CRF),
            "shaka": encoders.prepare_shaka(),
        }
        times_s = run_together(list(encodes.values()))
        return {
            name: score(encode.output, source, cpu_s)
            for (name, encode), cpu_s in zip(encodes.items(), times_s, strict=True)
        }


def measure() -> list[Figure]:
    """Adds up the sizes and times of both sources, and takes the mean of their scores."""
    subprocess.check_output(["make", "build/python-bench"], cwd=HERE)
    directory = cached("quality", digest(Path(__file__), inputs.key()), make_sources)
    sources = [encode_source(Source(directory / f"{height}p.mp4", height)) for height in (360, 720)]

    def sum_kb(name: str) -> float:
        return sum(results[name].size for results in sources) / 1000

    def sum_cpu_s(name: str) -> float:
        return sum(results[name].cpu_s for results in sources)

    def average_vmaf(name: str) -> float:
        return statistics.mean(results[name].vmaf for results in sources)

    def estimate_kb(name: str, equal_to: str) -> float:
        """Returns the size at which an encoder has the VMAF of another."""
        size = 0.0
        for results in sources:
            curve = [results[name], results[f"finer {name}"]]
            points = [(result.size, result.vmaf) for result in curve]
            size += interpolate_bytes(points, results[equal_to].vmaf)
        return size / 1000

    plain = "one ffmpeg with equal settings"
    slower = f"`{SLOWER_RECIPE.stem}`"
    shaka = "Shaka Streamer's defaults"
    slower_kb = estimate_kb("slower", equal_to="shaka")
    return [
        Figure("The default: size", "kB", sum_kb("default"), plain, sum_kb("ffmpeg")),
        Figure("The default: CPU time", "s", sum_cpu_s("default"), plain, sum_cpu_s("ffmpeg")),
        Figure(f"{slower}: quality", "VMAF", average_vmaf("slower"), shaka, average_vmaf("shaka")),
        Figure(f"{slower}: size at equal VMAF", "kB", slower_kb, shaka, sum_kb("shaka")),
        Figure(f"{slower}: CPU time", "s", sum_cpu_s("slower"), shaka, sum_cpu_s("shaka")),
    ]
