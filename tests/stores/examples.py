"""Fills a region with a tiny example of all that users store, and notes what to ask about each.

Nothing may expire while the project exists, so links and retentions last for a century.
"""

import base64
import contextlib
import json
import os
import re
import shlex
import signal
import time
from functools import partial
from pathlib import Path
from typing import Any

from client import LIMIT_S, WEBHOOK_ADDRESS, WEBHOOK_SECRET, Client
from common import note, until
from inputs import ffmpeg
from questions import CLIP, STORE, send
from store import FUNCTION, SNAPSHOT
from target import Target

CENTURY_DAYS = 36_500
PASSWORD = "only-for-the-pinned-stores"
# She owns all that is finished. Open jobs are Carl's, so that they change none of her listings.
OWNER = "anna"
SESSION = f"{OWNER}:{PASSWORD}"
BROADCAST_S = 9

FUNCTION_CODE = """EVERY_S = 1
HEIGHT = 90
FRAMES_BEFORE = 1

def rows(frame):
    yield {"shape": frame.pixels.shape, "before": len(frame.before)}

def transform(frame):
    height, width, _ = frame.pixels.shape
    frame.pixels[: height // 2, : width // 2] = 255
    return frame.pixels
"""
MP4 = {"name": "video.mp4", "kind": "transcode", "video": {"crf": 40, "preset": "ultrafast"}}
HLS = {"name": "hls.m3u8", "kind": "hls", "video": {"crf": 40}}
ROWS = {"name": "rows.jsonl", "kind": "rows", "function": FUNCTION}
OTHER_OUTPUTS = [
    {"name": "audio.m4a", "kind": "audio", "audio": {"bitrate_kbps": 32}},
    {"name": "poster.jpg", "kind": "poster"},
    {"name": "sheet.jpg", "kind": "contact_sheet", "columns": 2, "rows": 1, "tile_width": 32},
    {"name": "thumbnails.vtt", "kind": "thumbnails", "columns": 2, "rows": 1, "tile_width": 32},
    {"name": "excerpt.mp4", "kind": "transcode", "seconds": 1, "effect": "grayscale"},
]
WATERMARK = {"image": "logo.png", "position": "top-right", "size_percent": 50}
RECIPES: dict[str, dict[str, Any]] = {
    "small": {"outputs": [MP4]},
    "branded": {"outputs": [MP4], "edits": {"watermark": WATERMARK}},
    "everything": {"outputs": [HLS, *OTHER_OUTPUTS]},
    "measured": {"outputs": [MP4, ROWS], "transform": FUNCTION},
    "camera": {"outputs": [HLS], "live_video": "copy"},
    "masked": {"outputs": [HLS, ROWS], "transform": FUNCTION},
    "sensor": {"outputs": [ROWS], "live_video": "none"},
    # This one overrides a shipped recipe.
    "360p": {"outputs": [MP4]},
}
KEEP = ["--keep", f"{CENTURY_DAYS}d"]
STREAMS = {
    "talk": [],
    "yard": ["--recipe", "camera", *KEEP],
    "door": ["--recipe", "masked"],
    "gate": ["--recipe", "sensor", *KEEP, "--keep-rows", f"{CENTURY_DAYS + 1}d"],
}


def make_clip(path: Path, duration_s: int, audio: str = "anullsrc=cl=mono") -> Path:
    sources = f"-f lavfi -i testsrc2=s=160x90:r=10,lutyuv=y=val/4 -f lavfi -i {audio}"
    codecs = "-c:v libx264 -crf 40 -g 20 -pix_fmt yuv420p -c:a aac -b:a 24k"
    ffmpeg(sources, f"-t {duration_s}", codecs, path)
    return path


class Examples:
    def __init__(self, client: Client, checkout: Path, store: Path) -> None:
        self.client = client
        self.target = Target(client.region)
        self.checkout = checkout
        self.store = store
        self.scratch = client.scratch
        self.clip = make_clip(store / CLIP, 4)
        self.logo = self.scratch / "logo.png"
        ffmpeg("-f lavfi -i color=white:s=32x18 -frames:v 1", self.logo)

        self.questions: dict[str, list[str]] = {"kept": [], "work": []}
        # The release must refuse exactly these questions.
        self.refusals: set[str] = set()
        self.token = ""

    def add_all(self) -> None:
        for step in (
            self.add_accounts,
            self.add_settings,
            self.add_recipes,
            self.add_uploads,
            self.add_batch,
            self.add_streams,
            self.add_revocations,
            self.add_snapshot,
            self.add_open_jobs,
            self.add_listings,
            self.prolong_tokens,
        ):
            note(step.__name__.replace("_", " "))
            step()

    def keep(self, *words: str, is_refused: bool = False) -> None:
        self.questions["kept"].append(shlex.join(words))
        if is_refused:
            self.refusals.add(shlex.join(words))

    def work(self, *words: str) -> None:
        self.questions["work"].append(shlex.join(words))

    def add_user(self, name: str, *options: str) -> str:
        """Returns a token of the new user."""
        self.client.run("user", "add", name, "--password-stdin", *options, stdin=PASSWORD)
        token: str = self.client.json("user", "token", name, "--for", "a script")["token"]
        return token

    def add_accounts(self) -> None:
        limits = ["--quota-gb", "7", "--keep-days", str(CENTURY_DAYS)]
        self.token = self.add_user(OWNER, "--admin", *limits)
        self.client.run("user", "set", OWNER, "--openid", "https://id.example.org 1234")
        self.add_user("carl")

    def add_settings(self) -> None:
        url = "http://{}:{}/".format(*WEBHOOK_ADDRESS)
        secret = f"whsec_{base64.b64encode(WEBHOOK_SECRET).decode()}"
        provider = {"issuer": url, "name": "Example", "client_id": "vp", "client_secret": PASSWORD}
        settings = {
            "limits": {"quota_gb": 3, "streams": 9, "recording_hours": 2, "part_s": 4},
            "webhook": {"url": url, "secret": secret, "allow_private": True},
            "oidc": provider | {"groups": ["video"], "domains": ["example.org"]},
        }
        file = self.scratch / "settings.json"
        file.write_text(json.dumps(settings))
        self.client.run("web-settings", file)
        self.keep("show", "web-settings")
        self.keep("get", "", "/api/session")

    def add_recipes(self) -> None:
        function = self.scratch / FUNCTION
        function.mkdir()
        (function / "function.py").write_text(FUNCTION_CODE)
        # The pin lets the test pack the same packages after vp has moved to another NumPy.
        pins = (self.checkout / "pipeline/python/captions/requirements.txt").read_text()
        (numpy,) = re.findall(r"(?m)^numpy==(?:.*\\\n)*.*\n", pins)
        (function / "requirements.txt").write_text(numpy)
        self.client.run("functions", "add", function)

        for name, fields in RECIPES.items():
            file = self.scratch / f"{name}.yaml"
            file.write_text(json.dumps({"summary": f"The recipe {name}", **fields}))
            self.client.run("recipes", "add", file, "--replace")
            self.keep("show", "recipes", "show", name)

        for name in ("branded", "measured"):
            self.work("make", "submit", f"{STORE}/{CLIP}", "--owner", "carl", "--recipe", name)

    def submit(self, video: Path, recipe: str, *options: str | Path, owner: str = OWNER) -> str:
        words = ["submit", "--owner", owner, "--recipe", recipe]
        job: str = self.client.json(*words, video, *options)[0]["job"]
        return job

    def upload(self, name: str, **settings: object) -> str:
        video = self.clip.read_bytes()
        body = {"name": name, "bytes": len(video), **settings}
        upload = self.client.call(self.token, "POST", "/api/uploads", **body)
        self.client.request("", "PUT", upload["url"], video)
        path = f"/api/uploads/{upload['upload']}/complete"
        job: str = self.client.call(self.token, "POST", path)["job"]
        return job

    def keep_job(self, job: str, state: str = "done") -> None:
        """Waits for a job, and asks for it and for each output through vpctl and the API."""
        closed = self.client.wait_closed(job)
        assert closed["state"] == state, closed

        self.keep("show", "jobs", "show", job)
        self.keep("show", "jobs", "trace", job)
        self.keep("get", self.token, f"/api/jobs/{job}")
        names = [] if closed["destination"] else [output["name"] for output in closed["outputs"]]
        if names:
            self.keep("fetch", job)
        for name in names:
            self.keep("download", self.token, f"/api/jobs/{job}/files/{name}")
        if HLS["name"] in names:
            self.keep("play", self.token, f"/api/jobs/{job}/files/{HLS['name']}")
        if ROWS["name"] in names:
            self.keep("read_rows", "jobs", "rows", job)
            self.keep("get", self.token, f"/api/jobs/{job}/rows/{ROWS['name']}")

    def share(self, credential: str, subject: str, **options: object) -> dict[str, str]:
        """Returns the paths of a new link. `api` is the one that its player asks first."""
        link = self.client.call(credential, "POST", f"/api/{subject}/share", **options)
        urls = {key: url for key, url in link.items() if key.endswith("_url") and url}
        paths = {key: url.removeprefix(self.client.origin) for key, url in urls.items()}
        return paths | {"api": paths["player_url"].replace("/watch/", "/api/shared/")}

    def add_uploads(self) -> None:
        tone = make_clip(self.scratch / "tone.mp4", 3, "sine")
        edits = ["--start", "0.5", "--end", "2.5", "--loudness", "-23", "--watermark"]
        edited = self.submit(tone, "small", *edits, self.logo, "--metadata", "lesson=42")
        streamed = self.submit(make_clip(self.scratch / "long.mp4", 17), "everything")
        measured = self.submit(self.clip, "measured")

        png = base64.b64encode(self.logo.read_bytes()).decode()
        image = self.client.call(self.token, "POST", "/api/watermarks", png=png)["image"]
        watermark = {"watermark": {"image": image, "position": "bottom-left", "size_percent": 50}}
        uploaded = self.upload("Grüße 1.mp4", edits=watermark, metadata={"course": "é"})

        text = self.scratch / "notes.mp4"
        text.write_text("This is no video.\n")
        self.keep_job(self.submit(text, "small"), "failed")
        for job in (edited, streamed, measured, uploaded):
            self.keep_job(job)
        self.keep_job(self.client.json("jobs", "retry", measured)["job"])
        self.work("make", "jobs", "retry", uploaded)

        link = self.share(self.token, f"jobs/{streamed}")
        self.keep("get", "", link["api"])
        self.keep("play", "", link["hls_url"])
        self.keep("download", "", link["poster_url"])
        link = self.share(SESSION, f"jobs/{edited}", days=CENTURY_DAYS)
        self.keep("get", "", link["api"])
        self.keep("download", "", link["mp4_url"])

    def put_source(self, key: str, content: bytes) -> None:
        self.target.s3.put_object(Bucket="archive", Key=key, Body=content)

    def start_batch(self, name: str, *options: str) -> str:
        locations = [f"s3://archive/{name}/", "--to", f"s3://site/{name}/"]
        words = ["batch", "start", *locations, "--recipe", "small", "--yes", *options]
        batch: str = self.client.json(*words)["batch"]
        return batch

    def add_batch(self) -> None:
        for name in ("may/talk.mp4", "raw/take.mp4"):
            self.put_source(f"2019/{name}", self.clip.read_bytes())
        self.put_source("2019/may/talk.srt", b"")
        batch = self.start_batch("2019", "--exclude", "raw/", "--wait")
        self.keep("show", "batch", "show", batch)
        self.keep("show", "batch", "report", batch)

        source = {"source": "s3://archive/2019/may/talk.mp4", "recipe": "small"}
        for destination in ({}, {"destination": "s3://site/imported/"}):
            imported = self.client.call(self.token, "POST", "/api/jobs", **source, **destination)
            self.keep_job(imported["job"])

    def add_streams(self) -> None:
        client = self.client
        command = ["streams", "--owner", OWNER]
        streams = {
            name: client.json(*command, "create", name, *options)
            for name, options in STREAMS.items()
        }
        clip = make_clip(self.scratch / "broadcast.mp4", BROADCAST_S)

        start_unix_s = int(time.time())
        with contextlib.ExitStack() as stack:
            urls = [stream["srt" if name == "yard" else "rtmp"] for name, stream in streams.items()]
            publishers = [stack.enter_context(send(client, clip, url)) for url in urls]
            assert all(publisher.wait(LIMIT_S) == 0 for publisher in publishers)
        end_unix_s = int(time.time()) + 5

        broadcasts = [job for job in client.json("jobs", "list") if job["is_broadcast"]]
        assert len(broadcasts) == len(streams), broadcasts
        for broadcast in broadcasts:
            self.keep_job(broadcast["job"])

        archive = f"archive/{start_unix_s}000/{end_unix_s}000/archive.m3u8"
        for name, stream in streams.items():
            path = f"/api/streams/{stream['id']}"
            self.keep("play", self.token, f"{path}/{archive}", is_refused=name == "gate")
        for name in ("door", "gate"):
            self.keep_stream_rows(streams[name]["id"])

        link = self.share(self.token, f"streams/{streams['yard']['id']}", includes_archive=True)
        self.keep("get", "", link["api"])
        self.keep("play", "", f"{link['api']}/{archive}")
        link = self.share(self.token, f"streams/{streams['talk']['id']}")
        self.keep("play", "", f"{link['api']}/{archive}", is_refused=True)

        start, end = (time.strftime("%F %T", time.gmtime(s)) for s in (start_unix_s, end_unix_s))
        interval = ["--from", start, "--to", end]
        self.keep_job(client.json(*command, "export", "yard", *interval)["job"])
        for name in ("yard", "door"):
            self.work("make", *command, "export", name, *interval)
        for name, protocol in (("talk", "srt"), ("gate", "rtmp")):
            self.work("publish", name, f"{STORE}/{CLIP}", streams[name][protocol])

    def keep_stream_rows(self, stream: str) -> None:
        """Also asks for the rows behind a cursor, because followers store theirs."""
        words = ["streams", "--owner", OWNER, "rows", stream]
        cursor = json.loads(self.client.run(*words).splitlines()[2])["vp_cursor"]
        self.keep("read_rows", *words)
        self.keep("read_rows", *words, "--after", cursor)

        path = f"/api/streams/{stream}/rows/{ROWS['name']}"
        cursor = self.client.call(self.token, "GET", path)["next"]
        self.keep("get", self.token, path)
        self.keep("get", self.token, f"{path}?after={cursor}")

    def add_revocations(self) -> None:
        """Access that has ended must not come back, and links that were kept must stay."""
        client = self.client
        for name, options in (("dora", ["--keep-links"]), ("emil", [])):
            token = self.add_user(name)
            stream = client.call(token, "POST", "/api/streams", name=f"Stream of {name}")
            link = self.share(token, f"streams/{stream['id']}")
            client.run("user", "password", name, "--password-stdin", *options, stdin=PASSWORD[1:])
            self.keep("get", "", link["api"], is_refused=not options)
            self.keep("get", token, "/api/me", is_refused=True)
            self.keep("get", f"{name}:{PASSWORD[1:]}", "/api/me")

        self.add_user("fred")
        client.run("user", "remove", "fred", "--yes")
        self.keep("get", f"fred:{PASSWORD}", "/api/me", is_refused=True)

        for are_links_kept in (True, False):
            token = client.call(SESSION, "POST", "/api/tokens", name="rotated")
            stream = client.call(token["token"], "POST", "/api/streams", name="Webinar")
            link = self.share(token["token"], f"streams/{stream['id']}")
            query = f"keep_links={json.dumps(are_links_kept)}"
            client.call(SESSION, "DELETE", f"/api/tokens/{token['id']}?{query}")
            self.keep("get", "", link["api"], is_refused=not are_links_kept)

    def add_snapshot(self) -> None:
        """An operator's orders are in it too."""
        node = self.target.list_instances("-core")[0].id
        self.client.run("cordon", node)
        self.client.run("repair", "pause", "1h")
        self.client.run("snapshot", "save", self.store / SNAPSHOT)
        self.client.run("repair", "resume")
        self.keep("show", "snapshot", "inspect", f"{STORE}/{SNAPSHOT}")

    def add_open_jobs(self) -> None:
        """Kills the only worker during a job, and lets no other one boot."""
        client = self.client
        self.target.inject("boots", 3600)
        (worker,) = self.target.list_instances("-workers")
        half_done = self.submit(make_clip(self.scratch / "half.mp4", 40), "small", owner="carl")
        reports = client.region.results / "work" / half_done / "done"
        until("a task is done", lambda: any(reports.glob("*")), LIMIT_S, every_s=0.01)
        os.kill(worker.init.pid, signal.SIGKILL)

        options = ["--start", "1", "--metadata", "order=7"]
        waiting = self.submit(self.clip, "branded", *options, owner="carl")
        self.put_source("2020/talk.mp4", self.clip.read_bytes())
        batch = self.start_batch("2020")
        cancelled = self.submit(self.clip, "small")

        for job in (waiting, cancelled):
            until("a job is planned", partial(client.region.record, job, "plan"), LIMIT_S)
        until("the batch has a job", lambda: client.json("batch", "show", batch)["open"], LIMIT_S)
        client.run("jobs", "cancel", cancelled)
        self.keep_job(cancelled, "cancelled")

        for job in (half_done, waiting):
            assert client.json("jobs", "show", job)["closed_unix_ms"] is None
            self.work("finish", job)
        self.work("hear", waiting)
        self.work("deliver", batch)

    def add_listings(self) -> None:
        for kind in ("user", "recipes", "functions"):
            self.keep("show", kind, "list")
        self.keep("show", "streams", "--owner", OWNER, "list")
        for conditions in ([], ["--metadata", "lesson=42"], ["--state", "failed"]):
            self.keep("show", "jobs", "list", "--owner", OWNER, *conditions)

        search = f"jobs?owner={OWNER}&metadata=lesson=42"
        for path in ("me", "tokens", "links", "streams", f"jobs?owner={OWNER}", search):
            # The first search stores an index.
            self.client.call(SESSION, "GET", f"/api/{path}")
            self.keep("get", SESSION, f"/api/{path}")

    def prolong_tokens(self) -> None:
        """No command makes a token that lasts for more than a year, so this edits the records."""
        s3 = self.target.s3
        bucket = self.client.region.environment["VP_CLUSTER_BUCKET"]
        for listed in s3.list_objects_v2(Bucket=bucket, Prefix="web/api-tokens/")["Contents"]:
            stored = s3.get_object(Bucket=bucket, Key=listed["Key"])
            token = json.load(stored["Body"])
            token["expires_unix_ms"] += CENTURY_DAYS * 86_400_000
            body = json.dumps(token)
            s3.put_object(
                Bucket=bucket, Key=listed["Key"], Body=body, ContentType="application/json"
            )
