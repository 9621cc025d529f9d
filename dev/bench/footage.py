"""Compares vp on real clips with a script around one ffmpeg, and with Shaka Streamer.

The clips are those in the directory `$CLIPS`, or else four that packages offer. Each is looped or
cut to the same duration.
"""

import json
import os
import re
import resource
import shutil
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

import inputs
from common import COMPONENTS, HERE, cached, interpolate_bytes, note
from quality import TOOLS, TRANSCODE, find_scorer, list_packet_sizes
from results import Figure

DURATION_S = 24
# The slow encoders get only this much of each clip.
EXCERPT_S = 5
HEIGHTS = [1080, 720, 480, 360]
VIEWERS_KBPS = [500, 1000, 2500, 6000, 20000]
# Five frames a second exist in every rendition, even in one with half the frames.
SCORED_FPS = 5
X264 = "-c:v libx264 -threads:v 1 -preset veryfast -crf 24 -x264-params trellis=1 -fps_mode vfr"
TONE_MAPPING = (
    "zscale=t=linear:p=709:npl=203,format=gbrpf32le,tonemap=mobius:desat=0,"
    "zscale=t=709:p=709:r=full,format=gbrp16le,zscale=m=709:r=limited"
)
DEBIAN_PACKAGE = "forensics-samples-files"
DEBIAN_CLIPS = {"screen": "movie-hello.mp4", "phone": "VID_20191220_170832.mp4"}
PYPI_CLIPS = {"film": "bigbuckbunny.mp4", "web": "bikes.mp4"}

Command = Sequence[str | Path]


def collect_clips(directory: Path) -> None:
    for kind, name in PYPI_CLIPS.items():
        shutil.copy(COMPONENTS / "footage" / name, directory / f"{kind}.mp4")

    with tempfile.TemporaryDirectory() as scratch:
        subprocess.check_output(["apt-get", "download", "--quiet", DEBIAN_PACKAGE], cwd=scratch)
        subprocess.check_call(["dpkg-deb", "--extract", next(Path(scratch).iterdir()), scratch])
        for kind, name in DEBIAN_CLIPS.items():
            shutil.copy(next(Path(scratch).rglob(name)), directory / f"{kind}.mp4")


def measure_cpu_s(command: Command) -> float:
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    done = subprocess.run(command, capture_output=True, text=True)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    if done.returncode:
        sys.exit(f"bench: {command[0]} has failed: {done.stderr[-1000:]}")
    return after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime


class Clip:
    """A source of a fixed duration, with a directory for what is made of it."""

    def __init__(self, original: Path, duration_s: int, directory: Path) -> None:
        self.name = original.stem
        self.duration_s = duration_s
        self.directory = directory
        self.path = directory / "source.mov"
        streams = f"-t {duration_s} -map 0:v:0 -map 0:a:0? -c copy"
        inputs.ffmpeg("-stream_loop -1 -i", original, streams, self.path)

        probe = ["ffprobe", "-v", "error", "-select_streams", "v:0", "-show_streams", "-of", "json"]
        (stream,) = json.loads(subprocess.check_output([*probe, self.path]))["streams"]
        top = min(stream["width"], stream["height"], HEIGHTS[0])
        self.heights = [top, *(height for height in HEIGHTS if height < top)]
        is_hdr = stream.get("color_transfer") in ("smpte2084", "arib-std-b67")
        self.to_sdr = f"{TONE_MAPPING},format=yuv420p" if is_hdr else "format=yuv420p"

    def create_directory(self) -> Path:
        return Path(tempfile.mkdtemp(dir=self.directory))

    def score(self, video: Path) -> float:
        """Returns the VMAF of a video that is scaled up to the size of the source."""
        sample = f"setpts=PTS-STARTPTS,fps={SCORED_FPS}"
        # With equal colour tags, ffmpeg converts neither input.
        untag = "setparams=range=tv:colorspace=bt709:color_primaries=bt709:color_trc=bt709,setsar=1"
        command = [find_scorer(), "-nostdin"]

        reference = self.directory / "reference.y4m"
        if not reference.exists():
            filters = f"{sample},{self.to_sdr},{untag}"
            measure_cpu_s([*command, "-i", self.path, "-vf", filters, reference])

        graph = (
            f"[1:v]{untag},split[size][reference];[0:v:0]{sample},{untag}[video];"
            "[video][size]scale=rw:rh[scaled];[scaled][reference]libvmaf"
        )
        arguments = ["-i", video, "-i", reference, "-lavfi", graph, "-f", "null", "-"]
        log = subprocess.check_output([*command, *arguments], stderr=subprocess.STDOUT, text=True)
        return float(re.findall(r"VMAF score: (\S+)", log)[0])


def prepare_clips(duration_s: int) -> Iterator[Clip]:
    own = os.environ.get("CLIPS")
    directory = Path(own) if own else cached("footage", DEBIAN_PACKAGE, collect_clips)
    originals = sorted(path for path in directory.iterdir() if path.suffix in (".mp4", ".mov"))
    if not originals:
        sys.exit(f"bench: {directory} has no file that ends in .mp4 or .mov")

    for original in originals:
        note(f"transcoding {duration_s} s of {original.name}")
        with tempfile.TemporaryDirectory() as scratch:
            yield Clip(original, duration_s, Path(scratch))


class Ladder(NamedTuple):
    cpu_s: float
    # The bytes of each rendition's video packets.
    sizes: dict[Path, int]

    @staticmethod
    def measure(command: Command, directory: Path, pattern: str) -> Ladder:
        cpu_s = measure_cpu_s(command)
        sizes = {path: sum(list_packet_sizes(path)) for path in directory.glob(pattern)}
        return Ladder(cpu_s, sizes)

    def watch(self, clip: Clip) -> list[float]:
        """Returns the VMAF of the largest rendition that each viewer can receive, or else 0."""
        chosen = []
        for kbps in VIEWERS_KBPS:
            budget = kbps * 1000 / 8 * clip.duration_s
            fitting = [path for path, size in self.sizes.items() if size <= budget]
            chosen.append(max(fitting, key=self.sizes.__getitem__, default=None))

        scores = {path: clip.score(path) if path else 0.0 for path in set(chosen)}
        return [scores[path] for path in chosen]


def run_script(clip: Clip) -> Ladder:
    """One ffmpeg converts the colours once, and encodes every height and the audio."""
    directory = clip.create_directory()
    graph = f"[0:v:0]{clip.to_sdr},split={len(clip.heights)}"
    graph += "".join(f"[full{height}]" for height in clip.heights)
    outputs: list[str | Path] = []
    for height in clip.heights:
        size = f"'if(gt(a,1),-2,{height})':'if(gt(a,1),{height},-2)'"
        graph += f";[full{height}]scale={size}[scaled{height}]"
        if not outputs:
            outputs += "-map 0:a:0? -c:a aac -aac_coder fast -ac 2".split()
        outputs += ["-map", f"[scaled{height}]", *X264.split(), "-enc_time_base:v", "1:90000"]
        outputs.append(directory / f"{height}p.mp4")

    threads = ["-threads", "1", "-filter_complex_threads", "1"]
    command = [*inputs.FFMPEG, *threads, "-i", clip.path, "-filter_complex", graph, *outputs]
    return Ladder.measure(command, directory, "*.mp4")


def run_vp(clip: Clip, recipe: str | Path, pattern: str, prefix: Command = ()) -> Ladder:
    directory = clip.create_directory()
    command = [*prefix, *TRANSCODE, clip.path, "--recipe", recipe, "--output", directory]
    return Ladder.measure(command, directory, pattern)


def run_web(clip: Clip, settings: str, prefix: Command = ()) -> Ladder:
    """Runs the recipe `web` with these settings of its video."""
    shipped = (HERE / "pipeline/recipes/web.yaml").read_text()
    recipe = clip.create_directory() / "web.yaml"
    recipe.write_text(shipped.replace("height: 1080}", f"height: 1080, video: {{{settings}}}}}"))
    return run_vp(clip, recipe, "*.mp4", prefix)


def measure_shaka_cpu_s(clip: Clip) -> float:
    directory = clip.create_directory()
    configs = {
        "input": {"inputs": [{"name": str(clip.path), "media_type": "video"}]},
        "pipeline": {
            "streaming_mode": "vod",
            "resolutions": [f"{height}p" for height in [*HEIGHTS, 240]],
            "quiet": True,
        },
    }
    command: list[str | Path] = [TOOLS / "shaka-streamer", "--output", directory / "output"]
    for name, config in configs.items():
        (directory / name).write_text(json.dumps(config))
        command += [f"--{name}-config", directory / name]
    return measure_cpu_s(command)


def average(title: str, unit: str, baseline: str, pairs: Iterable[tuple[float, float]]) -> Figure:
    """The ratio of the two geometric means is the geometric mean of the ratios."""
    ours, theirs = map(statistics.geometric_mean, zip(*pairs, strict=True))
    return Figure(title, unit, ours, baseline, theirs)


def measure_ladders() -> list[Figure]:
    script = "the script"
    times = []
    top_kb = []
    scores = []
    for clip in prepare_clips(DURATION_S):
        theirs = run_script(clip)
        ours = run_vp(clip, "hls", "*p.m4s")
        times.append(Figure(f"`{clip.name}`: CPU time", "s", ours.cpu_s, script, theirs.cpu_s))
        top_kb.append([max(ladder.sizes.values()) / 1000 for ladder in (ours, theirs)])
        scores += zip(ours.watch(clip), theirs.watch(clip), strict=True)

    pairs = [(figure.value, figure.baseline) for figure in times]
    own_kb, their_kb = max(top_kb, key=lambda sizes: sizes[0] / sizes[1])
    own_vmaf, their_vmaf = min(scores, key=lambda pair: pair[0] - pair[1])
    return [
        *times,
        average("**Geometric mean: CPU time**", "s", script, pairs),
        Figure("The worst clip: size of the top rendition", "kB", own_kb, script, their_kb),
        Figure("The worst clip and bandwidth: quality", "VMAF", own_vmaf, script, their_vmaf),
    ]


def measure_shaka() -> list[Figure]:
    subprocess.check_output(["make", "build/python-bench"], cwd=HERE)
    pairs = [
        (run_vp(clip, "hls", "*p.m4s").cpu_s, measure_shaka_cpu_s(clip))
        for clip in prepare_clips(EXCERPT_S)
    ]
    return [average(f"`hls` of {EXCERPT_S} s: CPU time", "s", "Shaka Streamer's defaults", pairs)]


def measure_copies() -> list[Figure]:
    figures = []
    for clip in prepare_clips(DURATION_S):
        plan = json.loads(subprocess.check_output([*TRANSCODE, clip.path, "--dry-run", "--json"]))
        decisions = [text for track in plan["tracks"] for text in track.get("decisions", [])]
        if any("p is copied" in text for text in decisions):
            copy_s, encode_s = (run_web(clip, settings).cpu_s for settings in ("", "copy: false"))
            title = f"`web` copies `{clip.name}`: CPU time"
            figures.append(Figure(title, "s", copy_s, "`copy: false`", encode_s))
    return figures


def measure_av1() -> list[Figure]:
    """Uses the image's ffmpeg if there is one, because Debian 12 has a far slower SVT-AV1."""
    has_image = (HERE / "build/image").exists()
    prefix = [HERE / "tests/helpers/in-image"] if has_image else []

    times_s = []
    sizes_kb = []
    for clip in prepare_clips(EXCERPT_S):
        av1 = run_web(clip, "codec: av1", prefix)
        ((av1_path, av1_bytes),) = av1.sizes.items()
        h264 = [run_web(clip, f"copy: false, crf: {crf}", prefix) for crf in (24, 20)]
        points = [(size, clip.score(path)) for run in h264 for path, size in run.sizes.items()]

        times_s.append((av1.cpu_s, h264[0].cpu_s))
        sizes_kb.append((av1_bytes / 1000, interpolate_bytes(points, clip.score(av1_path)) / 1000))

    title = "`av1` with the image's ffmpeg" if has_image else "`av1`"
    return [
        average(f"{title}: CPU time", "s", "`web`", times_s),
        average(f"{title}: size at equal VMAF", "kB", "`web`", sizes_kb),
    ]
