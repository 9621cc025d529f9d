"""A zone can be lost for a while. Its instances end then, and none is launched in it."""

import time

from moto.ec2.exceptions import EC2ClientError

# Zone → the end of its loss, on the monotonic clock.
_lost_until: dict[str, float] = {}


class NoCapacity(EC2ClientError):
    code = "InsufficientInstanceCapacity"

    def __init__(self):
        super().__init__(self.code, "There is no capacity in the requested Availability Zone.")


def lose(scaling, zone: str, seconds: int) -> None:
    """With 0 seconds, a lost zone is back."""
    _lost_until[zone] = time.monotonic() + seconds
    running = scaling.ec2_backend.all_running_instances()
    if ended := [one.id for one in running if seconds and one._placement.zone == zone]:
        scaling.ec2_backend.terminate_instances(ended)
        scaling.notify_terminate_instances(ended)


def usable(subnets: list[tuple[str, str | None]]) -> list[tuple[str, str | None]]:
    """Those of the pairs of zone and subnet whose zone is not lost. Raises NoCapacity."""
    if found := [one for one in subnets if _lost_until.get(one[0], 0) <= time.monotonic()]:
        return found
    raise NoCapacity
