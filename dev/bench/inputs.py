"""Long videos, made by repeating the sample of 10 s. Each has a keyframe every two seconds."""

import functools
import struct
import subprocess
from pathlib import Path

from common import cached, digest
from region import CLIP

FFMPEG = ["ffmpeg", "-nostdin", "-v", "error", "-y"]
# Above `kafka_bytes` in pipeline/transcode/src/planning.rs.
LARGE_BYTES = 257_000_000
X264 = "-an -c:v libx264 -preset veryfast -g 50 -sc_threshold 0"
# An hour has 1 GB.
REAL = f"-vf scale=-2:1080 {X264} -b:v 2100k", "-c:a copy"
TWIN = f"-vf scale=-2:36 {X264} -crf 30", "-af volume=0 -c:a aac"


def ffmpeg(*words: str | Path) -> None:
    """Splits strings at spaces, but not paths."""
    split = [word.split() if isinstance(word, str) else [word] for word in words]
    subprocess.run(sum(split, FFMPEG), check=True)


@functools.cache
def key() -> str:
    """Changes when the videos do."""
    return digest(CLIP, Path(__file__), subprocess.check_output(["ffmpeg", "-version"]))


def five_minutes(lines: int) -> Path:
    """With a high bit rate."""

    def make(directory: Path) -> None:
        options = f"-vf scale=-2:{lines} -c:v libx264 -preset ultrafast -crf 18 -g 50 -c:a copy"
        ffmpeg("-i", CLIP, options, directory / "one.mp4")
        ffmpeg(
            "-stream_loop -1 -i", directory / "one.mp4", "-c copy -t 300", directory / "source.mp4"
        )

    return cached(f"source-{lines}p", key(), make) / "source.mp4"


def large(duration_s: int, is_twin: bool = False) -> Path:
    """1080p that takes the path of large uploads: a short one is padded, and no task reads that.

    A twin has the same frames and keyframes, so its plan has the same tasks. But its frames are
    tiny, and it is silent.
    """
    name, (video, audio) = ("twin", TWIN) if is_twin else ("real", REAL)

    def encode(directory: Path) -> None:
        ffmpeg("-i", CLIP, video, directory / "one.mp4", "-vn", audio, directory / "one.aac")

    def repeat(directory: Path) -> None:
        sample, source = cached(f"{name}-sample", key(), encode), directory / "source.mp4"
        # The audio is looped separately, because it is longer and would leave gaps in the video.
        track = directory / "audio.aac"
        track.write_bytes((sample / "one.aac").read_bytes() * (duration_s // 10 + 1))
        count = f"-stream_loop {(duration_s - 1) // 10} -i"
        ffmpeg(count, sample / "one.mp4", "-i", track, f"-c copy -t {duration_s}", source)
        track.unlink()
        if (missing := LARGE_BYTES - source.stat().st_size) > 8:
            with source.open("ab") as file:
                file.write(struct.pack(">I4s", missing, b"free"))
                file.truncate(LARGE_BYTES)

    return cached(f"{name}-{duration_s}s", key(), repeat) / "source.mp4"


@functools.cache
def measure_duration_s(clip: Path) -> float:
    probe = "ffprobe -v error -show_entries format=duration -of csv=p=0".split()
    return float(subprocess.check_output([*probe, clip]))


def plain_ffmpeg(clip: Path, directory: Path) -> None:
    """One command makes the three files of the recipe `web`, with the workers' nice value."""
    duration_s = measure_duration_s(clip)
    video = "-map 0:a? -c:v libx264 -preset veryfast -trellis 1 -crf 24 -c:a aac -b:a 128k"
    still = "-frames:v 1 -update 1"
    outputs = {
        "video.mp4": f"{video} -movflags +faststart",
        "poster.jpg": f"-vf select=gte(t\\,{duration_s / 10}),scale=-2:min(720\\,ih) {still}",
        "contact-sheet.jpg": f"-vf fps=16/{duration_s},scale=160:-2,tile=4x4 {still}",
    }
    command = ["nice", "-n", "15", *FFMPEG, "-i", clip]
    for name, options in outputs.items():
        command += ["-map", "0:v", *options.split(), directory / name]
    subprocess.run(command, check=True)
