"""Asks a region about what it has stored, and compares its answers with those of a release.

A question is a line of words. The first names a function in `KINDS`, and the others are its
arguments. The recorder and the test ask in the same way, and each store brings its own questions.
"""

import contextlib
import hashlib
import json
import re
import shlex
import subprocess
import tempfile
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any
from urllib.parse import urljoin, urlsplit

from client import LIMIT_S, POLL_EVERY_S, Client, Refused
from common import until
from inputs import FFMPEG

# These two stand for values that differ in each run.
ORIGIN = "{origin}"
STORE = "{store}"
# Each store has this video, for new jobs and broadcasts.
CLIP = "clip.mp4"

# A release may word these differently, so they only have to be there.
SENTENCES = {"description", "error", "explanation", "message", "reason", "text", "unchunked_reason"}
# Cursors are opaque. Other questions check that those of the release are still accepted.
OPAQUE = SENTENCES | {"next", "vp_cursor", "now_unix_ms"}


def digest(content: bytes) -> str:
    return f"{len(content)} bytes, SHA-256 {hashlib.sha256(content).hexdigest()}"


def parse_lines(text: str) -> list[Any]:
    return [json.loads(line) for line in text.splitlines()]


# ---- Questions that change nothing


def show(client: Client, *words: str) -> Any:
    """Runs vpctl. Each release brings its own recipes, so those are left out."""
    answer = client.json(*words)
    if words == ("recipes", "list"):
        return [recipe for recipe in answer if recipe["origin"] != "shipped"]
    return answer


def read_rows(client: Client, *words: str) -> list[Any]:
    return parse_lines(client.run(*words))


@contextlib.contextmanager
def download_outputs(client: Client, job: str) -> Iterator[list[Path]]:
    with tempfile.TemporaryDirectory(dir=client.scratch) as directory:
        yield sorted(map(Path, client.json("jobs", "fetch", job, "--output", directory)))


def fetch(client: Client, job: str) -> dict[str, str]:
    with download_outputs(client, job) as files:
        return {file.name: digest(file.read_bytes()) for file in files}


def get(client: Client, credential: str, path: str) -> Any:
    body = client.request(credential, "GET", client.origin + path).body
    return json.loads(body.decode().replace(client.origin, ORIGIN))


def download(client: Client, credential: str, path: str) -> str:
    return digest(client.request(credential, "GET", client.origin + path).body)


def play(client: Client, credential: str, path: str) -> list[dict[str, Any]]:
    """Returns what an HLS player gets for each track, however the playlists are written."""
    url = client.origin + path
    master = client.request(credential, "GET", url).body.decode()
    names = re.findall(r'(?m)^#EXT-X-MEDIA:.*URI="(.+?)"|^([^#\n].*)', master)
    urls = {urljoin(url, rendition or variant) for rendition, variant in names}
    tracks = [play_track(client, credential, track_url) for track_url in urls]
    return sorted(tracks, key=lambda track: track["media"])


def play_track(client: Client, credential: str, url: str) -> dict[str, Any]:
    def read(name: str, byte_range: str) -> bytes:
        length, _, offset = byte_range.partition("@")
        span = f"bytes={offset}-{int(offset) + int(length) - 1}" if byte_range else ""
        return client.request(credential, "GET", urljoin(url, name), span=span).body

    playlist = client.request(credential, "GET", url).body.decode()
    pieces = []
    header = b""
    byte_range = ""
    for line in filter(None, playlist.splitlines()):
        tag, _, value = line.partition(":")
        if tag == "#EXT-X-MAP":
            attributes = dict(re.findall(r'(\w+)="(.*?)"', value))
            new_header = read(attributes["URI"], attributes.get("BYTERANGE", ""))
            if new_header != header:
                header = new_header
                pieces.append(header)
        elif tag == "#EXT-X-BYTERANGE":
            byte_range = value
        elif not line.startswith("#"):
            pieces.append(read(line, byte_range))
            byte_range = ""

    durations_s = map(float, re.findall(r"#EXTINF:([\d.]+)", playlist))
    return {
        "media": digest(b"".join(pieces)),
        "duration_s": round(sum(durations_s), 1),
        "first_date": re.findall(r"#EXT-X-PROGRAM-DATE-TIME:(.*)", playlist)[:1],
        "has_ended": "#EXT-X-ENDLIST" in playlist,
    }


# ---- Questions that need the cluster to work


def describe_output(file: Path) -> Any:
    """Describes a new output in a way that does not depend on the version of ffmpeg."""
    if file.suffix == ".jsonl":
        return parse_lines(file.read_text())
    if file.suffix != ".mp4":
        return file.stat().st_size > 0

    # The clips are dark, so a bright quarter of a frame shows a watermark or a transform.
    to_quarters = ["-vf", "scale=2:2:flags=area", "-pix_fmt", "gray", "-fps_mode", "passthrough"]
    command = [*FFMPEG, "-xerror", "-i", str(file), *to_quarters, "-f", "rawvideo", "-"]
    pixels = subprocess.check_output(command, timeout=LIMIT_S)
    bright_frames = [sum(value > 128 for value in pixels[quarter::4]) for quarter in range(4)]
    return {"frames": len(pixels) // 4, "bright_frames_by_quarter": bright_frames}


def finish(client: Client, job: str) -> dict[str, Any]:
    closed = client.wait_closed(job)
    keys = ["state", "reason", "owner", "file", "recipe", "edits", "metadata", "warnings"]
    answer = {key: closed[key] for key in keys}
    if closed["state"] == "done":
        with download_outputs(client, job) as files:
            answer["outputs"] = {file.name: describe_output(file) for file in files}
    return answer


def make(client: Client, *words: str) -> dict[str, Any]:
    """Runs a command of vpctl that creates one job."""
    answer = client.json(*words)
    created = answer[0] if isinstance(answer, list) else answer
    return finish(client, created["job"])


def deliver(client: Client, batch: str) -> dict[str, Any]:
    ended = client.json("batch", "show", batch, "--wait")
    directory = client.region.state / "s3" / ended["destination"].removeprefix("s3://")
    videos = [file for file in directory.rglob("*.mp4") if file.is_file()]
    outputs = {str(file.relative_to(directory)): describe_output(file) for file in videos}
    return {key: ended[key] for key in ["state", "total", "done"]} | {"outputs": outputs}


@contextlib.contextmanager
def send(client: Client, clip: Path, url: str, *options: str) -> Iterator[subprocess.Popen[bytes]]:
    """Publishes to a stream's address, but in the network that the region has now."""
    url = url.replace(str(urlsplit(url).hostname), str(urlsplit(client.origin).hostname))
    container = "mpegts" if url.startswith("srt:") else "flv"
    command = [*FFMPEG, "-re", *options, "-i", str(clip), "-c", "copy", "-f", container, url]
    with subprocess.Popen(command) as publisher:
        try:
            yield publisher
        finally:
            publisher.kill()


def publish(client: Client, stream: str, clip: str, url: str) -> dict[str, Any]:
    """Sends to a stream until it has a new broadcast."""

    def find_broadcast() -> dict[str, Any]:
        if publisher.poll() is not None:
            raise Refused(error="the publisher was disconnected")
        jobs = client.json("jobs", "list", "--state", "open", "--name", stream)
        return next((job for job in jobs if job["is_broadcast"]), {})

    with send(client, Path(clip), url, "-stream_loop", "-1") as publisher:
        job = until(f"{stream} has a broadcast", find_broadcast, LIMIT_S, POLL_EVERY_S)
    return {key: job[key] for key in ["owner", "recipe"]}


def hear(client: Client, job: str) -> dict[str, Any]:
    """Waits until the webhook is told that a job has ended."""

    def find_message() -> dict[str, Any]:
        endings = [message for message in client.messages if message["type"] != "job.stalled"]
        return next((message for message in endings if message["data"]["job"] == job), {})

    message = until(f"the webhook hears of {job}", find_message, LIMIT_S)
    return {"type": message["type"], "metadata": message["data"]["metadata"]}


KINDS: dict[str, Callable[..., Any]] = {
    kind.__name__: kind
    for kind in (show, read_rows, fetch, get, download, play, finish, make, deliver, publish, hear)
}


def ask(client: Client, store: Path, questions: Iterable[str]) -> dict[str, Any]:
    """Returns the answer to each question. A refusal is an answer too."""

    def answer(question: str) -> Any:
        kind, *arguments = (word.replace(STORE, str(store)) for word in shlex.split(question))
        try:
            return KINDS[kind](client, *arguments)
        except Refused as refusal:
            return {"refused": refusal.answer}

    questions = list(questions)
    with ThreadPoolExecutor(max_workers=12) as pool:
        return dict(zip(questions, pool.map(answer, questions), strict=True))


def cut_pages(*pages: dict[str, Any]) -> list[dict[str, Any]]:
    """A release may end a page of rows anywhere, so only what all pages must have is left."""
    lengths = [len(page["rows"]) for page in pages if page.get("is_complete") is False]
    if not lengths:
        return list(pages)
    return [{"rows": page["rows"][: max(1, min(lengths))]} for page in pages]


def compare(recorded: Any, actual: Any, path: str = "", key: str = "") -> Iterator[str]:
    """Describes each difference, except for keys that were added."""
    if isinstance(recorded, dict) and isinstance(actual, dict):
        if "refused" in actual and "refused" not in recorded:
            yield f"{path}: refused with {actual['refused']}"
            return
        recorded, actual = cut_pages(recorded, actual)
        if key == "notice" and recorded["is_problem"]:
            # That a key is revoked is not stored, so its notice has the time of the question.
            actual = actual | {"unix_ms": recorded["unix_ms"]}
        for name, value in recorded.items():
            if name in actual:
                yield from compare(value, actual[name], f"{path}.{name}", name)
            else:
                yield f"{path}.{name}: was {json.dumps(value)}, is missing"
    elif isinstance(recorded, list) and isinstance(actual, list) and len(recorded) == len(actual):
        for index, (recorded_item, item) in enumerate(zip(recorded, actual, strict=True)):
            yield from compare(recorded_item, item, f"{path}[{index}]")
    elif recorded != actual and not (key in OPAQUE and recorded and actual):
        yield f"{path}: was {json.dumps(recorded)}, is {json.dumps(actual)}"
