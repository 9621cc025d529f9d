"""The calls with which the leader scales and resizes groups, and the notices of instances."""

import base64
import json
import time
import urllib.request

from test_corrections import refusal

TARGET = "meta-data/autoscaling/target-lifecycle-state"


def hook(timeout_s: int = 120) -> dict:
    one = {
        "LifecycleHookName": "vp-leave",
        "LifecycleTransition": "autoscaling:EC2_INSTANCE_TERMINATING",
        "HeartbeatTimeout": timeout_s,
    }
    return {"LifecycleHookSpecificationList": [one]}


def terminate(group, instance: str) -> None:
    call = group.autoscaling.terminate_instance_in_auto_scaling_group
    call(InstanceId=instance, ShouldDecrementDesiredCapacity=False)


def lifecycles(group) -> dict:
    return {one["InstanceId"]: one["LifecycleState"] for one in group.described()["Instances"]}


def test_protected_instances_stay_above_the_desired_capacity_and_are_not_replaced(region):
    group = region.group(4, NewInstancesProtectedFromScaleIn=True)
    first, second, third, fourth = group.members()
    group.resize(1)
    assert len(group.members()) == 4 and group.described()["DesiredCapacity"] == 1
    terminate(group, second)
    group.ec2.terminate_instances(InstanceIds=[third])
    assert group.members() == [first, fourth]
    protect = group.autoscaling.set_instance_protection
    protect(**group.by_name, InstanceIds=[fourth], ProtectedFromScaleIn=False)
    assert group.members() == [first] and group.state(fourth) == "shutting-down"
    gone = {"InstanceIds": [fourth], "ProtectedFromScaleIn": True}
    assert refusal(protect, **group.by_name, **gone) == "ValidationError"


def test_the_desired_capacity_stays_within_the_bounds(region):
    group = region.group(1)
    update = group.autoscaling.update_auto_scaling_group
    assert refusal(group.resize, size=21) == "ValidationError"
    assert refusal(update, **group.by_name, DesiredCapacity=3, MaxSize=2) == "ValidationError"
    assert group.described()["MaxSize"] == 20
    update(**group.by_name, DesiredCapacity=2, MaxSize=2)
    assert len(group.members()) == 2


def test_a_termination_waits_until_its_hook_is_completed(region):
    group = region.group(1, **hook())
    (victim,) = group.members()
    complete = group.autoscaling.complete_lifecycle_action
    action = {"LifecycleHookName": "vp-leave", "LifecycleActionResult": "CONTINUE"}
    action |= {**group.by_name, "InstanceId": victim}
    assert refusal(complete, **action) == "ValidationError"
    assert region.instances()[victim]["notices"][TARGET] == "InService"
    for _ in range(2):
        terminate(group, victim)
    assert region.instances()[victim]["notices"][TARGET] == "Terminated"
    assert list(lifecycles(group).values()) == ["Terminating:Wait", "InService"]
    assert group.state(victim) == "running"
    complete(**action)
    assert lifecycles(group)[victim] == "Terminating:Proceed"
    assert region.confirm(victim) == 200
    assert list(lifecycles(group).values()) == ["InService"]


def test_a_hook_times_out_and_does_not_delay_ec2(region):
    group = region.group(2, **hook(timeout_s=1))
    first, second = group.members()
    group.ec2.terminate_instances(InstanceIds=[first])
    assert group.state(first) == "shutting-down"
    terminate(group, second)
    assert group.state(second) == "running"
    region.wait_for(second, "shutting-down")


def test_a_suspended_launch_waits(region):
    group = region.group(0)
    group.autoscaling.suspend_processes(**group.by_name, ScalingProcesses=["Launch"])
    group.resize(1)
    region.instances()
    assert group.members() == []
    group.autoscaling.resume_processes(**group.by_name)
    region.instances()
    assert len(group.members()) == 1


def test_a_failed_launch_is_the_newest_activity(region):
    group = region.group(0, zones=1, prefix=27)
    group.resize(12)
    assert len(group.members()) == 11, "the subnet has the addresses .20 to .30"
    described = group.autoscaling.describe_scaling_activities(**group.by_name)
    failed, before, *_ = described["Activities"]
    assert (failed["StatusCode"], before["StatusCode"]) == ("Failed", "Successful")
    assert "no free address" in failed["StatusMessage"]
    group.resize(0)


def test_a_new_template_version_changes_type_and_image_and_keeps_the_user_data(region):
    group = region.group(0)
    image = group.ec2.register_image(Name=f"{group.name}-2", Architecture="arm64")["ImageId"]
    assert group.ec2.describe_images(ImageIds=[image])["Images"][0]["Architecture"] == "arm64"
    template = {"LaunchTemplateName": group.name}
    for source, data in (("1", {"InstanceType": "m5.xlarge"}), ("2", {"ImageId": image})):
        create = group.ec2.create_launch_template_version
        create(**template, SourceVersion=source, LaunchTemplateData=data)
    versions = group.ec2.describe_launch_template_versions(**template, Versions=["$Latest"])
    assert [one["VersionNumber"] for one in versions["LaunchTemplateVersions"]] == [3]
    group.resize(1)
    new = region.instances()[group.members()[0]]
    assert (new["type"], new["image"]) == ("m5.xlarge", image)
    assert base64.b64decode(new["user_data"]) == b"first"


def test_only_a_spot_notice_ends_with_a_termination(region):
    group = region.group(2, **hook())
    warned, victim = group.members()
    for kind in ("maintenance", "rebalance"):
        assert region.post(warned, f"{kind}?seconds=0") == 200
    assert region.post(warned, "spot?seconds=3600") == 200
    listed = region.instances()[warned]
    assert listed["state"] == "running"
    notices = {path.rpartition("/")[2]: text for path, text in listed["notices"].items()}
    assert json.loads(notices["instance-action"])["action"] == "terminate"
    assert json.loads(notices["scheduled"])[0]["State"] == "active"
    assert "noticeTime" in json.loads(notices["rebalance"])
    assert region.post(victim, "spot?seconds=1") == 200
    region.wait_for(victim, "shutting-down")
    assert len(group.members()) == 2 and victim not in group.members()


def test_a_lost_zone_gets_no_instances_until_it_is_back(region):
    def lose(seconds: int):
        url = f"{region.url}/_instance_manager/zones/us-east-1b?seconds={seconds}"
        urllib.request.urlopen(url, data=b"").close()

    def zones() -> list[str]:
        return sorted(one["Placement"]["AvailabilityZone"][-1] for one in group.describe())

    group = region.group(2, zones=2)
    lose(600)
    assert zones() == ["a", "a"]
    lose(0)
    group.resize(3)
    assert zones() == ["a", "a", "b"]


def test_a_boot_delay_hides_only_new_instances_and_not_their_termination(region):
    def delay_boots(seconds: int):
        url = f"{region.url}/_instance_manager/boots?seconds={seconds}"
        urllib.request.urlopen(url, data=b"").close()

    group = region.group(1)
    [booted] = group.members()
    assert booted in region.instances()

    delay_boots(600)
    group.resize(2)
    [booting] = set(group.members()) - {booted}
    listed = region.instances()
    delay_boots(0)
    assert booted in listed and booting not in listed
    assert booting not in region.instances()

    group.ec2.terminate_instances(InstanceIds=[booting])
    assert region.instances()[booting]["state"] == "shutting-down"


def test_a_termination_delay_holds_back_only_the_state_terminated(region):
    def delay_terminations(seconds: int):
        url = f"{region.url}/_instance_manager/terminations?seconds={seconds}"
        urllib.request.urlopen(url, data=b"").close()

    group = region.group(2)
    slow, fast = group.members()

    delay_terminations(5)
    group.ec2.terminate_instances(InstanceIds=[slow])
    listed = region.instances()
    delay_terminations(0)
    assert listed[slow]["state"] == "shutting-down", "the instance manager must kill it at once"
    assert region.confirm(slow) == 202
    assert group.state(slow) == "shutting-down"
    assert slow not in region.instances()

    group.ec2.terminate_instances(InstanceIds=[fast])
    assert fast in region.instances()
    assert region.confirm(fast) == 200

    deadline = time.monotonic() + 30
    while slow not in region.instances():
        assert time.monotonic() < deadline, f"{slow} is never listed again"
        time.sleep(0.1)
    assert region.confirm(slow) == 200
    assert group.state(slow) == "terminated"
