"""Each correction of moto, as any client sees it."""

import base64
import ipaddress
from collections import Counter

import pytest
from botocore.exceptions import ClientError


def refusal(call, **arguments) -> str:
    """The error code of a refused call."""
    with pytest.raises(ClientError) as error:
        call(**arguments)
    return error.value.response["Error"]["Code"]


def zones(group) -> list:
    """The number of instances in each zone, sorted."""
    return sorted(
        Counter(one["Placement"]["AvailabilityZone"] for one in group.describe()).values()
    )


def test_an_instance_is_terminated_only_after_the_instance_manager_confirmed_it(region):
    group = region.group(1)
    (victim,) = group.members()
    assert region.confirm(victim) == 409, "nobody asked for its termination"
    assert region.confirm("i-00000000000000000") == 404
    answer = group.ec2.terminate_instances(InstanceIds=[victim])["TerminatingInstances"][0]
    assert answer["PreviousState"]["Name"] == "running"
    assert answer["CurrentState"]["Name"] == "shutting-down"
    assert group.describe(victim)[0]["State"] == {"Code": 32, "Name": "shutting-down"}
    assert region.instances()[victim]["state"] == "shutting-down"
    for _ in range(2):
        assert region.confirm(victim) == 200
        assert group.state(victim) == "terminated"


def test_terminating_twice_replaces_once(region):
    group = region.group(1)
    (victim,) = group.members()
    for _ in range(2):
        group.ec2.terminate_instances(InstanceIds=[victim])
    assert len(group.members()) == 1
    region.confirm(victim)
    group.ec2.terminate_instances(InstanceIds=[victim])
    assert group.state(victim) == "terminated"
    assert len(group.members()) == 1


def test_a_group_is_balanced_over_its_zones_with_addresses_of_the_subnet_from_20(region):
    group = region.group(5)
    assert zones(group) == [1, 2, 2]
    found = group.describe()
    for one in found:
        zone = "abc".index(one["Placement"]["AvailabilityZone"][-1]) + 1
        address = ipaddress.ip_address(one["PrivateIpAddress"])
        assert address in ipaddress.ip_network(f"127.{region.network}.{zone}.0/24")
        assert address.packed[3] >= 20
        assert one["SubnetId"] == group.subnets[zone - 1]
    assert len({one["PrivateIpAddress"] for one in found}) == 5
    group.resize(3)
    assert zones(group) == [1, 1, 1]


def test_the_replacement_goes_to_the_zone_with_fewest_under_a_new_address(region):
    group = region.group(3)
    used = {one["PrivateIpAddress"] for one in group.describe()}
    for _ in range(3):
        victim = group.members()[1]
        zone = group.describe(victim)[0]["Placement"]["AvailabilityZone"]
        group.ec2.terminate_instances(InstanceIds=[victim])
        region.confirm(victim)
        (new,) = [one for one in group.describe() if one["PrivateIpAddress"] not in used]
        assert new["Placement"]["AvailabilityZone"] == zone
        used.add(new["PrivateIpAddress"])


def test_an_unhealthy_instance_is_terminated_and_replaced(region):
    group = region.group(2)
    victim = group.members()[0]
    group.autoscaling.set_instance_health(InstanceId=victim, HealthStatus="Unhealthy")
    assert group.state(victim) == "shutting-down"
    assert victim not in group.members() and len(group.members()) == 2


def test_terminate_in_group_keeps_the_tag_and_decrements_when_asked(region):
    group = region.group(3)
    first, second, _ = group.members()
    terminate = group.autoscaling.terminate_instance_in_auto_scaling_group
    terminate(InstanceId=first, ShouldDecrementDesiredCapacity=False)
    assert len(group.members()) == 3
    terminate(InstanceId=second, ShouldDecrementDesiredCapacity=True)
    assert len(group.members()) == 2
    assert {"Key": "aws:autoscaling:groupName", "Value": group.name} in group.describe(first)[0][
        "Tags"
    ]
    assert (
        refusal(terminate, InstanceId=first, ShouldDecrementDesiredCapacity=True)
        == "ValidationError"
    )


def test_a_new_template_version_with_user_data_launches(region):
    group = region.group(1)
    (old,) = group.members()
    data = {"UserData": base64.b64encode(b"second").decode()}
    group.ec2.create_launch_template_version(
        LaunchTemplateId=group.template, SourceVersion="1", LaunchTemplateData=data
    )
    group.resize(2)
    (new,) = set(group.members()) - {old}
    known = region.instances()
    assert [base64.b64decode(known[one]["user_data"]) for one in (old, new)] == [
        b"first",
        b"second",
    ]
    assert known[new]["image"] == group.image and known[new]["type"] == "t3.small"
    assert known[new]["tags"]["vp:cluster"] == "dev"
    attribute = group.ec2.describe_instance_attribute(InstanceId=new, Attribute="userData")
    assert base64.b64decode(attribute["UserData"]["Value"]) == b"second"


def test_a_volume_is_free_only_after_the_termination_is_confirmed(region):
    group = region.group(2, zones=1)
    first, second = group.members()
    volume = group.ec2.create_volume(AvailabilityZone="us-east-1a", Size=1)["VolumeId"]
    attach, detach = group.ec2.attach_volume, group.ec2.detach_volume
    to_second = {"VolumeId": volume, "InstanceId": second, "Device": "/dev/sdf"}

    def state() -> tuple:
        described = group.ec2.describe_volumes(VolumeIds=[volume])["Volumes"][0]
        return described["State"], [one["InstanceId"] for one in described["Attachments"]]

    attach(VolumeId=volume, InstanceId=first, Device="/dev/sdf")
    assert region.instances()[first]["volumes"] == [volume]
    assert refusal(attach, **to_second) == "VolumeInUse"
    group.ec2.terminate_instances(InstanceIds=[first])
    detach(VolumeId=volume)
    assert state() == ("in-use", [first])
    assert refusal(attach, **to_second) == "VolumeInUse"
    region.confirm(first)
    assert state() == ("available", [])
    attach(**to_second)
    assert refusal(detach, VolumeId=volume, InstanceId=first) == "InvalidAttachment.NotFound"
    assert state() == ("in-use", [second])
    detach(VolumeId=volume, InstanceId=second)
    assert refusal(detach, VolumeId=volume) == "IncorrectState"
    assert state() == ("available", [])


def test_a_volume_of_another_zone_or_for_an_ending_instance_is_refused(region):
    group = region.group(1, zones=1)
    (instance,) = group.members()
    near, far = (
        group.ec2.create_volume(AvailabilityZone=f"us-east-1{zone}", Size=1)["VolumeId"]
        for zone in "ab"
    )
    place = {"InstanceId": instance, "Device": "/dev/sdf"}
    assert refusal(group.ec2.attach_volume, VolumeId=far, **place) == "InvalidVolume.ZoneMismatch"
    group.ec2.terminate_instances(InstanceIds=[instance])
    assert refusal(group.ec2.attach_volume, VolumeId=near, **place) == "IncorrectState"
