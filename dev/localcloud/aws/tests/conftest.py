"""One launcher for all tests, on a free network. Every test makes its own VPC."""

import base64
import contextlib
import itertools
import json
import os
import pathlib
import socket
import subprocess
import sys
import time
import urllib.error
import urllib.request

import boto3
import botocore.config
import pytest

LAUNCHER = pathlib.Path(__file__).resolve().parent.parent / "launcher.py"
sys.path.insert(0, str(LAUNCHER.parents[3] / "tests" / "helpers"))

from network import Network  # noqa: E402

SERIAL = itertools.count(1)


class Region:
    """A client's view of the launcher."""

    def __init__(self, network: int, state: pathlib.Path, attempts: int):
        self.network, self.state, self.attempts = network, state, attempts
        self.url = f"http://127.{network}.0.2:5000"

    def client(self, service: str, keys: dict[str, str] | None = None, **options):
        """`keys` are those of a listed instance. By default the operator's are used."""
        keys = keys or {"AccessKeyId": "test", "SecretAccessKey": "test", "Token": None}
        return boto3.client(
            service,
            region_name="us-east-1",
            endpoint_url=options.get("url", self.url),
            aws_access_key_id=keys["AccessKeyId"],
            aws_secret_access_key=keys["SecretAccessKey"],
            aws_session_token=keys["Token"],
            config=botocore.config.Config(
                retries={"total_max_attempts": options.get("attempts", self.attempts)}
            ),
        )

    def instances(self) -> dict:
        with urllib.request.urlopen(f"{self.url}/_instance_manager/instances") as answer:
            return {one["id"]: one for one in json.load(answer)["instances"]}

    def confirm(self, instance_id: str) -> int:
        """The instance manager reports that no process of the instance is left."""
        return self.post(instance_id, "terminated")

    def post(self, instance_id: str, what: str) -> int:
        url = f"{self.url}/_instance_manager/instances/{instance_id}/{what}"
        request = urllib.request.Request(url, method="POST")
        try:
            with urllib.request.urlopen(request) as answer:
                return answer.status
        except urllib.error.HTTPError as error:
            return error.code

    def wait_for(self, instance_id: str, state: str) -> None:
        deadline = time.monotonic() + 30
        while self.instances()[instance_id]["state"] != state:
            assert time.monotonic() < deadline, f"{instance_id} is not {state}"
            time.sleep(0.1)

    def group(self, size: int, zones: int = 3, prefix: int = 24, **settings) -> Group:
        return Group(self, size, zones, prefix, settings)


class Group:
    """An Auto Scaling group with its own subnets."""

    def __init__(self, region: Region, size: int, zones: int, prefix: int, settings: dict):
        self.name = f"group-{next(SERIAL)}"
        self.by_name = {"AutoScalingGroupName": self.name}
        self.ec2, self.autoscaling = region.client("ec2"), region.client("autoscaling")
        vpc = self.ec2.create_vpc(CidrBlock=f"127.{region.network}.0.0/16")["Vpc"]["VpcId"]
        self.subnets = [
            self.ec2.create_subnet(
                VpcId=vpc,
                CidrBlock=f"127.{region.network}.{number}.0/{prefix}",
                AvailabilityZone=f"us-east-1{zone}",
            )["Subnet"]["SubnetId"]
            for number, zone in enumerate("abc"[:zones], 1)
        ]
        self.image = self.ec2.register_image(Name=self.name, RootDeviceName="/dev/xvda")["ImageId"]
        data = {
            "ImageId": self.image,
            "InstanceType": "t3.small",
            "UserData": base64.b64encode(b"first").decode(),
            "TagSpecifications": [
                {"ResourceType": "instance", "Tags": [{"Key": "vp:cluster", "Value": "dev"}]}
            ],
        }
        template = self.ec2.create_launch_template(
            LaunchTemplateName=self.name, LaunchTemplateData=data
        )
        self.template = template["LaunchTemplate"]["LaunchTemplateId"]
        self.autoscaling.create_auto_scaling_group(
            AutoScalingGroupName=self.name,
            MinSize=0,
            MaxSize=20,
            DesiredCapacity=size,
            LaunchTemplate={"LaunchTemplateId": self.template, "Version": "$Latest"},
            VPCZoneIdentifier=",".join(self.subnets),
            **settings,
        )

    def resize(self, size: int) -> None:
        self.autoscaling.set_desired_capacity(AutoScalingGroupName=self.name, DesiredCapacity=size)

    def described(self) -> dict:
        described = self.autoscaling.describe_auto_scaling_groups(AutoScalingGroupNames=[self.name])
        return described["AutoScalingGroups"][0]

    def members(self) -> list:
        """Ids of the group's instances, from Auto Scaling."""
        return [one["InstanceId"] for one in self.described()["Instances"]]

    def describe(self, *ids: str) -> list:
        """DescribeInstances for these ids, or for the group."""
        described = self.ec2.describe_instances(InstanceIds=list(ids) or self.members())
        return [
            one for reservation in described["Reservations"] for one in reservation["Instances"]
        ]

    def state(self, instance_id: str) -> str:
        return self.describe(instance_id)[0]["State"]["Name"]


@contextlib.contextmanager
def serving(command: list, log: pathlib.Path, address: str, port: int, **variables: str):
    """Runs a server in the directory of its log."""
    with open(log, "wb") as output:
        environment = os.environ | {"AWS_EC2_METADATA_DISABLED": "true"} | variables
        process = subprocess.Popen(
            command, stdout=output, stderr=output, env=environment, cwd=log.parent
        )
    try:
        deadline = time.monotonic() + 60
        while True:
            try:
                socket.create_connection((address, port)).close()
                break
            except OSError:
                assert process.poll() is None and time.monotonic() < deadline, log.read_text()
                time.sleep(0.05)
        yield
    finally:
        process.kill()
        process.wait()


def launched(network: Network, state: pathlib.Path, *options: str, **variables: str):
    address = f"127.{network.number}.0.2"
    command = [sys.executable, LAUNCHER, "--address", address, "--state", state, *options]
    command += ["--network", str(network.number)]
    return serving(command, state / "launcher.log", address, 5000, **variables)


@pytest.fixture(scope="session")
def region(tmp_path_factory):
    network, state = Network(), tmp_path_factory.mktemp("region")
    with launched(network, state):
        yield Region(network.number, state, attempts=1)
