"""Termination lifecycle hooks. moto stores hooks, but no instance waits for one.

An instance that its group terminates stays in `Terminating:Wait`, and runs, until the hook is
completed or times out. Then it is in `Terminating:Proceed` until it is `terminated`. No instance
waits in `Pending:Wait` here.
"""

import time

from moto.autoscaling.exceptions import ValidationError
from moto.autoscaling.responses import AutoScalingResponse
from moto.core.responses import EmptyResult

WAIT, PROCEED = "Terminating:Wait", "Terminating:Proceed"

_create_group = AutoScalingResponse.create_auto_scaling_group


def terminate(group, state) -> None:
    """Takes an instance out of service. Does not replace it."""
    hooks = group.autoscaling_backend.describe_lifecycle_hooks(group.name)
    hook = next((one for one in hooks if one.lifecycle_transition.endswith("TERMINATING")), None)
    if hook:
        state.lifecycle_state, state.hook = WAIT, hook
        _restart_timeout(state)
    else:
        group.instance_states.remove(state)
        state.instance.terminate()


def advance(group) -> None:
    """Continues terminations whose hook has timed out, and forgets terminated instances."""
    for state in group.instance_states:
        if state.lifecycle_state == WAIT and time.monotonic() >= state.deadline:
            _proceed(state)
    group.instance_states = [s for s in group.instance_states if s.instance.state != "terminated"]


def _restart_timeout(state):
    state.deadline = time.monotonic() + state.hook.heartbeat_timeout


def _proceed(state):
    state.lifecycle_state = PROCEED
    state.instance.terminate()


def _waiting(response):
    """The instance that the request names, if it waits for the hook."""
    name, hook, instance = map(
        response._get_param, ("AutoScalingGroupName", "LifecycleHookName", "InstanceId")
    )
    group = response.autoscaling_backend.autoscaling_groups.get(name)
    for state in group.instance_states if group else []:
        waits = state.lifecycle_state == WAIT and state.hook.name == hook
        if waits and state.instance.id == instance:
            return state
    raise ValidationError(f"No active Lifecycle Action found with instance ID {instance}")


def _complete(response):
    _proceed(_waiting(response))
    return EmptyResult()


def _heartbeat(response):
    _restart_timeout(_waiting(response))
    return EmptyResult()


def _create_group_with_hooks(response):
    result = _create_group(response)
    for hook in response._get_param("LifecycleHookSpecificationList", []):
        response.autoscaling_backend.create_lifecycle_hook(
            hook["LifecycleHookName"],
            response._get_param("AutoScalingGroupName"),
            hook["LifecycleTransition"],
            int(hook.get("HeartbeatTimeout", 0)),
            hook.get("DefaultResult"),
        )
    return result


def apply() -> None:
    AutoScalingResponse.create_auto_scaling_group = _create_group_with_hooks
    AutoScalingResponse.complete_lifecycle_action = _complete
    AutoScalingResponse.record_lifecycle_action_heartbeat = _heartbeat
