"""Starts a region, and uses it as people do: through vpctl, the HTTP API and a webhook."""

import base64
import contextlib
import errno
import hmac
import json
import subprocess
import tempfile
import threading
import urllib.error
import urllib.request
from collections.abc import Iterator
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

from common import HERE, until
from network import Network
from region import Region, save_logs

# The records name their buckets, and the buckets are named after the region.
REGION_NAME = "stored"
# Starting JVMs takes most of the time, so there are as few as possible.
SPEC = """groups:
  core: {min: 3, max: 3}
  workers: {min: 1, max: 1}
roles:
  zookeeper: {min: 1, pref: 1}
  kafka: {min: 3, pref: 3}
  spark-master: {pref: 1}
  spark-worker: {}
  driver: {pref: 1}
  web: {pref: 1}
  redis: {pref: 1}
  live: {pref: 1}
"""
# The stored settings have this address, so it cannot change. The networks of regions begin at 20.
WEBHOOK_ADDRESS = ("127.19.0.1", 8099)
WEBHOOK_SECRET = b"only the pinned stores use this"
LIMIT_S = 300
POLL_EVERY_S = 0.5
LOGS = HERE / "build/logs/stores"

HTTP = urllib.request.build_opener(urllib.request.ProxyHandler({}))


class Refused(Exception):
    """vpctl or the web app has answered with an error. `answer` has its stable parts."""

    def __init__(self, **answer: object) -> None:
        super().__init__(answer)
        self.answer = answer


@dataclass(frozen=True)
class Response:
    body: bytes
    cookie: str


class Client:
    """A credential is a token, `USER:PASSWORD` for a session, or empty for a link's viewer."""

    def __init__(self, region: Region, scratch: Path, network: int) -> None:
        self.region = region
        self.scratch = scratch
        self.network = network
        self.origin = f"http://127.{network}.0.2:8080"
        # This is all that vpctl has printed besides its results.
        self.notes: list[str] = []
        # These are the messages to the webhook whose signature is right.
        self.messages: list[dict[str, Any]] = []
        self._cookies: dict[str, str] = {}
        self._polling = threading.Lock()

    def start(self) -> None:
        spec = self.scratch / "spec.yaml"
        spec.write_text(SPEC)
        options = ["--instances", "processes", "--network", str(self.network), "--spec", str(spec)]
        self.run("dev", "up", *options, "--timeout", str(LIMIT_S))

    def has_web_app(self) -> bool:
        return try_request(urllib.request.Request(f"{self.origin}/api/session")) is not None

    def run(self, *words: str | Path, stdin: str = "") -> str:
        command = [*self.region.vpctl, "-o", "json", *words]
        ended = subprocess.run(
            command, input=stdin, capture_output=True, text=True, timeout=2 * LIMIT_S
        )
        self.notes.append(ended.stderr)
        # The code 1 also accompanies an answer about a job or a batch that has failed.
        if ended.returncode != 0 and not (ended.returncode == 1 and ended.stdout):
            raise Refused(exit_code=ended.returncode, error=ended.stderr)
        return ended.stdout

    def json(self, *words: str | Path) -> Any:
        return json.loads(self.run(*words))

    def wait_closed(self, job: str) -> dict[str, Any]:
        def find_closed() -> dict[str, Any]:
            # An upload becomes a job only after a moment.
            with contextlib.suppress(Refused):
                shown: dict[str, Any] = self.json("jobs", "show", job)
                if shown["state"] in ("done", "failed", "cancelled"):
                    return shown
            return {}

        # If all threads polled at once, vpctl would take a core from the workers.
        with self._polling:
            return until(f"job {job} is closed", find_closed, LIMIT_S, POLL_EVERY_S)

    def call(self, credential: str, method: str, path: str, **body: object) -> Any:
        data = json.dumps(body).encode() if body else None
        return json.loads(self.request(credential, method, self.origin + path, data).body)

    def request(
        self, credential: str, method: str, url: str, data: bytes | None = None, span: str = ""
    ) -> Response:
        """`span` is the value of a `Range` header. Redirects to S3 are followed."""
        request = urllib.request.Request(url, data, {"Range": span} if span else {}, method=method)
        if ":" in credential:
            request.add_unredirected_header("Cookie", self._sign_in(credential))
        elif credential:
            request.add_unredirected_header("Authorization", f"Bearer {credential}")

        response = until(f"{url} answers", lambda: try_request(request), LIMIT_S, POLL_EVERY_S)
        assert response
        return response

    def _sign_in(self, credential: str) -> str:
        if credential not in self._cookies:
            user, password = credential.split(":")
            body = json.dumps({"user": user, "password": password}).encode()
            response = self.request("", "POST", f"{self.origin}/api/session", body)
            self._cookies[credential] = response.cookie
        return self._cookies[credential]


def try_request(request: urllib.request.Request) -> Response | None:
    """Returns None while the web app starts, or builds an index that is outdated."""
    try:
        with HTTP.open(request, timeout=LIMIT_S) as response:
            return Response(response.read(), response.headers.get("Set-Cookie", "").split(";")[0])
    except urllib.error.HTTPError as error:
        if error.code in (429, 502, 503):
            return None
        body = error.read().decode()
        is_json = error.headers.get_content_type() == "application/json"
        details = json.loads(body) if is_json else {"error": body}
        raise Refused(status=error.code, **details) from None
    except urllib.error.URLError, ConnectionError:
        return None


@contextlib.contextmanager
def receive_webhook(messages: list[dict[str, Any]]) -> Iterator[None]:
    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            body = self.rfile.read(int(self.headers["Content-Length"]))
            prefix = f"{self.headers['webhook-id']}.{self.headers['webhook-timestamp']}."
            signature = hmac.digest(WEBHOOK_SECRET, prefix.encode() + body, "sha256")
            if f"v1,{base64.b64encode(signature).decode()}" in self.headers["webhook-signature"]:
                messages.append(json.loads(body))
            self.send_response(204)
            self.end_headers()

        def log_request(self, code: int | str = "-", size: int | str = "-") -> None:
            pass

    def try_listen() -> ThreadingHTTPServer | None:
        try:
            return ThreadingHTTPServer(WEBHOOK_ADDRESS, Handler)
        except OSError as error:
            if error.errno != errno.EADDRINUSE:
                raise
            return None

    # Two runs on one computer take turns here, because they would share this address.
    server = until("another run has freed the webhook's address", try_listen, LIMIT_S, 1)
    assert server
    with server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield
        finally:
            server.shutdown()


@contextlib.contextmanager
def prepare_region(checkout: Path) -> Iterator[Client]:
    """Yields the client of a region that is not started yet, and removes the region afterwards."""
    network = Network()
    scratch = Path(tempfile.mkdtemp(prefix=f"vp-{REGION_NAME}-"))
    region = Region(checkout, REGION_NAME, scratch / "state")
    client = Client(region, scratch, network.number)

    # The shell acts when its input is closed, which also happens if this process is killed.
    script = 'read -r _; "$@" dev down --yes >/dev/null 2>&1 && rm -rf "$0"'
    command = ["sh", "-c", script, str(scratch), *region.vpctl]
    with subprocess.Popen(command, stdin=subprocess.PIPE, process_group=0) as removal:
        try:
            with receive_webhook(client.messages):
                yield client
        finally:
            with contextlib.suppress(OSError):
                save_logs(region, LOGS)
    assert removal.returncode == 0, f"the region in {scratch} could not be removed"
