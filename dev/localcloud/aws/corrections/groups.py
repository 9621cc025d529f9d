"""Auto Scaling: a group moves towards its desired capacity, as far as protection and suspended
processes allow. It launches in the zone with the fewest of its instances, removes from the one with
most, replaces Unhealthy instances, and records its launches as activities.
"""

import time
from collections import Counter

from moto.autoscaling.exceptions import ValidationError
from moto.autoscaling.models import (
    ASG_NAME_TAG,
    Activity,
    AutoScalingBackend,
    FakeAutoScalingGroup,
    InstanceState,
    TerminateInstanceActivity,
)
from moto.autoscaling.responses import AutoScalingResponse
from moto.core.responses import ActionResult
from moto.ec2.exceptions import EC2ClientError

from . import hooks, interfaces, zones

# Seconds between a failed launch and the next attempt.
RETRY_S = 10
ACTIVITIES_KEPT = 100

_update = AutoScalingBackend.update_auto_scaling_group
_set_health = AutoScalingBackend.set_instance_health
_set_protection = AutoScalingBackend.set_instance_protection


def named(backend, name):
    if name not in backend.autoscaling_groups:
        raise ValidationError(f"AutoScalingGroup name not found - {name}")
    return backend.autoscaling_groups[name]


def advance(backend) -> None:
    """Does what AWS does without a request."""
    for group in backend.autoscaling_groups.values():
        hooks.advance(group)
        _converge(group)


def retry_now(backend) -> None:
    """After a termination, which may have freed what a failed launch needs."""
    for group in backend.autoscaling_groups.values():
        group.retry_at = 0


def _subnets(group):
    """The group's subnets as (zone, subnet id or None), in the order of its configuration."""
    if group.vpc_zone_identifier:
        wanted = [part.strip() for part in group.vpc_zone_identifier.split(",")]
        subnets = {s.id: s for s in group.ec2_backend.describe_subnets(subnet_ids=wanted)}
        return [(subnets[one].availability_zone, one) for one in wanted]
    return [(zone, None) for zone in group.availability_zones]


def _per_zone(group):
    return Counter(state.availability_zone for state in group.active_instances())


def _choose_type(group):
    """Of several types only the last has capacity, because that one is not the template's."""
    if policy := group.mixed_instances_policy:
        return policy["LaunchTemplate"]["Overrides"][-1]["InstanceType"]
    return group.instance_type


def _launch(group):
    tags = {**group.get_propagated_tags(), **group.instance_tags, ASG_NAME_TAG: group.name}
    template = None
    if group.ec2_launch_template:
        version = group.launch_template_version
        template = {"LaunchTemplateId": group.ec2_launch_template.id, "Version": version}
    held = _per_zone(group)
    zone, subnet = min(zones.usable(_subnets(group)), key=lambda candidate: held[candidate[0]])
    (instance,) = group.ec2_backend.run_instances(
        group.image_id,
        1,
        group.user_data,
        group.security_groups,
        instance_type=_choose_type(group),
        tags={"instance": tags},
        placement=zone,
        launch_config=group.launch_config,
        launch_template=template,
        is_instance_type_default=False,
        associate_public_ip=False,
        subnet_id=subnet,
        nics=interfaces.of_group(group),
    ).instances
    instance.autoscaling_group = group
    protected = group.new_instances_protected_from_scale_in
    group.instance_states.append(InstanceState(instance, protected_from_scale_in=protected))
    return instance


def _try_launch(group):
    """A failure is no error of the request: only the activity shows it."""
    activity = Activity("Launching a new EC2 instance", "too few instances are in service", group)
    try:
        activity.description += f": {_launch(group).id}"
        activity.status_code = "Successful"
    except EC2ClientError as error:
        activity.status_code = "Failed"
        activity.status_message = f"{error.message} Launching EC2 instance failed."
        group.retry_at = time.monotonic() + RETRY_S
    group.activities = [activity, *group.activities][:ACTIVITIES_KEPT]


def _converge(group):
    def excess():
        return len(group.active_instances()) - group.desired_capacity

    suspended = {one["ProcessName"] for one in group.suspended_processes}
    while excess() < 0 and "Launch" not in suspended and time.monotonic() >= group.retry_at:
        _try_launch(group)
    while excess() > 0 and "Terminate" not in suspended:
        unprotected = [s for s in group.active_instances() if not s.protected_from_scale_in]
        if not unprotected:
            return
        # Of several, `max` returns the first, which is the oldest.
        held = _per_zone(group)
        hooks.terminate(group, max(unprotected, key=lambda state: held[state.availability_zone]))


def _check_capacity(low, desired, high):
    if not low <= desired <= high:
        raise ValidationError(
            f"Desired capacity:{desired} must be between the specified min size:{low} "
            f"and max size:{high}"
        )


def _set_desired(group, capacity):
    capacity = group.min_size if capacity is None else capacity
    _check_capacity(group.min_size, capacity, group.max_size)
    group.desired_capacity = capacity
    _converge(group)


def _update_checked(backend, name, *, desired_capacity, min_size, max_size, **others):
    """Changes nothing if the sizes do not fit. New bounds alone move the desired capacity."""
    group = named(backend, name)
    low = group.min_size if min_size is None else min_size
    high = group.max_size if max_size is None else max_size
    if desired_capacity is None:
        desired_capacity = min(max(group.desired_capacity, low), high)
    _check_capacity(low, desired_capacity, high)
    # moto would forget the policy in an update that changes only the sizes. It also refuses the
    # name that it has added beside the template's id.
    policy = group.mixed_instances_policy
    if policy and not (others["launch_template"] or others["mixed_instances_policy"]):
        policy["LaunchTemplate"]["LaunchTemplateSpecification"].pop("LaunchTemplateName", None)
        others["mixed_instances_policy"] = policy
    return _update(
        backend, name, desired_capacity=desired_capacity, min_size=low, max_size=high, **others
    )


def _set_protection_checked(backend, name, instance_ids, protected):
    group = named(backend, name)
    if others := set(instance_ids) - {state.instance.id for state in group.active_instances()}:
        raise ValidationError(f"The instance {min(others)} is not in InService in group {name}.")
    _set_protection(backend, name, instance_ids, protected)
    _converge(group)


def _set_health_and_replace(backend, instance_id, health_status):
    _set_health(backend, instance_id, health_status)
    if health_status == "Unhealthy":
        _terminate(backend, instance_id, False)


def _terminate(backend, instance_id, should_decrement):
    """The instance keeps the group's tag. Protection does not apply."""
    states = (s for group in backend.autoscaling_groups.values() for s in group.instance_states)
    state = next((s for s in states if s.instance.id == instance_id), None)
    if state is None:
        raise ValidationError(
            f"Instance Id not found - No managed instance found for instance ID: {instance_id}"
        )
    group = state.auto_scaling_group
    original = group.desired_capacity
    if state.lifecycle_state == "InService":
        if should_decrement:
            _check_capacity(group.min_size, original - 1, group.max_size)
            group.desired_capacity -= 1
        hooks.terminate(group, state)
        _converge(group)
    return TerminateInstanceActivity(state.instance, original)


def _forget(backend, instance_ids):
    """After TerminateInstances, which waits for no hook. moto would launch even above the desired
    capacity.
    """
    for group in backend.autoscaling_groups.values():
        states = group.instance_states
        group.instance_states = [s for s in states if s.instance.id not in instance_ids]
        _converge(group)


def _describe_activities(response):
    group = named(response.autoscaling_backend, response._get_param("AutoScalingGroupName"))
    return ActionResult({"Activities": group.activities})


def apply() -> None:
    FakeAutoScalingGroup.activities, FakeAutoScalingGroup.retry_at = (), 0
    FakeAutoScalingGroup.set_desired_capacity = _set_desired
    AutoScalingBackend.update_auto_scaling_group = _update_checked
    AutoScalingBackend.set_instance_health = _set_health_and_replace
    AutoScalingBackend.set_instance_protection = _set_protection_checked
    AutoScalingBackend.terminate_instance = _terminate
    AutoScalingBackend.notify_terminate_instances = _forget
    AutoScalingResponse.describe_scaling_activities = _describe_activities
