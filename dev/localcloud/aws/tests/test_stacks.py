"""CloudFormation, with the template that ships."""

import json
import os
import pathlib
import subprocess
import time

import pytest
from botocore.exceptions import ClientError

from conftest import SERIAL

REPOSITORY = pathlib.Path(__file__).resolve().parents[4]
BINARIES = os.environ.get("VP_BIN") or REPOSITORY / "bin"
BOOTSTRAP = (REPOSITORY / "deploy/bootstrap.yaml").read_text()
TEMPLATE = subprocess.check_output([f"{BINARIES}/vpctl", "cloud", "template"], text=True)
CAPABILITIES = ["CAPABILITY_IAM"]
OPERATORS = {"Operators1": "192.0.2.7/32", "Operators2": "198.51.100.0/24"}


class Stack:
    """A stack with only its buckets."""

    def __init__(self, region, s3=None):
        """`s3` is the operator's client, if S3 is not that of moto."""
        self.region, self.name = region, f"stack-{next(SERIAL)}"
        self.client, self.ec2 = region.client("cloudformation"), region.client("ec2")
        self.autoscaling = region.client("autoscaling")
        self.s3 = s3 or region.client("s3")
        self.client.create_stack(StackName=self.name, TemplateBody=BOOTSTRAP)
        assert self.wait() == "CREATE_COMPLETE"
        self.parameters = {}
        assert self.update() == "UPDATE_COMPLETE", self.failures()

        image = self.ec2.register_image(Name=self.name)["ImageId"]
        self.parameters = {f"Zone{z}": f"us-east-1{'abc'[z - 1]}" for z in (1, 2, 3)}
        self.parameters |= {f"{group}Image": image for group in ("Coordinators", "Core", "Workers")}
        self.parameters |= {"Running": "true", "Network": f"127.{region.network}"} | OPERATORS

    def update(self, template: str = TEMPLATE, **changed: str) -> str:
        given = self.parameters | changed
        bucket = f"{self.name}-cluster-123456789012-us-east-1"
        self.s3.put_object(Bucket=bucket, Key="template.yaml", Body=template)
        self.client.update_stack(
            StackName=self.name,
            TemplateURL=f"https://{bucket}.s3.us-east-1.amazonaws.com/template.yaml",
            Parameters=[{"ParameterKey": key, "ParameterValue": given[key]} for key in given],
            Capabilities=CAPABILITIES,
        )
        return self.wait()

    def described(self) -> dict:
        return self.client.describe_stacks(StackName=self.name)["Stacks"][0]

    def outputs(self) -> dict[str, str]:
        return {one["OutputKey"]: one["OutputValue"] for one in self.described()["Outputs"]}

    def wait(self) -> str:
        deadline = time.monotonic() + 60
        while (status := self.described()["StackStatus"]).endswith("_IN_PROGRESS"):
            assert time.monotonic() < deadline, status
            time.sleep(0.05)
        return status

    def failures(self) -> str:
        pages = self.client.get_paginator("describe_stack_events").paginate(StackName=self.name)
        return " ".join(pages.search("StackEvents[].ResourceStatusReason")).strip()

    def resources(self) -> set[str]:
        """The names of those that are not deleted."""
        pages = self.client.get_paginator("describe_stack_events").paginate(StackName=self.name)
        events = reversed(list(pages.search("StackEvents[]")))
        latest = {one["LogicalResourceId"]: one["ResourceStatus"] for one in events}
        return {name for name in latest if latest[name] != "DELETE_COMPLETE"} - {self.name}

    def groups(self) -> dict:
        found = self.autoscaling.describe_auto_scaling_groups()["AutoScalingGroups"]
        named = {one["AutoScalingGroupName"].removeprefix(self.name): one for one in found}
        return {name[1:]: one for name, one in named.items() if name.startswith("-")}

    def members(self, group: str) -> list[dict]:
        instances = self.region.instances()
        return [instances[one["InstanceId"]] for one in self.groups()[group]["Instances"]]


@pytest.fixture
def stack(region):
    return Stack(region)


def test_a_coordinators_successor_gets_its_address_only_after_its_termination(stack, region):
    assert stack.update() == "UPDATE_COMPLETE", stack.failures()
    addresses = [f"127.{region.network}.{zone}.10" for zone in (1, 2, 3)]
    assert stack.outputs()["Coordinators"] == ",".join(addresses)
    (first,) = stack.members("coordinator-2")
    assert (first["address"], first["zone"]) == (addresses[1], "us-east-1b")

    stack.ec2.terminate_instances(InstanceIds=[first["id"]])
    assert stack.members("coordinator-2") == []
    region.confirm(first["id"])
    (second,) = stack.members("coordinator-2")
    assert second["id"] != first["id"] and second["address"] == addresses[1]


def test_an_update_keeps_instances_and_capacity_and_a_failed_one_is_rolled_back(stack):
    stack.update()
    workers = {"AutoScalingGroupName": f"{stack.name}-workers"}
    stack.autoscaling.set_desired_capacity(**workers, DesiredCapacity=1)
    (first,) = stack.members("workers")
    with pytest.raises(ClientError, match="No updates are to be performed"):
        stack.update()

    assert stack.update(WorkersType="c5.large") == "UPDATE_COMPLETE"
    status = stack.update(WorkersType="m5.large", WorkersImage="ami-0123456789abcdef0")
    assert status == "UPDATE_ROLLBACK_COMPLETE" and "ami-0123456789abcdef0" in stack.failures()
    assert stack.members("workers") == [first]
    stack.autoscaling.set_desired_capacity(**workers, DesiredCapacity=2)
    assert [one["type"] for one in stack.members("workers")] == ["t3.small", "c5.large"]


def test_a_stack_that_does_not_run_has_only_its_buckets(stack, region):
    def deployed():
        content = json.loads((region.state / "deployed.json").read_text())
        ours = [one for one in content["notifications"] if one["bucket"].startswith(stack.name)]
        return [one["prefix"] for one in ours]

    stack.update(ExistingRole="LabRole", Certificate="arn:aws:acm:us-east-1:1:certificate/a")
    assert sorted(deployed()) == ["", "jobs/", "references/"]
    assert stack.outputs()["WebUrl"].startswith("https://")
    for name, group in stack.groups().items():
        stack.autoscaling.suspend_processes(
            AutoScalingGroupName=f"{stack.name}-{name}", ScalingProcesses=["Launch"]
        )
        for instance in group["Instances"]:
            stack.ec2.terminate_instances(InstanceIds=[instance["InstanceId"]])
            region.confirm(instance["InstanceId"])
    assert (stack.update(Running="false"), stack.failures()) == ("UPDATE_COMPLETE", "")
    assert (stack.groups(), deployed()) == ({}, [])
    assert stack.resources() == {"ClusterBucket", "ResultsBucket", "UploadsBucket"}
    buckets = [one["Name"] for one in region.client("s3").list_buckets()["Buckets"]]
    assert len([name for name in buckets if name.startswith(f"{stack.name}-")]) == 3
    assert stack.update() == "UPDATE_COMPLETE", stack.failures()


@pytest.mark.parametrize(
    "right, wrong, reason",
    [
        ("Logs::LogGroup", "Logs::Unknown", "Unrecognized resource types"),
        ("!Ref Logs}", "!Ref Nothing}", "Unresolved resource dependencies"),
        ("RetentionInDays: 14", "LogGroupName: !Ref IngestLambda", "Circular dependency"),
        ("\nResources:", "\nTransform: AWS::LanguageExtensions\nResources:", "refuses transforms"),
        ("!Ref Logs}", '!Ref {"Fn::Sub": Logs}}', "literal name"),
        ("!GetAtt IngestQueue.Arn", "!GetAtt [!Sub IngestQueue, Arn]", "literal name"),
    ],
)
def test_a_wrong_template_is_refused(stack, right, wrong, reason):
    with pytest.raises(ClientError, match=reason):
        stack.update(TEMPLATE.replace(right, wrong))


@pytest.mark.parametrize("resource", ["ProduceLambda", "PublishLambda"])
def test_a_lambda_in_the_vpc_is_created_after_the_load_balancers(stack, resource):
    # AWS creates resources in parallel, so only a dependency orders them. If there is one, the
    # opposite dependency makes a cycle.
    for listener in ("WebListener", "RtmpListener", "SrtListener"):
        heading = f"\n  {listener}:\n"
        template = TEMPLATE.replace(heading, f"{heading}    DependsOn: {resource}\n")
        with pytest.raises(ClientError, match="Circular dependency"):
            stack.update(template, Live="true")


def test_with_a_certificate_publishers_are_sent_to_the_live_domain(stack):
    certificate = "arn:aws:acm:us-east-1:1:certificate/a"
    status = stack.update(Live="true", Certificate=certificate, LiveDomain="live.example.org")
    assert (status, stack.failures()) == ("UPDATE_COMPLETE", "")
    assert stack.outputs()["LiveIngestHost"] == "live.example.org"
    assert stack.outputs()["LiveBalancerHost"] != "live.example.org"


def test_the_load_balancer_gets_the_idle_timeout_of_the_template(stack, region):
    template = TEMPLATE.replace('timeout_seconds, Value: "60"', 'timeout_seconds, Value: "7"')
    assert stack.update(template) == "UPDATE_COMPLETE"
    targets = json.loads((region.state / "deployed.json").read_text())["targets"]
    assert targets[-1]["idle_timeout_s"] == 7


def test_events_that_overlap_are_refused(stack):
    first = TEMPLATE[TEMPLATE.index("            - Event: s3:") : TEMPLATE.index("jobs/}]}}\n")]
    status = stack.update(TEMPLATE.replace(first, f"{first}jobs/a}}]}}}}\n{first}"))
    assert status == "UPDATE_ROLLBACK_COMPLETE" and "overlap" in stack.failures()
