"""Stops a running task when its job is cancelled or exceeds its limits."""

import contextlib
import math
import os
import time

from .errors import BadVideo, Cancelled, Interrupted

# One request to S3 for each running task. A cancelled job's ffmpegs end after about this time.
CHECK_EVERY_S = 1.0
# Encoders add a little to the length that ingest has accepted.
LENGTH_MARGIN_S = 10


class Guard:
    """Belongs to one task. `folder`: all that its ffmpeg may use. Outputs go to `made` in it."""

    def __init__(self, store, plan, folder):
        self.store, self.job, self.limits = store, plan.job, plan.limits
        self.folder, self.made = folder, os.path.join(folder, "made")
        self.checked_at = -math.inf

    def check(self, position_s=0.0):
        """Raises Cancelled or BadVideo. Cheap enough to be called for each block of data.

        `position_s`: the length of the output so far.
        """
        if time.monotonic() - self.checked_at < CHECK_EVERY_S:
            return
        self.checked_at = time.monotonic()
        # A short failure of S3 must not cost the work that is done.
        with contextlib.suppress(Interrupted):
            if self.store.exists(f"jobs/{self.job}/cancel.json"):
                raise Cancelled
        self.check_length(position_s)
        self.check_size()

    def check_length(self, length_s):
        if length_s > self.limits.duration_s + LENGTH_MARGIN_S:
            raise BadVideo(f"The video is too long: the limit is {self.limits.duration_s} s.")

    def check_size(self):
        size = sum(entry.stat().st_size for entry in os.scandir(self.made))
        if size > self.limits.output_bytes:
            raise BadVideo(
                f"The result is too large: the limit is {self.limits.output_bytes / 1e6:g} MB. "
                "Choose a recipe with a smaller picture, or upload the video in parts."
            )
