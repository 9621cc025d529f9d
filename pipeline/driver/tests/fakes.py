"""A store in memory, and Kafka records as ingest makes them (docs/reference/storage.md)."""

import hashlib

from vpdriver.errors import Interrupted
from vpdriver.objects import Store, to_json


def make_record(job, block, value, offset=0, length=None):
    """Returns (key, value, headers)."""
    headers = {"block": block, "offset": offset, "length": len(value) if length is None else length}
    return job.encode(), value, [(name, str(it).encode()) for name, it in headers.items()]


class MemoryStore:
    """Conditional writes as S3 has them. `requests` notes each one as (method, key); those that
    `fails` accepts are interrupted.
    """

    get_json = Store.get_json

    def __init__(self, objects=()):
        self.objects, self.requests = dict(objects), []
        self.fails = lambda method, key: False

    def note(self, method, key):
        self.requests.append((method, key))
        if self.fails(method, key):
            raise Interrupted("away")

    def tag(self, key):
        return hashlib.md5(self.objects[key]).hexdigest() if key in self.objects else None

    def get(self, key):
        self.note("get", key)
        return (self.objects[key], self.tag(key)) if key in self.objects else None

    def exists(self, key):
        return self.get(key) is not None

    def put_if_absent(self, key, body):
        self.note("put", key)
        self.objects.setdefault(key, body)

    def swap(self, key, value, etag):
        self.note("put", key)
        if self.tag(key) != etag:
            return None
        self.objects[key] = to_json(value)
        return self.tag(key)

    def delete(self, key):
        self.note("delete", key)
        self.objects.pop(key, None)

    def list_names(self, prefix):
        names = {key.removeprefix(prefix) for key in list(self.objects) if key.startswith(prefix)}
        for _page in range(1 + len(names) // 1000):
            self.note("list", prefix)
        return names

    def list_directories(self, prefix):
        return {name.split("/")[0] for name in self.list_names(prefix) if "/" in name}
