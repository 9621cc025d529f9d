"""S3 as the job uses it: get, put-if-absent, compare-and-swap, list. Unexpected errors are raised
as `Interrupted`.
"""

import contextlib
import json
import os
from dataclasses import dataclass

import boto3
from boto3.exceptions import Boto3Error
from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError, NoCredentialsError

from .errors import Interrupted

_clients = {}
# S3 accepts at most 5 GiB in one request.
ONE_REQUEST_BYTES = 4 << 30


@dataclass(frozen=True)
class Store:
    """Endpoint and buckets. Picklable, because Spark sends it to the workers. Each process finds
    credentials in its environment or IMDS.
    """

    endpoint: str
    region: str
    results: str
    cluster: str

    def _client(self):
        where = (self.endpoint, self.region)
        if where not in _clients:
            _clients[where] = boto3.session.Session().client(
                "s3",
                endpoint_url=self.endpoint or None,
                region_name=self.region,
                config=Config(
                    s3={"addressing_style": "path"},
                    connect_timeout=3,
                    read_timeout=30,
                    retries={"max_attempts": 4, "mode": "standard"},
                    max_pool_connections=16,
                    request_checksum_calculation="when_required",
                    response_checksum_validation="when_required",
                ),
            )
        return _clients[where]

    def _call(self, name, absent, **arguments):
        """Calls S3. Returns None for the error codes and HTTP statuses in `absent`."""
        try:
            return getattr(self._client(), name)(**arguments)
        except ClientError as error:
            code = error.response.get("Error", {}).get("Code")
            status = error.response.get("ResponseMetadata", {}).get("HTTPStatusCode")
            if code in absent or status in absent:
                return None
            raise Interrupted(f"s3 {name} {arguments.get('Key', '')}: {code}") from error
        except NoCredentialsError as error:
            # A client looks for credentials only when it is created. If the metadata service was
            # too slow then, a new client is needed.
            _clients.pop((self.endpoint, self.region), None)
            raise Interrupted(f"s3 {name} {arguments.get('Key', '')}: {error}") from error
        except (BotoCoreError, Boto3Error) as error:
            raise Interrupted(f"s3 {name} {arguments.get('Key', '')}: {error}") from error

    def _read(self, answer, key, size=None):
        try:
            return answer["Body"].read(size)
        except Exception as error:  # a lost connection raises several types of errors
            raise Interrupted(f"s3 read {key}: {error}") from error

    def get(self, key, bucket=None):
        """The object's bytes, or None when there is none."""
        answer = self._call("get_object", {404}, Bucket=bucket or self.results, Key=key)
        return None if answer is None else self._read(answer, key)

    def get_json(self, key, bucket=None):
        """(value, ETag), or (None, None) when absent. A value that is not JSON is (None, ETag)."""
        answer = self._call("get_object", {404}, Bucket=bucket or self.results, Key=key)
        if answer is None:
            return None, None
        try:
            return json.loads(self._read(answer, key)), answer["ETag"]
        except ValueError:
            return None, answer["ETag"]

    def download(self, key, path, check, bucket=None, etag=None):
        """Downloads an object into a file. False if it does not exist, or has another ETag. Calls
        `check` after each block; it may raise.
        """
        condition = {"IfMatch": etag} if etag else {}
        answer = self._call(
            "get_object", {404, 412}, Bucket=bucket or self.results, Key=key, **condition
        )
        if answer is None:
            return False
        with open(path, "wb") as out, contextlib.closing(answer["Body"]):
            while block := self._read(answer, key, 1 << 20):
                out.write(block)
                check()
        return True

    def exists(self, key):
        return self._call("head_object", {404}, Bucket=self.results, Key=key) is not None

    def put_if_absent(self, key, body, content_type="application/octet-stream"):
        """True if this call created the object, False if it existed."""
        return (
            self._call(
                "put_object",
                {412, 409},
                Bucket=self.results,
                Key=key,
                Body=body,
                ContentType=content_type,
                IfNoneMatch="*",
            )
            is not None
        )

    def upload(self, key, path, content_type="application/octet-stream"):
        """Uploads a file unless the object exists. A file too large for one request may replace the
        object, with the same bytes.
        """
        if os.path.getsize(path) <= ONE_REQUEST_BYTES:
            with open(path, "rb") as body:
                self.put_if_absent(key, body, content_type)
        elif not self.exists(key):
            self._call(
                "upload_file",
                set(),
                Filename=path,
                Bucket=self.results,
                Key=key,
                ExtraArgs={"ContentType": content_type},
            )

    def put(self, key, body):
        self._call("put_object", set(), Bucket=self.results, Key=key, Body=body)

    def swap(self, key, value, etag):
        """Writes JSON if the object still has `etag` (None: if absent). Returns the new ETag, or
        None if the object has changed.
        """
        condition = {"IfMatch": etag} if etag else {"IfNoneMatch": "*"}
        answer = self._call(
            "put_object",
            {412, 409, 404},
            Bucket=self.results,
            Key=key,
            Body=to_json(value),
            ContentType="application/json",
            **condition,
        )
        return None if answer is None else answer["ETag"]

    def delete(self, key):
        self._call("delete_object", {404}, Bucket=self.results, Key=key)

    def keys(self, prefix):
        """All keys below a prefix, with sizes."""
        found, token = {}, None
        while True:
            extra = {"ContinuationToken": token} if token else {}
            page = self._call("list_objects_v2", set(), Bucket=self.results, Prefix=prefix, **extra)
            found.update((entry["Key"], entry["Size"]) for entry in page.get("Contents", ()))
            token = page.get("NextContinuationToken")
            if not page.get("IsTruncated") or not token:
                return found

    def folders(self, prefix):
        """The names directly below a prefix that have keys below them."""
        names, token = set(), None
        while True:
            extra = {"ContinuationToken": token} if token else {}
            page = self._call(
                "list_objects_v2", set(), Bucket=self.results, Prefix=prefix, Delimiter="/", **extra
            )
            names.update(
                entry["Prefix"][len(prefix) :].rstrip("/")
                for entry in page.get("CommonPrefixes", ())
            )
            token = page.get("NextContinuationToken")
            if not page.get("IsTruncated") or not token:
                return names


def to_json(value):
    """Canonical JSON: equal values have equal bytes."""
    return json.dumps(value, sort_keys=True, separators=(",", ":")).encode()
