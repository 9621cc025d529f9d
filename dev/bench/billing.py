"""Counts the requests in the log of a region's S3, and calculates the monthly price of a camera."""

import re
from collections import Counter
from typing import NamedTuple

from common import HERE
from region import Region

# A line of the S3 server's log has the method, the path, any error and the query.
REQUEST = re.compile(r"\| (PUT|POST|GET|HEAD) \| /[^/ ]+/?(\S*) \|[^|]*\|(.*)")
# The cluster writes these without any stream too, and only the emulator lists a job's result.
UNRELATED = re.compile(r"/status\.json|/history\.json|/logs/|prefix=\S*result\.json")
# This matches the ids and numbers in a key.
VARIABLE = re.compile(r"[0-9a-f]*\d[0-9a-f]*")

# These are the prices of us-east-1, in dollars.
WRITE_OR_LISTING = 0.005 / 1000
READ = 0.0004 / 1000
STORED_GB_MONTH = 0.023
# A capacity unit of a network load balancer passes 1 GB in an hour.
BALANCED_GB = 0.006
CROSS_ZONE_GB = 0.02
VCPU_MONTH = 43

DAY_S = 24 * 3600
MONTH_S = 730 * 3600
ARCHIVE_DAYS = 7
# Deleted objects stay for a day as noncurrent versions, which S3 rounds up to midnight.
NONCURRENT_DAYS = 1.5


class Requests(NamedTuple):
    # These cost the same. They are counted by their method and the pattern of their key.
    writes_and_listings: Counter[str]
    reads: int

    def since(self, earlier: Requests) -> Requests:
        new_writes = self.writes_and_listings - earlier.writes_and_listings
        return Requests(new_writes, self.reads - earlier.reads)


class Camera(NamedTuple):
    """What one camera uses beyond the idle cluster."""

    writes_and_listings_per_minute: float
    reads_per_minute: float
    sent_bytes_per_s: float
    stored_bytes_per_s: float
    cores: float


def count_requests(region: Region) -> Requests:
    """Counts all requests so far, except plain deletions, which are free."""
    writes_and_listings: Counter[str] = Counter()
    reads = 0
    for line in (region.state / "logs/s3.log").read_text().splitlines():
        request = REQUEST.search(line)
        if not request or UNRELATED.search(line):
            continue

        method, key, query = request.groups()
        if method in ("PUT", "POST"):
            writes_and_listings[f"{method} {VARIABLE.sub('N', key)}"] += 1
        elif method == "GET" and not key:
            prefix = "".join(re.findall(r"prefix=([^&\s]*)", query)).replace("%2F", "/")
            writes_and_listings[f"LIST {VARIABLE.sub('N', prefix)}"] += 1
        else:
            reads += 1
    return Requests(writes_and_listings, reads)


def calculate_dollars(camera: Camera) -> dict[str, float]:
    """Returns the items of a month's bill."""
    template = (HERE / "deploy/cluster.yaml.j2").read_text()
    stays_in_zone = 'cross_zone.enabled, Value: "false"' in template
    crossing_share = 0 if stays_in_zone else 2 / 3

    month_minutes = MONTH_S / 60
    sent_gb = camera.sent_bytes_per_s * MONTH_S / 1e9
    stored_gb = camera.stored_bytes_per_s * DAY_S * (ARCHIVE_DAYS + NONCURRENT_DAYS) / 1e9
    writes = camera.writes_and_listings_per_minute * month_minutes
    return {
        "S3 writes and listings": writes * WRITE_OR_LISTING,
        "S3 reads": camera.reads_per_minute * month_minutes * READ,
        "seven days of archive, and its noncurrent versions": stored_gb * STORED_GB_MONTH,
        "the load balancer's capacity units": sent_gb * BALANCED_GB,
        "traffic between zones": sent_gb * crossing_share * CROSS_ZONE_GB,
        "CPU time": camera.cores * VCPU_MONTH,
    }
