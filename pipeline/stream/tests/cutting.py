"""Fixtures for several test files: plans and records as ingest makes them (contracts.md §5), and a
store in memory.
"""

import functools
import glob
import hashlib
import json
import os
import subprocess
import tempfile
from pathlib import Path

VIDEO = {"codec": "h264", "preset": "ultrafast", "crf": 18, "threads": 1}
AUDIO = {"codec": "aac", "bitrate_kbps": 96}
LIMITS = {"duration_s": 86400, "pixels": 10**8, "output_bytes": 10**10, "probe_s": 60}
OUTPUTS = [
    {
        "name": "360p.mp4",
        "kind": "transcode",
        "height": 360,
        "effect": "none",
        "video": VIDEO,
        "audio": AUDIO,
    },
    {
        "name": "contact-sheet.jpg",
        "kind": "contact_sheet",
        "columns": 4,
        "rows": 4,
        "tile_width": 160,
    },
]


def call(*command):
    done = subprocess.run([str(word) for word in command], capture_output=True, check=False)
    assert done.returncode == 0, done.stderr.decode()
    return done.stdout


def ffmpeg(*arguments):
    call("ffmpeg", "-nostdin", "-v", "error", "-y", *arguments)


@functools.cache
def probe(path):
    """Container, streams and packets of a file."""
    return json.loads(
        call(
            "ffprobe",
            "-v",
            "error",
            "-of",
            "json",
            "-show_format",
            "-show_streams",
            "-show_packets",
            path,
        )
    )


def video_stream(path):
    return next(stream for stream in probe(path)["streams"] if stream["codec_type"] == "video")


def packets(path):
    """Packets of the video track, in the order of the file."""
    return [packet for packet in probe(path)["packets"] if packet["codec_type"] == "video"]


def plan(clip, name="clip.mp4", outputs=OUTPUTS):
    """A file that is converted as a whole."""
    with open(clip, "rb") as file:
        etag = hashlib.md5(file.read()).hexdigest()
    job = hashlib.sha256("\0".join(("uploads", name, etag, "test")).encode()).hexdigest()[:20]
    recipe = {"name": "test", "summary": "", "outputs": outputs}
    whole = {
        "version": 1,
        "job": job,
        "bucket": "uploads",
        "key": name,
        "etag": etag,
        "recipe": recipe,
        "format": probe(clip)["format"]["format_name"],
    }
    whole |= {"warning": None, "limits": LIMITS}
    return {**whole, "video": None, "whole": "a test", "segments": []}


def cut(clip, name="clip.mp4", outputs=OUTPUTS):
    """Returns (plan, {segment: bytes}). Segments last 2 s or longer."""
    stream = video_stream(clip)
    numerator, base = map(int, stream["time_base"].split("/"))
    stamps = iter(sorted(packet["pts"] for packet in packets(clip)))
    data, segments = {}, []
    with tempfile.TemporaryDirectory() as folder:
        exact = ["-map_metadata", "-1", "-fflags", "+bitexact", "-flags", "+bitexact"]
        split = ["-f", "segment", "-segment_format", "mp4", "-reset_timestamps", "1"]
        split += ["-segment_time", "2", os.path.join(folder, "%05d.mp4")]
        ffmpeg("-i", clip, "-map", "0:v:0", "-c", "copy", *exact, *split)
        for index, path in enumerate(sorted(glob.glob(os.path.join(folder, "*.mp4")))):
            with open(path, "rb") as file:
                body = data[f"{index:05d}"] = file.read()
            shown = [next(stamps) for _ in packets(path)]
            described = {
                "index": index,
                "sha256": hashlib.sha256(body).hexdigest(),
                "bytes": len(body),
                "parts": 1,
                "frames": len(shown),
            }
            segments.append({**described, "first_pts": shown[0], "last_pts": shown[-1]})
    start, end = (
        segments[0]["first_pts"],
        segments[-1]["last_pts"] + packets(clip)[-1].get("duration", 1),
    )
    for segment, after in zip(segments, [*segments[1:], {"first_pts": end}], strict=True):
        segment["end_pts"] = after["first_pts"]
    begins = float(probe(clip)["format"]["start_time"])
    video = {
        "frames": len(packets(clip)),
        "time_base": stream["time_base"],
        "average_frame_rate": stream["r_frame_rate"],
        "variable": False,
    }
    video |= {
        "start_pts": start,
        "delay_s": start * numerator / base - begins,
        "duration_s": (end - start) * numerator / base,
        "stream": stream,
    }
    return {**plan(clip, name, outputs), "video": video, "whole": None, "segments": segments}, data


def records(job, segment, body, size):
    """Kafka records of a segment, as (key, value, headers), in pieces of `size` bytes."""
    pieces = [body[at : at + size] for at in range(0, len(body), size)]
    sha = hashlib.sha256(body).hexdigest()
    for part, piece in enumerate(pieces):
        fields = {
            "version": 1,
            "kind": "video",
            "job": job,
            "segment": segment,
            "part": part,
            "parts": len(pieces),
            "bytes": len(body),
            "sha256": sha,
        }
        yield (
            f"{job}/{segment}".encode(),
            piece,
            [(name, str(value).encode()) for name, value in fields.items()],
        )


class MemoryStore:
    """Objects in a dictionary, with ETags: conditional writes as S3 has them."""

    results = "results"

    def __init__(self, objects=()):
        self.objects = dict(objects)
        self.before_swap = None

    def get(self, key, bucket=None):
        return self.objects.get(key)

    def exists(self, key):
        return key in self.objects

    def get_json(self, key, bucket=None):
        body = self.objects.get(key)
        if body is None:
            return None, None
        try:
            return json.loads(body), hashlib.md5(body).hexdigest()
        except ValueError:
            return None, hashlib.md5(body).hexdigest()

    def put_if_absent(self, key, body, content_type=""):
        if key in self.objects:
            return False
        self.objects[key] = body
        return True

    def swap(self, key, value, etag):
        if self.before_swap:
            act, self.before_swap = self.before_swap, None
            act()
        if self.get_json(key)[1] != etag:
            return None
        self.objects[key] = json.dumps(value).encode()
        return self.get_json(key)[1]

    def delete(self, key):
        self.objects.pop(key, None)

    def keys(self, prefix):
        return {key: len(body) for key, body in self.objects.items() if key.startswith(prefix)}

    def folders(self, prefix):
        return {
            key[len(prefix) :].split("/")[0]
            for key in self.objects
            if key.startswith(prefix) and "/" in key[len(prefix) :]
        }


def children():
    """The pids of the processes that the main thread has started."""
    return Path(f"/proc/self/task/{os.getpid()}/children").read_text().split()
