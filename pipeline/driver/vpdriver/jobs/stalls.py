"""The reasons why a job makes no progress, and when users and operators learn of them."""

import math
from dataclasses import dataclass

from vpdriver.storage.records import ReasonCode


@dataclass(frozen=True)
class Stall:
    """Both delays are counted from the job's last progress."""

    # An alarm that holds up nothing has no code.
    code: ReasonCode | None
    message: str
    visible_after_s: float
    alarm_after_s: float = math.inf

    def is_visible(self, stalled_s: float) -> bool:
        return stalled_s >= self.visible_after_s

    def is_alarm(self, stalled_s: float) -> bool:
        return stalled_s >= self.alarm_after_s


# The supervisor raises this alarm itself, because the time that a worker may take is a setting.
NO_WORKER = Stall("no_worker", "Waiting for a worker to start.", visible_after_s=2)

FAILING = Stall(
    "failing",
    "A task fails again and again, and is being repeated.",
    visible_after_s=30,
    alarm_after_s=60,
)

# This is never an alarm, because a job that blocks the workers raises its own.
QUEUED = Stall("queued", "The workers are busy with other jobs.", visible_after_s=30)

# Only a function that needs several seconds for a frame makes a chunk take this long. An attempt
# that makes no progress at all is repeated much sooner.
SLOW = Stall("slow", "A task takes unusually long.", visible_after_s=1800, alarm_after_s=1800)

# These two become alarms after the longest time that a Lambda can run.
UNPLANNED = Stall(
    "unplanned", "The upload has not been probed yet.", visible_after_s=60, alarm_after_s=900
)
UNCLOSED = Stall(
    "unclosed", "The publish Lambda has not closed it.", visible_after_s=900, alarm_after_s=900
)

BUG = Stall(
    "bug",
    "A bug in vp holds up this job. It is tried again every minute.",
    visible_after_s=0,
    alarm_after_s=0,
)

QUOTA_LOW = Stall(
    None,
    "Its owner's quota is nearly or completely full. A full quota stops the stream's recording.",
    visible_after_s=math.inf,
    alarm_after_s=0,
)
ARCHIVE_LAGS = Stall(
    None,
    "Its rows or its transform are over ten minutes behind, and get gaps once their input is gone."
    " Allow more workers, or use a lighter recipe.",
    visible_after_s=math.inf,
    alarm_after_s=0,
)
# This is never an alarm, because the broadcast raises its own.
TRANSFORM_LAGS = Stall(
    "queued",
    "The workers have not yet applied the stream's transform to all video of this interval.",
    visible_after_s=10,
)


def describe_held(cause: str) -> Stall:
    message = (
        f"The broadcast cannot be archived or recorded: {cause.rstrip('.')}."
        " It is tried again every ten minutes, and when the job is retried."
    )
    return Stall("held", message, visible_after_s=0, alarm_after_s=0)


def diagnose(has_workers: bool, consecutive_failures: int, is_running: bool) -> Stall:
    """Names what holds up a planned job, in case it makes no progress."""
    if not has_workers:
        return NO_WORKER
    if consecutive_failures >= 3:
        return FAILING
    return SLOW if is_running else QUEUED


def summarize(stalls_by_job: dict[str, Stall]) -> str:
    """Returns one line for operators, which is empty if no job is stalled."""
    if not stalls_by_job:
        return ""
    job_id = min(stalls_by_job, key=lambda job_id: (not stalls_by_job[job_id].code, job_id))
    others = f" and {len(stalls_by_job) - 1} more" if len(stalls_by_job) > 1 else ""
    stall = stalls_by_job[job_id]
    subject = "no progress of job" if stall.code else "job"
    return f"{subject} {job_id}{others}: {stall.message}"
