"""What the metadata service announces to an instance. Here any instance can get any notice."""

import datetime
import json

KINDS = ("spot", "maintenance", "rebalance")

# Instance id → kind → the announced time.
_given: dict[str, dict[str, datetime.datetime]] = {}


def _now():
    return datetime.datetime.now(datetime.UTC)


def give(instance_id: str, kind: str, seconds: int) -> None:
    """A repeated notice keeps its first time."""
    at = _now() + datetime.timedelta(seconds=seconds)
    _given.setdefault(instance_id, {}).setdefault(kind, at)


def interrupt_due(scaling) -> None:
    """Terminates the instances whose spot notice has run out. This waits for no hook."""
    due = [name for name, kinds in _given.items() if "spot" in kinds and kinds["spot"] <= _now()]
    if due:
        scaling.ec2_backend.terminate_instances(due)
        scaling.notify_terminate_instances(due)
    for name in due:
        del _given[name]


def metadata(instance) -> dict[str, str]:
    """Path below `/latest/` → content."""
    given = _given.get(instance.id, {})
    events = []
    if at := given.get("maintenance"):
        start = f"{at:%d %b %Y %H:%M:%S} GMT"
        events.append({"Code": "instance-retirement", "State": "active", "NotBefore": start})
    found = {"events/maintenance/scheduled": json.dumps(events)}
    if at := given.get("spot"):
        found["spot/instance-action"] = json.dumps({"action": "terminate", "time": f"{at:%FT%TZ}"})
    if at := given.get("rebalance"):
        found["events/recommendations/rebalance"] = json.dumps({"noticeTime": f"{at:%FT%TZ}"})
    if group := getattr(instance, "autoscaling_group", None):
        stays = any(state.instance is instance for state in group.active_instances())
        found["autoscaling/target-lifecycle-state"] = "InService" if stays else "Terminated"
    return {f"meta-data/{path}": content for path, content in found.items()}
