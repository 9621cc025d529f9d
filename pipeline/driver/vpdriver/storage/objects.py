"""The S3 operations that the driver needs. A failure of S3 is raised as `Interrupted`."""

import contextlib
import functools
import json
import os
import threading
import time
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

# boto3 needs five times the CPU time for a request, and that time limits the driver.
from obstore import exceptions
from obstore.store import S3Store

from vpdriver.common.errors import Damaged, Interrupted

CONNECTIONS = 8
# A conditional write raises one of these if its condition does not hold, or if it races another.
CONFLICTS = (exceptions.AlreadyExistsError, exceptions.PreconditionError)

# Without this lock each thread of the intake would create a client, and ask for credentials.
_connecting = threading.Lock()
# This is when the first request since S3's latest answer began, on the monotonic clock.
_unanswered_since: float | None = None


def measure_outage_s() -> float:
    """Returns for how long all of this process's requests have been failing or hanging."""
    since = _unanswered_since
    return 0 if since is None else time.monotonic() - since


@functools.cache
def _connect(endpoint: str, region: str, bucket: str) -> S3Store:
    # This overrides the variable AWS_ENDPOINT_URL_S3, which is empty on AWS.
    config: Any = {"aws_endpoint_url_s3": endpoint or f"https://s3.{region}.amazonaws.com"}
    if metadata_endpoint := os.environ.get("AWS_EC2_METADATA_SERVICE_ENDPOINT"):
        config["metadata_endpoint"] = metadata_endpoint

    return S3Store(
        bucket,
        config=config,
        region=region,
        # Otherwise even one object is deleted with DeleteObjects.
        disable_bulk_delete=True,
        # The timeouts also apply to IMDS, for which all requests wait.
        client_options={"allow_http": True, "connect_timeout": "3s", "read_timeout": "10s"},
        retry_config={"max_retries": 3},
    )


@dataclass(frozen=True)
class Store:
    """One bucket.

    It holds no client, because Spark pickles it for the workers. Each process finds its own
    credentials, in its environment or from IMDS, and must not fork once it has made a request.
    """

    endpoint: str
    region: str
    bucket: str

    @contextlib.contextmanager
    def _request(self, operation: str, key: str, *expected: type[Exception]) -> Iterator[S3Store]:
        """Yields the client for one request. An error in `expected` only ends the block."""
        global _unanswered_since
        _unanswered_since = _unanswered_since or time.monotonic()
        try:
            with _connecting:
                client = _connect(self.endpoint, self.region, self.bucket)
            with contextlib.suppress(*expected):
                yield client
        except exceptions.InvalidPathError as error:
            raise Damaged(key, f"delete the foreign key in it. {_summarize(error)}") from error
        except (exceptions.BaseError, OSError) as error:
            raise Interrupted(f"s3 {operation} {key}: {_summarize(error)}") from error
        _unanswered_since = None

    def get(self, key: str) -> tuple[bytes, str] | None:
        """Returns the object's bytes and its ETag, or None if it does not exist."""
        with self._request("get", key, FileNotFoundError) as client:
            response = client.get(key)
            etag = response.meta["e_tag"] or ""
            return bytes(response.bytes()), etag
        return None

    def get_start(self, key: str, max_bytes: int) -> bytes | None:
        """Returns the object's first bytes, or None if it does not exist."""
        with self._request("get", key, FileNotFoundError) as client:
            try:
                return bytes(client.get(key, options={"range": (0, max_bytes)}).bytes())
            except exceptions.GenericError:
                # S3 refuses every range of an empty object.
                if client.head(key)["size"]:
                    raise
                return b""
        return None

    def get_json(self, key: str) -> tuple[Any, str | None]:
        """Returns the parsed object and its ETag.

        Both are None if the object does not exist, and only the value if it is not JSON.
        """
        body, etag = self.get(key) or (b"", None)
        return parse_json(body), etag

    def exists(self, key: str) -> bool:
        with self._request("head", key, FileNotFoundError) as client:
            client.head(key)
            return True
        return False

    def put(self, key: str, body: bytes) -> None:
        with self._request("put", key) as client:
            client.put(key, body, use_multipart=False)

    def put_if_absent(self, key: str, body: bytes) -> None:
        with self._request("put", key, *CONFLICTS) as client:
            client.put(key, body, mode="create")

    def swap(self, key: str, value: object, etag: str | None) -> str | None:
        """Writes JSON if the object still has `etag`, or, without `etag`, if it does not exist.

        Returns the new ETag, or None if somebody else has changed the object.
        """
        mode: Any = {"e_tag": etag} if etag else "create"
        attributes = {"Content-Type": "application/json"}
        with self._request("put", key, *CONFLICTS) as client:
            return client.put(key, to_json(value), mode=mode, attributes=attributes)["e_tag"]
        return None

    def delete(self, key: str) -> None:
        with self._request("delete", key, FileNotFoundError) as client:
            client.delete(key)

    def list_names(self, prefix: str) -> set[str]:
        """Lists the keys below a directory, and strips `prefix` from them.

        Raises Damaged if a key has a control character or an empty segment, as none of vp's has.
        """
        with self._request("list", prefix) as client:
            keys = [entry["path"] for entry in client.list(prefix).collect()]
        # The marker of the directory itself is listed without its slash.
        return {key.removeprefix(prefix) for key in keys if key.startswith(prefix)}

    def list_directories(self, prefix: str) -> set[str]:
        """Lists the names directly below a directory that have keys below them."""
        with self._request("list", prefix) as client:
            directories = client.list_with_delimiter(prefix)["common_prefixes"]
            return {directory.removeprefix(prefix) for directory in directories}


def _summarize(error: Exception) -> str:
    """obstore repeats each message as a dump of Rust's structures."""
    message, _, _ = str(error).partition("\n\nDebug source:")
    return message


def parse_json(body: bytes) -> Any:
    """Returns None if the bytes are not JSON."""
    try:
        return json.loads(body)
    except ValueError, RecursionError:
        return None


def to_json(value: object) -> bytes:
    """Encodes canonical JSON, in which equal values have equal bytes."""
    return json.dumps(value, sort_keys=True, separators=(",", ":")).encode()
