"""Instances can take as long to boot as on AWS. EC2 shows them as running meanwhile."""

import time

_delay_s = 0
# The time at which each instance boots, on the monotonic clock.
_boots_at: dict[str, float] = {}


def set_delay(delay_s: int) -> None:
    """Applies to the instances that the instance manager has not asked about yet."""
    global _delay_s
    _delay_s = delay_s


def hide_booting(instances: list[dict]) -> list[dict]:
    """The instance manager boots what it sees, but it must also confirm every termination."""
    now = time.monotonic()
    shown = []
    for instance in instances:
        boots_at = _boots_at.setdefault(instance["id"], now + _delay_s)
        if boots_at <= now or instance["state"] not in ("pending", "running"):
            shown.append(instance)
    return shown
