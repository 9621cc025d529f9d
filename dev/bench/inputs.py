"""Long videos and tiny ones, made from the sample of 10 s, with a keyframe every two seconds."""

import functools
import subprocess
from pathlib import Path

from common import HOUR_S, cached, digest
from region import CLIP

FFMPEG = ["ffmpeg", "-nostdin", "-v", "error", "-y"]
X264 = "-an -c:v libx264 -preset veryfast -g 50 -sc_threshold 0"


def ffmpeg(*words: str | Path) -> None:
    """Splits strings at spaces, but not paths."""
    split = [word.split() if isinstance(word, str) else [word] for word in words]
    subprocess.run(sum(split, FFMPEG), check=True)


@functools.cache
def key() -> str:
    """Changes when the videos do."""
    return digest(CLIP, Path(__file__), subprocess.check_output(["ffmpeg", "-version"]))


def make_five_minutes(directory: Path) -> None:
    """720p with a high bitrate."""
    once = directory / "once.mp4"
    ffmpeg("-i", CLIP, "-c:v libx264 -preset ultrafast -crf 18 -g 50 -c:a copy", once)
    ffmpeg("-stream_loop -1 -i", once, "-c copy -t 300", directory / "source.mp4")


def make_hour(directory: Path) -> None:
    """1 GB of 1080p, which is too large for Kafka."""
    video = directory / "once.mp4"
    audio = directory / "audio.aac"
    ffmpeg("-i", CLIP, f"-vf scale=-2:1080 {X264} -b:v 2100k", video, "-vn -c:a copy", audio)

    # The audio is looped separately, because it is longer and would leave gaps in the video.
    repeats = HOUR_S // 10
    audio.write_bytes(audio.read_bytes() * (repeats + 1))
    sources = (f"-stream_loop {repeats - 1} -i", video, "-i", audio)
    ffmpeg(*sources, f"-c copy -t {HOUR_S}", directory / "source.mp4")


def make_tiny(directory: Path) -> None:
    """Their frames cost almost nothing, but they have as many packets as real videos."""
    ffmpeg("-i", CLIP, f"-vf scale=64:48 {X264}", directory / "clip.mp4")

    audio = directory / "audio.aac"
    ffmpeg("-i", CLIP, "-vn -ac 1 -ar 48000 -b:a 32k", audio)
    repeats = HOUR_S // 10
    audio.write_bytes(audio.read_bytes() * (repeats + 1))

    def write_hour(bitrate: str, *outputs: tuple[str, str]) -> None:
        # Filler data gives the file its size.
        once = directory / "once.mp4"
        rate = f"-b:v {bitrate} -minrate {bitrate} -maxrate {bitrate} -bufsize {bitrate}"
        ffmpeg("-i", CLIP, f"-vf scale=64:48 {X264} {rate} -x264-params filler=1", once)
        sources = (f"-stream_loop {repeats - 1} -i", once, "-i", audio)
        for options, name in outputs:
            ffmpeg(*sources, f"-c copy -t {HOUR_S} {options}", directory / name)

    # The first is just small enough for Kafka, and the others are too large, as most hours are.
    write_hour("530k", ("", "kafka.mp4"))
    write_hour(
        "700k",
        ("", "progressive.mp4"),
        ("-bsf:a aac_adtstoasc -movflags frag_keyframe+empty_moov", "fragmented.mp4"),
        ("", "hour.mkv"),
        ("", "hour.ts"),
    )
    mxf = "-c:v mpeg2video -g 12 -bf 2 -c:a pcm_s16le"
    ffmpeg("-i", directory / "progressive.mp4", mxf, directory / "hour.mxf")


def find_tiny_clip() -> Path:
    return cached("tiny", key(), make_tiny) / "clip.mp4"


def find_tiny_hour(name: str) -> Path:
    return cached("tiny", key(), make_tiny) / name


def find_five_minutes() -> Path:
    return cached("five-minutes", key(), make_five_minutes) / "source.mp4"


def find_hour() -> Path:
    return cached("hour", key(), make_hour) / "source.mp4"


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
