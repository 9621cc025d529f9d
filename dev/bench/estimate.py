"""Compares the estimate for a batch with the CPU time that the batch then takes."""

import hashlib
import os
import shutil
import sys
from pathlib import Path

import inputs
from common import SAMPLES, cached, digest
from region import SMALL, Region, start
from results import Figure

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


def measure() -> list[Figure]:
    library = cached("library", digest(inputs.key(), Path(__file__)), make_library)
    start_batch = ("batch", "start", "s3://archive/mixed/", "--to", "s3://site/mixed/")
    with start(*SMALL) as region:
        store_library(region, library)
        estimate = region.json(*start_batch, "--dry-run")
        batch = region.json(*start_batch, "--yes", "--wait")
    if batch["state"] != "done" or not batch["done"]:
        sys.exit(f"bench: the batch has not transcoded the library: {batch}")

    title = f"A batch of {estimate['total']} mixed files: estimated CPU time"
    return [Figure(title, "s", estimate["cpu_s"], "its real CPU time", batch["cpu_s"])]
