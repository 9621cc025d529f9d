"""Rights in S3. versitygw checks signatures itself, and asks this service for keys and decisions.

The protocol is that of its option `--iam-standalone-endpoint` (iamapi/private in its sources).
"""

import base64
import hmac
import http.server
import json
import pathlib
import socketserver
import threading
import time

from stacks.resources import ACCOUNT

from .keys import Keys, Session

PROTOCOL = 1
# Relative to the state directory, because the path of a socket has at most 107 bytes.
SOCKET = "iam.sock"
# About S3's time to the first byte.
DELAY_S = 0.02
ARN = "arn:aws:s3:::"


def serve(keys: Keys) -> None:
    """Starts a thread. The working directory must be the region's state directory."""

    class Handler(http.server.BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def do_POST(self):
            request = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
            status, answer = _answer(keys, self.path.removeprefix("/private/"), request)
            content = json.dumps(answer).encode()
            self.send_response_only(status)
            self.send_header("X-Vgw-Private-Protocol", str(PROTOCOL))
            self.send_header("Content-Length", str(len(content)))
            self.end_headers()
            self.wfile.write(content)

    class Server(socketserver.ThreadingUnixStreamServer):
        # With a full queue, a connection to a Unix socket fails at once.
        request_queue_size = 1024

    pathlib.Path(SOCKET).unlink(missing_ok=True)
    threading.Thread(target=Server(SOCKET, Handler).serve_forever, daemon=True).start()


def _answer(keys: Keys, call: str, request: dict) -> tuple[int, dict]:
    if call == "version":
        return 200, {"protocol": PROTOCOL, "minClient": PROTOCOL, "accountId": ACCOUNT}
    if call not in ("derive-signing-key", "evaluate-policy"):
        return 400, {"code": "BadRequest", "error": f"a local region does not implement {call}"}
    if not (session := keys.find(request["accessKeyId"], request.get("sessionToken", ""))):
        return 403, {"code": "InvalidToken"}
    if call == "derive-signing-key":
        time.sleep(DELAY_S)
        return 200, {"derivedKey": base64.b64encode(_signing_key(session, request)).decode()}
    context = {key: values[0] for key, values in request.get("condition", {}).items() if values}
    decisions = [
        [_decide(keys, session, action, resource, context) for action in request["actions"]]
        for resource in request["resources"]
    ]
    return 200, {"decisions": decisions}


def _signing_key(session: Session, scope: dict) -> bytes:
    """Signature Version 4."""
    key = f"AWS4{session.secret_key}".encode()
    for part in (scope["date"], scope["region"], scope["service"], "aws4_request"):
        key = hmac.digest(key, part.encode(), "sha256")
    return key


def _decide(keys: Keys, session: Session, action: str, resource: str, context: dict) -> str:
    is_allowed = keys.authorize(session, action, resource, context)
    # S3 tells that an object does not exist only to those who may list its bucket.
    place = resource.removeprefix(ARN)
    if is_allowed and action == "s3:GetObject" and not pathlib.Path("s3", place).is_file():
        bucket = ARN + place.partition("/")[0]
        is_allowed = keys.allows(session, "s3:ListBucket", bucket)
        if not is_allowed:
            keys.deny(session, f"gets 403 for the missing object {place}")
    return "allow" if is_allowed else "no_match"
