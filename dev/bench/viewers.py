"""Viewers that follow a stream's playlist and download each new segment, as a player does."""

import contextlib
import re
import sys
import threading
import urllib.request
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

from region import Region

# This is more often than a player reloads the playlist of a camera.
RELOAD_EVERY_S = 2
SEGMENT = re.compile(r"#EXT-X-BYTERANGE:(\d+)@(\d+)\n(?:#.*\n)*(\S+\.m4s)")


class Client:
    """Calls the web app's API as the region's first user."""

    def __init__(self, region: Region) -> None:
        self.url = f"{region.environment['VP_WEB_URL'].rstrip('/')}/api"
        self.token = region.json("user", "token", region.environment["VP_WEB_USER"])["token"]

    def get(self, path: str, headers: dict[str, str] | None = None) -> bytes:
        request = urllib.request.Request(f"{self.url}/{path}", headers=headers or {})
        # S3 refuses a signed URL that comes with a token.
        request.add_unredirected_header("Authorization", f"Bearer {self.token}")
        with urllib.request.urlopen(request, timeout=30) as response:
            return response.read()

    def read_playlist(self, subject: str) -> str:
        """Returns the media playlist of `v0`. The subject is `jobs/JOB` or `streams/ID`."""
        return self.get(f"{subject}/live/live-v0.m3u8").decode()


def play(client: Client, subject: str, ended: threading.Event) -> int:
    """Returns how many segments it has downloaded."""
    client.get(f"{subject}/live/live.m3u8")
    played = set()
    while not ended.wait(RELOAD_EVERY_S):
        size, offset, name = SEGMENT.findall(client.read_playlist(subject))[-1]
        if name not in played:
            byte_range = f"bytes={offset}-{int(offset) + int(size) - 1}"
            client.get(f"{subject}/live/{name}", {"Range": byte_range})
            played.add(name)
    return len(played)


@contextlib.contextmanager
def watch(client: Client, subjects: list[str]) -> Iterator[None]:
    """Runs one viewer for each subject. Exits if one's playlist has not advanced."""
    ended = threading.Event()
    with ThreadPoolExecutor(len(subjects)) as pool:
        viewers = [pool.submit(play, client, subject, ended) for subject in subjects]
        try:
            yield
        finally:
            ended.set()
    if any(viewer.result() < 2 for viewer in viewers):
        sys.exit("bench: a viewer's playlist has not advanced; see build/bench/logs/")
