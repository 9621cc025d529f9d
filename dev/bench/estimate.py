"""Compares the estimate for a batch with the CPU time that the batch then takes."""

import hashlib
import os
import shutil
import sys
from pathlib import Path

import inputs
from common import SAMPLES, cached, digest, note, row, table
from region import Region

# Each video repeats a sample for so many seconds, and is encoded with these options.
VIDEOS = {
    "bikes.mkv": ("bikes.mp4", 120, "-c copy"),
    "bikes.avi": ("bikes.mp4", 60, "-c:v mpeg4 -q:v 4"),
    "bunny.ts": ("clip-30s.mp4", 30, "-s 640x360 -c:v mpeg2video -q:v 4 -c:a mp2"),
    "carphone.mov": ("carphone_pristine.mp4", 180, "-c copy"),
}
UNCHANGED = ("bigbuckbunny.mp4", "bikes.mp4", "carphone_distorted.mp4", "clip-90s.mp4")


def make_library(directory: Path) -> None:
    for name, (sample, duration_s, options) in VIDEOS.items():
        inputs.ffmpeg(
            "-stream_loop -1 -i", SAMPLES / sample, f"-t {duration_s} {options}", directory / name
        )
    for name in UNCHANGED:
        shutil.copy(SAMPLES / name, directory)
    (directory / "notes.mp4").write_text("This is no video.\n")


def store_library(region: Region, library: Path) -> None:
    directory = region.state / "s3/archive/mixed"
    shutil.copytree(library, directory)
    for path in filter(Path.is_file, directory.rglob("*")):
        # The local S3 server keeps an object's ETag in an extended attribute.
        with path.open("rb") as file:
            etag = hashlib.file_digest(file, "md5").hexdigest()
        os.setxattr(path, "user.etag", f'"{etag}"'.encode())


def measure(region: Region, library: Path | None) -> None:
    """`library` is a directory of videos. By default, they are made from the samples."""
    key = digest(inputs.key(), Path(__file__))
    store_library(region, library or cached("library", key, make_library))

    start = ("batch", "start", "s3://archive/mixed/", "--to", "s3://site/mixed/")
    estimate = region.json(*start, "--dry-run")
    note(f"the estimate is {estimate['cpu_s']:.0f} CPU s")
    batch = region.json(*start, "--yes", "--wait")
    if batch["state"] != "done" or not batch["done"]:
        sys.exit(f"bench: the batch has not transcoded the library: {batch}")

    times_s = (estimate["sample_cpu_s"], estimate["cpu_s"], batch["cpu_s"])
    error = estimate["cpu_s"] / batch["cpu_s"] - 1
    table("files sampled", "CPU time of the sample", "estimate", "real", "error", "target")
    row(
        f"{estimate['sampled']} of {estimate['total']}",
        *(f"{time_s:.0f} s" for time_s in times_s),
        f"{error:+.0%}",
        "within 25%",
    )
