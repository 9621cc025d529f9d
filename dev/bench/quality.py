"""Compares the size, quality and CPU time of vp's H.264 with plain ffmpeg and Shaka Streamer."""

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
from common import HERE, SAMPLES, cached, digest, interpolate_bytes, note, row, table

TOOLS = HERE / "build/python-bench/bin"
TRANSCODE = [HERE / "bin/vp-transcode", "run"]
SLOWER_RECIPE = HERE / "pipeline/recipes/hls-popular.yaml"
FRAME_RATE = 25
# The earlier default had no trellis quantization. The other CRFs serve for interpolation.
EARLIER_CRF = 23
OTHER_EARLIER_CRFS = [22, 24]
OTHER_SLOWER_CRF = 22
MAX_BYTES_RATIO = 0.9
MAX_CPU_RATIO = 1.05


class Source(NamedTuple):
    title: str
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
    xpsnr_db: float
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

    def prepare_default(self) -> Encode:
        return self.prepare_vp("summary: s\noutputs: [{name: a.mp4, kind: transcode}]", "a.mp4")

    def prepare_slower(self, crf: int | None = None) -> Encode:
        recipe = SLOWER_RECIPE.read_text()
        recipe = re.sub(r"heights: \[.*\]", f"heights: [{self.source.height}]", recipe)
        if crf is not None:
            recipe = re.sub(r"crf: \d+", f"crf: {crf}", recipe)
        return self.prepare_vp(recipe, "hls.m3u8")

    def read_default_options(self) -> dict[str, str]:
        """Returns the options that vp gives x264 for this source."""
        plan = json.loads(subprocess.check_output([*self.prepare_default().command, "--dry-run"]))
        command = plan["tasks"][0]["commands"][0]
        names = ["-c:v", "-threads:v", "-x264-params", "-preset", "-crf"]
        return {name: command[command.index(name) + 1] for name in names}

    def prepare_ffmpeg(self, options: dict[str, str]) -> Encode:
        output = self.create_directory() / "a.mp4"
        words = [word for option in options.items() for word in option]
        return Encode([*inputs.FFMPEG, "-i", self.source.path, *words, output], output)

    def prepare_earlier(self, crf: int) -> Encode:
        options = self.read_default_options()
        options["-x264-params"] = options["-x264-params"].replace(":trellis=1", "")
        options["-preset"] = "veryfast"
        options["-crf"] = str(crf)
        return self.prepare_ffmpeg(options)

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


def score(video: Path, source: Source, cpu_s: float) -> Result:
    sizes = list_packet_sizes(video)
    if len(sizes) != len(list_packet_sizes(source.path)):
        sys.exit(f"bench: {video} has another number of frames than {source.path}")

    # Debian's ffmpeg has neither of the two filters.
    find_ffmpeg = "import imageio_ffmpeg; print(imageio_ffmpeg.get_ffmpeg_exe())"
    ffmpeg = subprocess.check_output([TOOLS / "python", "-c", find_ffmpeg], text=True).strip()

    # Frames are paired by number. With equal colour tags, ffmpeg converts neither input.
    align = f"settb=1/{FRAME_RATE},setpts=N,fps={FRAME_RATE},setparams=range=tv:colorspace=bt709"
    graph = (
        f"[0:v:0]{align},split[encoded0][encoded1];[1:v:0]{align},split[source0][source1];"
        "[encoded0][source0]libvmaf;[source1][encoded1]xpsnr"
    )
    command = [ffmpeg, "-nostdin", "-i", video, "-i", source.path, "-lavfi", graph]
    log = subprocess.check_output([*command, "-f", "null", "-"], stderr=subprocess.STDOUT).decode()
    vmaf = float(re.findall(r"VMAF score: (\S+)", log)[0])
    xpsnr_db = float(re.findall(r"XPSNR +y: +(\S+)", log)[0])
    return Result(sum(sizes), vmaf, xpsnr_db, cpu_s)


def measure_encodes(turns: list[list[Encode]], source: Source) -> list[Result]:
    """Each turn repeats the same encodes, which get the median of their CPU times."""
    times_s = zip(*(run_together(encodes) for encodes in turns), strict=True)
    medians_s = map(statistics.median, times_s)
    encodes = zip(turns[0], medians_s, strict=True)
    return [score(encode.output, source, cpu_s) for encode, cpu_s in encodes]


def estimate_equal_sizes(curve: list[Result], other: Result) -> tuple[float, float]:
    """Returns the sizes at which the encoder of `curve` has the VMAF and the XPSNR of `other`."""
    by_vmaf = [(result.size, result.vmaf) for result in curve]
    by_xpsnr = [(result.size, result.xpsnr_db) for result in curve]
    return interpolate_bytes(by_vmaf, other.vmaf), interpolate_bytes(by_xpsnr, other.xpsnr_db)


def report_ratios(
    title: str, result: Result, other: Result, equal_ratios: list[float], verdict: str
) -> None:
    ratios = [result.size / other.size, *equal_ratios, result.cpu_s / other.cpu_s]
    difference = f"{result.vmaf - other.vmaf:+.1f}"
    row(title, difference, *(f"{ratio:.3f}×" for ratio in ratios), verdict)


def report_default(plain: Result, earlier: Result, curve: list[Result]) -> None:
    """vp cannot make the earlier default any more, so plain ffmpeg stands on both sides."""
    ratios = [plain.size / size for size in estimate_equal_sizes([earlier, *curve], plain)]
    is_met = ratios[0] <= MAX_BYTES_RATIO and plain.cpu_s / earlier.cpu_s <= MAX_CPU_RATIO
    verdict = "met" if is_met else "**missed**"
    report_ratios("the default against the earlier one", plain, earlier, ratios, verdict)


def report_slower(slower: Result, shaka: Result, curve: list[Result]) -> None:
    ratios = [size / shaka.size for size in estimate_equal_sizes([slower, *curve], shaka)]
    is_met = slower.size < shaka.size and slower.cpu_s < shaka.cpu_s and slower.vmaf >= shaka.vmaf
    verdict = "met" if is_met else "**missed**"
    report_ratios(f"`{SLOWER_RECIPE.stem}` against Shaka Streamer", slower, shaka, ratios, verdict)


def compare(source: Source, scratch: Path, turns: int) -> None:
    encoders = Encoders(source, scratch)

    def prepare_turn() -> dict[str, Encode]:
        return {
            "vp's default": encoders.prepare_default(),
            "ffmpeg with equal settings": encoders.prepare_ffmpeg(encoders.read_default_options()),
            "ffmpeg with vp's earlier default": encoders.prepare_earlier(EARLIER_CRF),
            f"vp's `{SLOWER_RECIPE.stem}`": encoders.prepare_slower(),
            "Shaka Streamer's defaults": encoders.prepare_shaka(),
        }

    note(f"encoding {source.title}")
    prepared = [prepare_turn() for _ in range(turns)]
    results = measure_encodes([list(turn.values()) for turn in prepared], source)
    table(source.title, "size", "VMAF", "XPSNR", "CPU time")
    for title, (size, vmaf, xpsnr_db, cpu_s) in zip(prepared[0], results, strict=True):
        row(title, f"{size / 1000:.0f} kB", f"{vmaf:.2f}", f"{xpsnr_db:.2f} dB", f"{cpu_s:.1f} s")

    earlier_encodes = [encoders.prepare_earlier(crf) for crf in OTHER_EARLIER_CRFS]
    earlier_curve = measure_encodes([earlier_encodes], source)
    slower_curve = measure_encodes([[encoders.prepare_slower(OTHER_SLOWER_CRF)]], source)

    _, plain, earlier, slower, shaka = results
    table(source.title, "VMAF", "size", "at equal VMAF", "at equal XPSNR", "CPU time", "target")
    report_default(plain, earlier, earlier_curve)
    report_slower(slower, shaka, slower_curve)


def measure(turns: int) -> None:
    subprocess.check_output(["make", "build/python-bench"], cwd=HERE)
    directory = cached("quality", digest(Path(__file__), inputs.key()), make_sources)
    sources = [
        Source("19 s of 360p, in chunks", directory / "360p.mp4", 360),
        Source("5 s of 720p, unchunked", directory / "720p.mp4", 720),
    ]
    for source in sources:
        with tempfile.TemporaryDirectory() as scratch:
            compare(source, Path(scratch), turns)
