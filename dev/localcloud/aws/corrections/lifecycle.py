"""An instance stays `shutting-down` until the instance manager confirms that no process of it is
left. Then it is `terminated`.

moto itself shows `terminated` as soon as TerminateInstances is called. The cluster could not use
this state as a proof.
"""

import copy

from moto.ec2.models.instances import Instance

from . import interfaces

_terminate_at_once = Instance.terminate


def _begin(instance):
    previous = copy.copy(instance._state)
    if previous.name not in ("shutting-down", "terminated"):
        instance._state.name = "shutting-down"
        instance._state.code = 32
    return previous


def confirm(instance) -> bool:
    """Makes a `shutting-down` instance `terminated`. False if nobody requested its termination."""
    if instance.state == "terminated":
        return True
    if instance.state != "shutting-down":
        return False
    _terminate_at_once(instance)
    interfaces.release(instance)
    return True


def forget_terminated(ec2) -> None:
    """Stops listing the terminated instances, as EC2 does after about an hour."""
    for reservation in list(ec2.reservations.values()):
        if all(instance.state == "terminated" for instance in reservation.instances):
            del ec2.reservations[reservation.id]


def apply() -> None:
    Instance.terminate = _begin
    # When Python deletes the object, moto frees the instance's address. `subnets` decides that.
    Instance.__del__ = lambda self: None
