"""Checks a default stream of 1080p: its delay, its size, and its archive beside busy workers."""

import json
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import inputs
import live
import saturation
import viewers
from common import Limit, cached, check_limits, digest, note, until
from region import CLIP, SMALL, Region, start

WATCHED_S = 60
SATURATED_S = 600
SAMPLE_EVERY_S = 1


def make_clip(directory: Path) -> None:
    """The sample's film has the bitrate that its content needs, without any filler."""
    once = directory / "once.mp4"
    inputs.ffmpeg("-i", CLIP, f"-vf scale=1920:1080 {inputs.X264} -crf 23", once)
    audio = directory / "audio.aac"
    inputs.ffmpeg("-i", CLIP, "-vn -ac 2 -b:a 128k", audio)

    # The audio is looped separately, because it is longer and would leave gaps in the video.
    repeats = SATURATED_S // 10 + 6
    audio.write_bytes(audio.read_bytes() * repeats)
    sources = (f"-stream_loop {repeats - 1} -i", once, "-i", audio)
    inputs.ffmpeg(*sources, f"-c copy -t {10 * repeats}", directory / "clip.mp4")


def find_clip() -> Path:
    return cached("broadcast", digest(Path(__file__), inputs.key()), make_clip) / "clip.mp4"


def count_bytes(directory: Path) -> int:
    return sum(path.stat().st_size for path in directory.rglob("*") if path.is_file())


def measure_copies(region: Region, job: str) -> float:
    """Divides the bytes of the archive and the recording by those of `v0` with its audio."""
    outputs = region.results / "results" / job
    if not all((outputs / name).exists() for name in ("recording.mp4", "hls.m3u8")):
        sys.exit(f"bench: the recording of job {job} lacks its MP4 or its HLS")

    parts = [json.loads(path.read_text()) for path in region.list_parts(job)]
    tracks = [part[kind] for part in parts for kind in ("video", "audio") if part.get(kind)]
    top_bytes = sum(segment["bytes"] for track in tracks for segment in track["segments"])
    archive_bytes = count_bytes(region.results / "archive" / job)
    recording_bytes = count_bytes(outputs)
    note(f"v0 has {top_bytes} bytes, the archive {archive_bytes}, the recording {recording_bytes}")
    return (archive_bytes + recording_bytes) / top_bytes


def check_delay_and_size() -> bool:
    clip = find_clip()
    with start(*live.OPTIONS) as region:
        # The first job starts the workers' processes, which would compete with the publisher.
        region.transcode_clip()
        client = viewers.Client(region)
        url = region.json("streams", "create", "film")["rtmp"]
        with live.publish(region, url, WATCHED_S, clip) as (job, begun, publisher):
            subject = f"jobs/{job}"
            delays_s = live.watch_playlist(lambda: client.read_playlist(subject), begun, WATCHED_S)
            publisher.wait()

        region.run("streams", "delete", "--yes", "film")
        region.finish(job)
        copies = measure_copies(region, job)

    delay_s = live.find_p95(delays_s)
    return check_limits(
        Limit("seconds from a frame of 1080p to the playlist, 95th percentile", delay_s, 3),
        Limit("bytes of the archive and the recording, against the top rendition", copies, 3.3),
    )


def check_archive_lag() -> bool:
    """Uploads wait all the time for the only worker, which also has the stream's renditions."""
    clip = find_clip()
    lags_s = []
    with start(*SMALL) as region, ThreadPoolExecutor(1) as pool:
        url = region.json("streams", "create", "film")["rtmp"]
        with live.publish(region, url, SATURATED_S + 60, clip) as (job, begun, publisher):
            plan = until("the job has a plan", lambda: region.record(job, "plan"), 60)
            uploads = pool.submit(saturation.keep_workers_busy, region, SATURATED_S)
            while not uploads.done():
                lags_s.append(time.monotonic() - begun - region.measure_archived_s(job))
                time.sleep(SAMPLE_EVERY_S)

            if publisher.poll() is not None:
                sys.exit("bench: the broadcast has ended early; see build/bench/logs/")
            dropped = region.read_window(job).get("dropped_renditions")
            note(f"beside {len(uploads.result())} uploads, {dropped} renditions are left out")

    lag_parts = max(lags_s) / plan["input"]["part_s"]
    return check_limits(Limit("the archive's largest lag beside busy workers, parts", lag_parts, 2))
