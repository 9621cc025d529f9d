"""S3 as the job uses it: get, put-if-absent, compare-and-swap, list. Unexpected errors are raised
as `Interrupted`.
"""

import functools
import json
import threading
from collections.abc import Container, Iterator
from dataclasses import dataclass
from typing import Any

import boto3
from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError, NoCredentialsError

from .errors import Interrupted

CONNECTIONS = 8
# Without it each thread of the intake would create a client, which is slow.
_connecting = threading.Lock()


@functools.cache
def _connect(endpoint: str, region: str) -> Any:
    config = Config(
        s3={"addressing_style": "path"},
        connect_timeout=3,
        read_timeout=30,
        retries={"max_attempts": 4, "mode": "standard"},
        max_pool_connections=CONNECTIONS,
        request_checksum_calculation="when_required",
        response_checksum_validation="when_required",
    )
    session = boto3.session.Session()
    return session.client("s3", endpoint_url=endpoint or None, region_name=region, config=config)


@dataclass(frozen=True)
class Store:
    """One bucket. Picklable, because Spark sends it to the workers. Each process finds credentials
    in its environment or IMDS.
    """

    endpoint: str
    region: str
    bucket: str

    def _call(self, name: str, expected: Container[int] = (), **arguments: object) -> Any:
        """Calls S3. Returns None for the HTTP statuses in `expected`."""
        try:
            with _connecting:
                client = _connect(self.endpoint, self.region)
            return getattr(client, name)(Bucket=self.bucket, **arguments)
        except (BotoCoreError, ClientError) as error:
            if isinstance(error, ClientError):
                if error.response.get("ResponseMetadata", {}).get("HTTPStatusCode") in expected:
                    return None
            if isinstance(error, NoCredentialsError):
                # A client looks for credentials only when it is created. If the metadata service
                # was too slow then, a new client is needed.
                _connect.cache_clear()
            raise Interrupted(f"s3 {name} {arguments.get('Key', '')}: {error}") from error

    def get(self, key: str) -> tuple[bytes, str] | None:
        """The object's bytes and its ETag, or None if there is none."""
        answer = self._call("get_object", {404}, Key=key)
        try:
            return (answer["Body"].read(), answer["ETag"]) if answer else None
        except Exception as error:  # a lost connection raises several types of errors
            raise Interrupted(f"s3 read {key}: {error}") from error

    def get_json(self, key: str) -> tuple[Any, str | None]:
        """(value, ETag), or (None, None) when absent. A value that is not JSON is (None, ETag)."""
        body, etag = self.get(key) or (b"", None)
        try:
            return json.loads(body), etag
        except (ValueError, RecursionError):
            return None, etag

    def exists(self, key: str) -> bool:
        return self._call("head_object", {404}, Key=key) is not None

    def put_if_absent(self, key: str, body: bytes) -> None:
        self._call("put_object", {409, 412}, Key=key, Body=body, IfNoneMatch="*")

    def swap(self, key: str, value: object, etag: str | None) -> str | None:
        """Writes JSON if the object still has `etag` (None: if absent). Returns the new ETag, or
        None if the object has changed.
        """
        condition = {"IfMatch": etag} if etag else {"IfNoneMatch": "*"}
        content = {"Body": to_json(value), "ContentType": "application/json"}
        answer = self._call("put_object", {404, 409, 412}, Key=key, **content, **condition)
        return answer["ETag"] if answer else None

    def delete(self, key: str) -> None:
        self._call("delete_object", {404}, Key=key)

    def list_names(self, prefix: str) -> set[str]:
        """The keys that begin with a prefix, without it."""
        return {it["Key"].removeprefix(prefix) for it in self._list("Contents", Prefix=prefix)}

    def list_directories(self, prefix: str) -> set[str]:
        """The names directly below a prefix that have keys below them."""
        directories = self._list("CommonPrefixes", Prefix=prefix, Delimiter="/")
        return {it["Prefix"].removeprefix(prefix).rstrip("/") for it in directories}

    def _list(self, field: str, **arguments: Any) -> Iterator[Any]:
        while True:
            page = self._call("list_objects_v2", **arguments)
            yield from page.get(field, ())
            if not page.get("IsTruncated") or not page.get("NextContinuationToken"):
                return
            arguments["ContinuationToken"] = page["NextContinuationToken"]


def to_json(value: object) -> bytes:
    """Canonical JSON: equal values have equal bytes."""
    return json.dumps(value, sort_keys=True, separators=(",", ":")).encode()
