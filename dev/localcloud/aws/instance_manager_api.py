"""Endpoints of the control API for the instance manager: list all instances, confirm a
termination, and give a notice. It lists once a second, so timeouts are checked then.
"""

import json
import os
import re

import backends
import boots
import notices
import terminations
from corrections import groups, lifecycle, zones
from strict import Strict

_CONFIRM = re.compile(r"^/_instance_manager/instances/(i-[0-9a-f]+)/terminated$")
_STOPPED = re.compile(r"^/_instance_manager/instances/(i-[0-9a-f]+)/stopped$")
_NOTICE = re.compile(rf"^/_instance_manager/instances/(i-[0-9a-f]+)/({'|'.join(notices.KINDS)})$")


def _describe(instance) -> dict:
    return {
        "id": instance.id,
        "state": instance.state,
        "image": instance.image_id,
        "type": instance.instance_type,
        "zone": instance._placement.zone,
        "address": instance.private_ip,
        "user_data": str(instance.user_data) if instance.user_data else "",
        "tags": {tag["key"]: tag["value"] for tag in instance.get_tags()},
        "notices": notices.metadata(instance),
        # A strict region replaces these three. S3 refuses a token together with permanent keys, and
        # SDKs take an empty token for none.
        "keys": {
            "AccessKeyId": os.environ["AWS_ACCESS_KEY_ID"],
            "SecretAccessKey": os.environ["AWS_SECRET_ACCESS_KEY"],
            "Token": "",
            "Expiration": "2099-01-01T00:00:00Z",
        },
        "hop_limit": 64,
        "firewall": None,
        "volumes": [
            block.volume_id
            for device, block in instance.block_device_mapping.items()
            if device not in (instance.root_device_name, "/dev/sda1")
        ],
    }


def list_instances() -> list[dict]:
    """All instances that the API still shows, in any state."""
    notices.interrupt_due(backends.scaling())
    groups.advance(backends.scaling())
    return [_describe(i) for i in backends.ec2().all_instances()]


def confirm_terminated(instance_id: str) -> tuple[str, dict]:
    """Marks an instance as `terminated`, because the instance manager found no process of it.
    Returns status line and body.
    """
    found = [i for i in backends.ec2().all_instances() if i.id == instance_id]
    if not found:
        return "404 Not Found", {"error": f"no instance {instance_id}"}
    if terminations.postpone_if_early(instance_id):
        return "202 Accepted", {"id": instance_id, "state": found[0].state}
    if not lifecycle.confirm(found[0]):
        return "409 Conflict", {
            "error": f"{instance_id} is {found[0].state}: nobody requested its termination"
        }
    groups.retry_now(backends.scaling())
    groups.advance(backends.scaling())
    return "200 OK", {"id": instance_id, "state": found[0].state}


def give_notice(instance_id: str, kind: str, seconds: int) -> tuple[str, dict]:
    """Announces an event that comes after this time."""
    instances = backends.ec2().all_instances()
    if not any(i.id == instance_id and i.state == "running" for i in instances):
        return "404 Not Found", {"error": f"no running instance {instance_id}"}
    notices.give(instance_id, kind, seconds)
    return "200 OK", {"id": instance_id}


def answer(environ, start_response, strict: Strict | None):
    """The WSGI application. The caller must hold the lock on moto's state."""
    method, path = environ["REQUEST_METHOD"], environ.get("PATH_INFO", "")
    match = _CONFIRM.match(path)
    seconds = re.fullmatch(r"seconds=([0-9]{1,8})", environ.get("QUERY_STRING") or "seconds=120")
    if not seconds:
        status, body = "400 Bad Request", {"error": "the query must be seconds=N"}
    elif method == "GET" and path == "/_instance_manager/instances":
        listed = strict.for_instance_manager(list_instances) if strict else list_instances()
        shown = terminations.hide_postponed(boots.hide_booting(listed))
        status, body = "200 OK", {"instances": shown}
    elif method == "POST" and path == "/_instance_manager/terminations":
        terminations.set_delay(int(seconds[1]))
        status, body = "200 OK", {}
    elif method == "POST" and path == "/_instance_manager/boots":
        boots.set_delay(int(seconds[1]))
        status, body = "200 OK", {}
    elif method == "GET" and path == "/_instance_manager/calls" and strict:
        status, body = "200 OK", strict.keys.report()
    elif method == "POST" and path == "/_instance_manager/keys" and strict:
        status, body = "200 OK", strict.keys.issue(None, int(seconds[1])).environment()
    elif method == "POST" and path.startswith("/_instance_manager/zones/"):
        zones.lose(backends.scaling(), path.rpartition("/")[2], int(seconds[1]))
        status, body = "200 OK", {}
    elif method == "POST" and path == "/_instance_manager/forget":
        lifecycle.forget_terminated(backends.ec2())
        status, body = "200 OK", {}
    elif method == "POST" and (stopped := _STOPPED.match(path)):
        backends.ec2().stop_instances([stopped[1]])
        status, body = "200 OK", {}
    elif method == "POST" and match:
        status, body = confirm_terminated(match.group(1))
    elif method == "POST" and (notice := _NOTICE.match(path)):
        status, body = give_notice(*notice.groups(), int(seconds[1]))
    else:
        status, body = "404 Not Found", {"error": f"unknown endpoint {method} {path}"}
    content = json.dumps(body).encode()
    start_response(
        status, [("Content-Type", "application/json"), ("Content-Length", str(len(content)))]
    )
    return [content]
