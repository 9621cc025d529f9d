"""EC2 can take as long as on AWS to report a termination. The instance's processes end at once, but
it stays `shutting-down` and keeps its volumes.
"""

import time

_delay_s = 0
# The time from which each instance may be shown as terminated, on the monotonic clock.
_due_at: dict[str, float] = {}
# The instances whose end the instance manager has confirmed too early.
_postponed: set[str] = set()


def set_delay(delay_s: int) -> None:
    """Applies to the terminations that the instance manager has not seen yet."""
    global _delay_s
    _delay_s = delay_s


def postpone_if_early(instance_id: str) -> bool:
    """Returns whether the confirmation of this termination has to be repeated later."""
    is_early = time.monotonic() < _due_at.get(instance_id, 0)
    if is_early:
        _postponed.add(instance_id)
    return is_early


def hide_postponed(instances: list[dict]) -> list[dict]:
    """Until one is due, the instance manager would only confirm it again every second."""
    now = time.monotonic()
    shown = []
    for instance in instances:
        if instance["state"] == "shutting-down":
            due_at = _due_at.setdefault(instance["id"], now + _delay_s)
            if now < due_at and instance["id"] in _postponed:
                continue
        shown.append(instance)
    return shown
