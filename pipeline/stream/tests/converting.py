"""Runs the tasks of a worker on files, and reads their results as a player would."""

import shutil
import struct
from array import array
from pathlib import Path

from cutting import AUDIO, VIDEO, MemoryStore, call, packets, plan, video_stream
from vpstream import work

# With the priority that conversions have in a cluster, they would wait for all other suites.
work.ffmpeg.NICE = work.ffmpeg.NICE_NEAR = 0

SOUND = {"name": "sound.m4a", "kind": "audio", "audio": AUDIO}
FILM = {"name": "film.mp4", "kind": "transcode", "effect": "none", "video": VIDEO, "audio": AUDIO}
X264 = ["-c:v", "libx264", "-preset", "ultrafast", "-pix_fmt", "yuv420p"]
W, H = 32, 18


class Folder(MemoryStore):
    """The store of one test. The upload is a file, and results become files."""

    def __init__(self, clip, made, objects=()):
        super().__init__(objects)
        self.clip, self.made = clip, made
        made.mkdir()

    def download(self, key, path, check, bucket=None, etag=None):
        if bucket:
            shutil.copyfile(self.clip, path)
        elif key in self.objects:
            Path(path).write_bytes(self.objects[key])
        return bucket or key in self.objects

    def upload(self, key, path, content_type=""):
        self.put(key, Path(path).read_bytes())

    def put(self, key, body):
        self.objects[key] = body
        if key.startswith("results/"):
            (self.made / key.rpartition("/")[2]).write_bytes(body)


def converted(clip, folder, outputs=(FILM,), **limits):
    """Results of the whole-file path."""
    raw = plan(clip, clip.name, list(outputs))
    raw["limits"] = raw["limits"] | limits
    store = Folder(clip, folder / "made")
    return work.convert_whole(store, raw, raw["job"], 1), store.made


def decoded(path, *options):
    return call("ffmpeg", "-nostdin", "-v", "error", "-i", path, *options, "-")


def frames(path, filters=()):
    """Every frame as a player shows it, small and gray."""
    shown = ",".join([*filters, f"scale={W}:{H}:flags=area:out_range=full", "format=gray"])
    raw = decoded(path, "-map", "0:v:0", "-vf", shown, "-fps_mode", "passthrough", "-f", "rawvideo")
    return [raw[at : at + W * H] for at in range(0, len(raw), W * H)]


def samples(path, *options):
    return array("h", decoded(path, "-map", "0:a:0", *options, "-f", "s16le"))


def difference(one, other):
    """Mean distance of two frames, 0 to 255."""
    return sum(abs(a - b) for a, b in zip(one, other, strict=True)) / len(one)


def times(path):
    """When each frame is shown, from the first one on, and when the last one ends."""
    stamps = sorted(
        float(packet["pts_time"]) for packet in packets(path) if "D" not in packet["flags"]
    )
    stamps = [stamp - stamps[0] for stamp in stamps]
    return stamps, float(
        video_stream(path).get("duration") or stamps[-1] + float(packets(path)[-1]["duration_time"])
    )


def lavfi(source, *more):
    return ["-f", "lavfi", "-i", source, *more]


PICTURES = lavfi("testsrc2=size=320x180:rate=25:duration=2")
TONE = lavfi("sine=duration=2")


# Display matrices of a phone that is held upright or upside down, and of its front camera.
TURNS = {"turned": (0, 1, -1, 0), "upside-down": (-1, 0, 0, -1), "mirrored": (-1, 0, 0, 1)}


def turn(path, matrix):
    """Another display matrix for the first track of an MP4."""
    data = bytearray(path.read_bytes())
    a, b, c, d = (value << 16 for value in matrix)
    struct.pack_into(
        ">9i", data, data.find(b"tkhd") + 4 + 4 + 20 + 16, a, b, 0, c, d, 0, 0, 0, 0x40000000
    )
    path.write_bytes(data)
