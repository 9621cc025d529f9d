"""Compares a batch of short clips with a loop that keeps two ffmpeg running."""

import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import inputs
from common import timed
from region import CLIP, SMALL, Region, start
from results import Figure

CLIPS = 30
# All clips are equal, so plain ffmpeg transcodes only this many, both before and after the batch,
# and its time is scaled up.
PLAIN_CLIPS = 4


def run_batch(region: Region) -> None:
    batch = region.json("batch", "start", "s3://archive/", "--to", "s3://site/", "--yes", "--wait")
    if batch["done"] != CLIPS:
        sys.exit(f"bench: the batch has not delivered all clips: {batch}")


def run_plain_ffmpeg() -> None:
    def transcode(clip: Path) -> None:
        with tempfile.TemporaryDirectory() as directory:
            inputs.plain_ffmpeg(clip, Path(directory))

    with ThreadPoolExecutor(2) as pool:
        list(pool.map(transcode, [CLIP] * PLAIN_CLIPS))


def measure() -> list[Figure]:
    with start(*SMALL) as region:
        region.create_library(CLIP, "clips", CLIPS)
        before = timed(run_plain_ffmpeg)
        batch = timed(run_batch, region)
        after = timed(run_plain_ffmpeg)

    plain_s = (before.wall_s + after.wall_s) * CLIPS / (2 * PLAIN_CLIPS)
    title = f"A batch of {CLIPS} clips of 10 s: time"
    return [Figure(title, "s", batch.wall_s, "two ffmpeg at a time", plain_s)]
