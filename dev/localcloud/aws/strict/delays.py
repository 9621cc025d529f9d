"""EC2 and Auto Scaling take time, throttle, answer from an earlier state, and reuse addresses.

The times are shorter than those of AWS, but longer than a local region's lease.
"""

import pathlib
import random
import time

from moto.ec2.models import EC2Backend
from moto.ec2.models.elastic_block_store import Volume
from moto.ec2.models.instances import Instance

import backends
from corrections import subnets, volumes

from .calls import Call

BOOT_S = 8
# An instance runs for this time after the request for its termination.
TERMINATION_S = 12
ATTACHMENT_S = 5
# A new instance or volume is not listed for this time.
UNLISTED_S = 5
# The share of the calls that describe the state of up to `STALE_S` ago.
STALE_SHARE, STALE_S = 0.25, 8
THROTTLED_SHARE = 0.05
# All calls of instances are throttled for `OUTAGE_S` in each `OUTAGE_EVERY_S`.
OUTAGE_S, OUTAGE_EVERY_S = 5, 60
THROTTLED = {
    "ec2": ("503 Service Unavailable", "RequestLimitExceeded", "Request limit exceeded."),
    "autoscaling": ("400 Bad Request", "Throttling", "Rate exceeded"),
}

# (id, state) → when it began, on the monotonic clock.
_since: dict[tuple[str, str], float] = {}


def _age_s(identifier: str, state: str) -> float:
    """The first call for a state is its begin."""
    return time.monotonic() - _since.setdefault((identifier, state), time.monotonic())


class Unreliable:
    """Throttles calls, and repeats earlier answers."""

    def __init__(self):
        self.started = time.monotonic()
        # A request's body → time, status, headers and content of an answer.
        self.earlier: dict[bytes, tuple] = {}

    def answer(self, call: Call, is_of_role: bool, start_response, service):
        # CloudFormation hides both from its users.
        if call.service not in THROTTLED or call.is_of_stack:
            return service(call.environ, start_response)
        now = time.monotonic()
        is_outage = (now - self.started) % OUTAGE_EVERY_S > OUTAGE_EVERY_S - OUTAGE_S
        if (is_outage and is_of_role) or random.random() < THROTTLED_SHARE:
            return call.fail(start_response, *THROTTLED[call.service])
        if not call.name.startswith("Describe"):
            return service(call.environ, start_response)
        self.earlier = {key: one for key, one in self.earlier.items() if now - one[0] < STALE_S}
        if call.body in self.earlier and random.random() < STALE_SHARE:
            answer = self.earlier[call.body]
        else:
            head = []
            content = b"".join(service(call.environ, lambda *given: head.extend(given)))
            answer = (now, *head[:2], content)
            self.earlier.setdefault(call.body, answer)
        start_response(*answer[1:3])
        return [answer[3]]


def for_instance_manager(listed: list[dict]) -> list[dict]:
    """The instance manager learns late of launches, attachments and terminations."""
    shown = []
    for instance in listed:
        name, state = instance["id"], instance["state"]
        if state == "shutting-down" and _age_s(name, state) < TERMINATION_S:
            instance["state"] = "running"
        attached = instance["volumes"]
        instance["volumes"] = [one for one in attached if _attachment(one).status == "attached"]
        if _age_s(name, "launched") >= BOOT_S or instance["state"] != "running":
            shown.append(instance)
    return shown


def advance() -> None:
    """Completes the attachments and detachments that are due. The caller holds moto's lock."""
    backend = backends.ec2()
    for volume in backend.volumes.values():
        _age_s(volume.id, "launched")
        attachment = volume.attachment
        if not attachment or time.monotonic() < getattr(attachment, "due", 0):
            continue
        if attachment.status == "attaching":
            attachment.status = "attached"
        elif attachment.status == "detaching" and not _has_device(attachment):
            volumes.detach(backend, volume.id, attachment.instance.id, attachment.device)


def _attachment(volume: str):
    return backends.ec2().get_volume(volume).attachment


def _has_device(attachment) -> bool:
    """The instance manager removes a device only when it is not mounted."""
    serials = pathlib.Path("instances", attachment.instance.id).glob("block/*/device/serial")
    try:
        return attachment.volume.id.replace("-", "") in [path.read_text() for path in serials]
    except FileNotFoundError:
        return True


def _attach(backend, volume_id, instance_id, device_path, is_root=False):
    attachment = volumes.attach(backend, volume_id, instance_id, device_path, is_root)
    if not is_root:
        attachment.status, attachment.due = "attaching", time.monotonic() + ATTACHMENT_S
    return attachment


def _detach(backend, volume_id, instance_id, device_path):
    attachment = volumes.attachment_of(backend, volume_id, instance_id)
    if attachment.status != "detaching":
        attachment.status, attachment.due = "detaching", time.monotonic() + ATTACHMENT_S
    return attachment


def _is_listed(one: Instance | Volume) -> bool:
    return _age_s(one.id, "launched") >= UNLISTED_S


def apply() -> None:
    describe_instances = EC2Backend.describe_instances
    describe_volumes = EC2Backend.describe_volumes
    EC2Backend.describe_instances = lambda *arguments, **options: [
        one for one in describe_instances(*arguments, **options) if _is_listed(one.instances[0])
    ]
    EC2Backend.describe_volumes = lambda *arguments, **options: [
        one for one in describe_volumes(*arguments, **options) if _is_listed(one)
    ]
    EC2Backend.attach_volume, EC2Backend.detach_volume = _attach, _detach
    subnets.reuse_addresses()
