"""The strict region, with the template that ships and the real S3 server."""

import contextlib
import json
import os
import pathlib
import time
import urllib.request
from collections import Counter

import pytest
from botocore.exceptions import ClientError

from conftest import LAUNCHER, Network, Region, launched, serving
from test_stacks import OPERATORS, Stack

COMPONENTS = os.environ.get("VP_COMPONENTS") or LAUNCHER.parents[3] / "build/components"
# Enough for an outage.
ATTEMPTS = 10
# A new volume is unlisted for this time, and an attachment takes as long (strict/delays.py).
DELAY_S = 5
OPERATOR_KEYS = {"AccessKeyId": "root", "SecretAccessKey": "secret", "Token": None}


def until(what: str, condition):
    deadline = time.monotonic() + 60
    while not (found := condition()):
        assert time.monotonic() < deadline, what
        time.sleep(0.2)
    return found


class Cluster:
    """A running stack with one instance in `core-1` and one in `workers`. None of them boots."""

    def __init__(self, region: Region, s3_url: str):
        self.region, self.s3_url = region, s3_url
        self.stack = Stack(region, region.client("s3", OPERATOR_KEYS, url=s3_url))
        self.stack.s3.create_bucket(Bucket="library")
        self.stack.parameters |= {"SourceBucket1": "library", "SourcePrefix1": "in/"}
        self.stack.parameters |= {"DestinationBucket2": "library", "DestinationPrefix2": "out/"}
        self.stack.parameters |= {"KmsKey1": "arn:aws:kms:us-east-1:123456789012:key/library"}
        assert self.stack.update() == "UPDATE_COMPLETE", self.stack.failures()
        self.ec2, self.name = self.stack.ec2, self.stack.name
        for group in ("core-1", "workers"):
            name = f"{self.name}-{group}"
            self.stack.autoscaling.set_desired_capacity(
                AutoScalingGroupName=name, DesiredCapacity=1
            )

    def member(self, group: str) -> dict:
        def running():
            for one in self.region.instances().values():
                is_member = one["tags"]["aws:autoscaling:groupName"] == f"{self.name}-{group}"
                if is_member and one["state"] == "running":
                    return one
            return None

        return until(f"{group} has an instance", running)

    def client(self, group: str, service: str):
        url = self.s3_url if service == "s3" else self.region.url
        return self.region.client(service, self.member(group)["keys"], url=url)

    def lambda_client(self, handler: str, service: str):
        deployed = json.loads((self.region.state / "deployed.json").read_text())
        lambdas = {entry["handler"]: entry for entry in deployed["lambdas"]}
        variables = lambdas[handler]["keys"]
        keys = {
            "AccessKeyId": variables["AWS_ACCESS_KEY_ID"],
            "SecretAccessKey": variables["AWS_SECRET_ACCESS_KEY"],
            "Token": variables["AWS_SESSION_TOKEN"],
        }
        url = self.s3_url if service == "s3" else self.region.url
        return self.region.client(service, keys, url=url)

    def bucket(self, purpose: str) -> str:
        return f"{self.name}-{purpose}-123456789012-us-east-1"

    def ask(self, path: str, method: str = "GET") -> dict:
        request = urllib.request.Request(
            f"{self.region.url}/_instance_manager/{path}", method=method
        )
        with urllib.request.urlopen(request) as answer:
            return json.load(answer)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    network, state = Network(), tmp_path_factory.mktemp("strict")
    address = f"127.{network.number}.0.2"
    s3_url = f"http://{address}:7070"
    (state / "s3").mkdir()
    (state / "s3-versions").mkdir()
    s3 = [pathlib.Path(COMPONENTS, "bin/versitygw"), "--port", f"{address}:7070"]
    s3 += ["--iam-standalone-endpoint", "../iam.sock"]
    s3 += ["posix", "--versioning-dir", state / "s3-versions", state / "s3"]
    root = {"AWS_ACCESS_KEY_ID": "root", "AWS_SECRET_ACCESS_KEY": "secret"}
    with (
        launched(network, state, "--strict", "--s3", s3_url, **root),
        serving(
            s3, state / "s3.log", address, 7070, ROOT_ACCESS_KEY="root", ROOT_SECRET_KEY="secret"
        ),
    ):
        yield Cluster(Region(network.number, state, ATTEMPTS), s3_url)


def test_a_worker_reaches_neither_accounts_nor_ec2_nor_the_sealing_key(cluster):
    account = {"Bucket": cluster.bucket("cluster"), "Key": "web/users/ada.json"}
    cluster.client("core-1", "s3").put_object(**account, Body=b"hash")
    s3 = cluster.client("workers", "s3")
    s3.put_object(Bucket=cluster.bucket("results"), Key="work/1", Body=b"segment")
    with pytest.raises(ClientError, match="AccessDenied"):
        s3.get_object(**account)
    with pytest.raises(ClientError, match="UnauthorizedOperation"):
        cluster.client("workers", "ec2").describe_instances()
    secret = f"/vp/{cluster.name}/sealing-key"
    cluster.region.client("secretsmanager").create_secret(Name=secret, SecretString="key")
    cluster.client("coordinator-1", "secretsmanager").get_secret_value(SecretId=secret)
    with pytest.raises(ClientError, match="AccessDenied"):
        cluster.client("workers", "secretsmanager").get_secret_value(SecretId=secret)
    report = cluster.ask("calls")
    assert "WorkersRole may not call ec2:DescribeInstances on *" in report["denied"]
    assert report["calls"]["WorkersRole"]["s3:PutObject"] == 1


def test_a_worker_only_reads_originals_and_a_core_node_erases_no_other_version(cluster):
    core, worker = cluster.client("core-1", "s3"), cluster.client("workers", "s3")
    original = {"Bucket": cluster.bucket("results"), "Key": "originals/job/000000000"}
    version = core.put_object(**original, Body=b"faces")["VersionId"]
    assert worker.get_object(**original)["Body"].read() == b"faces"
    with pytest.raises(ClientError, match="AccessDenied"):
        worker.put_object(**original, Body=b"forged")
    core.delete_object(**original, VersionId=version)

    segment = original | {"Key": "archive/job/segments/000000000"}
    version = worker.put_object(**segment, Body=b"blurred")["VersionId"]
    with pytest.raises(ClientError, match="AccessDenied"):
        core.delete_object(**segment, VersionId=version)


def test_a_coordinator_changes_only_what_has_the_tag_of_its_cluster(cluster):
    ec2, core = cluster.client("coordinator-1", "ec2"), cluster.member("core-1")

    def volume(client, owner: str) -> str:
        tags = [{"ResourceType": "volume", "Tags": [{"Key": "vp:cluster", "Value": owner}]}]
        made = client.create_volume(AvailabilityZone=core["zone"], Size=1, TagSpecifications=tags)
        return made["VolumeId"]

    with pytest.raises(ClientError, match="UnauthorizedOperation"):
        volume(ec2, "other")
    place = {"InstanceId": core["id"], "Device": "/dev/sdg"}
    with pytest.raises(ClientError, match="UnauthorizedOperation"):
        ec2.attach_volume(VolumeId=volume(cluster.ec2, "other"), **place)
    ec2.attach_volume(VolumeId=volume(ec2, cluster.name), **place)
    autoscaling = cluster.client("coordinator-1", "autoscaling")
    autoscaling.update_auto_scaling_group(AutoScalingGroupName=f"{cluster.name}-workers", MaxSize=4)
    with pytest.raises(ClientError, match="AccessDenied"):
        autoscaling.update_auto_scaling_group(AutoScalingGroupName="other", MaxSize=4)


def test_probe_has_no_rights_and_only_ingest_may_invoke_it_and_only_for_a_tenant(cluster):
    video = {"Bucket": cluster.bucket("uploads"), "Key": "ada/private.mp4"}
    cluster.stack.s3.put_object(**video, Body=b"frames")
    assert cluster.lambda_client("ingest", "s3").get_object(**video)["Body"].read() == b"frames"
    with pytest.raises(ClientError, match="AccessDenied"):
        cluster.lambda_client("probe", "s3").get_object(**video)

    probe = cluster.stack.outputs()["ProbeLambdaName"]
    for caller, error in [("probe", "AccessDenied"), ("ingest", "InvalidParameterValueException")]:
        with pytest.raises(ClientError, match=error):
            cluster.lambda_client(caller, "lambda").invoke(FunctionName=probe)


def test_batches_read_only_their_sources_and_write_only_their_destinations(cluster):
    keys = ["in/a", "out/a", "inside/a"]
    for key in keys:
        cluster.stack.s3.put_object(Bucket="library", Key=key, Body=b"frames")

    def find_allowed(call, parameter="Key") -> list[str]:
        allowed = []
        for key in keys:
            with contextlib.suppress(ClientError):
                call(Bucket="library", **{parameter: key})
                allowed.append(key)
        return allowed

    for s3, readable, writable, listable in [
        (cluster.client("workers", "s3"), ["in/a", "out/a"], ["out/a"], ["out/a"]),
        (cluster.lambda_client("ingest", "s3"), ["in/a"], [], []),
        (cluster.client("core-1", "s3"), [], [], ["in/a"]),
    ]:
        assert find_allowed(s3.head_object) == readable
        assert find_allowed(s3.put_object) == writable
        assert find_allowed(s3.list_objects_v2, "Prefix") == listable
        assert find_allowed(s3.delete_object) == []


def test_a_worker_copies_parts_to_a_destination_and_is_denied_a_deleted_source(cluster):
    s3 = cluster.client("workers", "s3")
    staged = {"Bucket": cluster.bucket("results"), "Key": "work/job/staged/video.mp4"}
    s3.put_object(**staged, Body=b"frames")

    target = {"Bucket": "library", "Key": "out/video.mp4"}
    upload = target | {"UploadId": s3.create_multipart_upload(**target)["UploadId"]}
    part = s3.upload_part_copy(
        **upload, PartNumber=1, CopySource=staged, CopySourceRange="bytes=0-4"
    )
    parts = [{"PartNumber": 1, "ETag": part["CopyPartResult"]["ETag"]}]
    s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts}, IfNoneMatch="*")
    assert s3.get_object(**target)["Body"].read() == b"frame"

    with pytest.raises(ClientError, match="AccessDenied"):
        s3.get_object(Bucket="library", Key="in/deleted")


def test_a_missing_object_is_403_for_a_role_that_may_not_list(cluster):
    s3 = cluster.lambda_client("produce", "s3")
    with pytest.raises(ClientError, match="NoSuchKey"):
        s3.get_object(Bucket=cluster.bucket("uploads"), Key="missing.mp4")
    with pytest.raises(ClientError, match="AccessDenied"):
        s3.get_object(Bucket=cluster.bucket("cluster"), Key="kafka/brokers.json")


def test_keys_need_their_token_and_expire(cluster):
    def issue(seconds: int) -> dict:
        values = cluster.ask(f"keys?seconds={seconds}", "POST").values()
        return dict(zip(("AccessKeyId", "SecretAccessKey", "Token"), values, strict=True))

    def accepted(keys) -> list[bool]:
        s3, sts = (
            cluster.region.client("s3", keys, url=cluster.s3_url),
            cluster.region.client("sts", keys),
        )
        calls = [lambda: s3.head_bucket(Bucket=cluster.bucket("uploads")), sts.get_caller_identity]
        return [succeeds(call) for call in calls]

    keys = issue(3600)
    assert accepted(keys) == [True, True]
    assert accepted(keys | {"Token": None}) == [False, False]
    begun = time.monotonic()
    expiring = issue(3)
    until("they expire", lambda: accepted(expiring) == [False, False])
    assert time.monotonic() - begun >= 3


def succeeds(call) -> bool:
    try:
        return bool(call())
    except ClientError:
        return False


def test_instances_have_the_hop_limit_and_the_security_groups_of_the_template(cluster):
    core, worker = cluster.member("core-1"), cluster.member("workers")
    assert (core["hop_limit"], worker["hop_limit"]) == (2, 1)
    lambdas = f"ip saddr {{ 127.{cluster.region.network}.0.2 }} tcp dport 9092-9092 accept"
    assert lambdas in core["firewall"] and lambdas not in worker["firewall"]
    assert core["address"] in worker["firewall"]


@pytest.mark.parametrize("group, port", [("coordinator-1", 7400), ("core-1", 6443)])
def test_an_api_is_open_to_each_network_of_the_operators_and_to_no_other(cluster, group, port):
    rules = cluster.member(group)["firewall"].splitlines()
    expected = [
        f"ip saddr {{ {cidr} }} tcp dport {port}-{port} accept" for cidr in OPERATORS.values()
    ]
    assert [rule.strip() for rule in rules if f"dport {port}-{port}" in rule] == expected


@pytest.mark.parametrize(
    "group, ports",
    [
        ("coordinator-1", ["7100-7299", "7400-7401"]),
        ("core-1", ["7077-7077", "7100-7299", "8080-8080", "9092-9092"]),
        ("workers", ["7100-7299"]),
    ],
)
def test_a_worker_reaches_only_the_ports_that_it_uses(cluster, group, ports):
    worker = cluster.member("workers")["address"]
    rules = cluster.member(group)["firewall"].replace(",", " ").splitlines()
    allowed = sorted(rule.partition("} ")[2] for rule in rules if worker in rule.split())
    assert allowed == [f"tcp dport {port_range} accept" for port_range in ports]


def test_a_volume_is_listed_late_and_stays_attached_while_it_is_mounted(cluster):
    core = cluster.member("core-1")
    begun = time.monotonic()
    volume = cluster.ec2.create_volume(AvailabilityZone=core["zone"], Size=1)["VolumeId"]
    place = {"VolumeId": volume, "InstanceId": core["id"], "Device": "/dev/sdf"}

    def states() -> list[str]:
        cluster.region.instances()
        found = cluster.ec2.describe_volumes(Filters=[{"Name": "volume-id", "Values": [volume]}])
        return [(one["Attachments"] or [one])[0]["State"] for one in found["Volumes"]]

    assert states() == [] or time.monotonic() - begun >= DELAY_S
    begun = time.monotonic()
    assert cluster.ec2.attach_volume(**place)["State"] == "attaching"
    until("the instance manager attaches it", lambda: volume in cluster.member("core-1")["volumes"])
    assert time.monotonic() - begun >= DELAY_S
    serial = cluster.region.state / "instances" / core["id"] / "block/loop1/device/serial"
    serial.parent.mkdir(parents=True)
    serial.write_text(volume.replace("-", ""))
    cluster.ec2.detach_volume(**place)
    assert volume not in cluster.member("core-1")["volumes"]
    other = cluster.ec2.create_volume(AvailabilityZone=core["zone"], Size=1)["VolumeId"]
    cluster.ec2.attach_volume(**place | {"VolumeId": other, "Device": "/dev/sdh"})
    until("a later attachment is done", lambda: other in cluster.member("core-1")["volumes"])
    assert cluster.ec2.detach_volume(**place)["State"] == "detaching"
    serial.unlink()
    until("it is detached", lambda: states() == ["available"])


def test_ec2_throttles_and_gives_earlier_answers(cluster):
    impatient, seen = cluster.region.client("ec2", attempts=1), Counter()
    image = cluster.ec2.register_image(Name="changed")["ImageId"]

    def has_all_kinds() -> bool:
        now = str(time.monotonic())
        try:
            impatient.create_tags(Resources=[image], Tags=[{"Key": "at", "Value": now}])
            (found,) = impatient.describe_images(ImageIds=[image])["Images"]
            seen["current" if found["Tags"][0]["Value"] == now else "stale"] += 1
        except ClientError as error:
            seen[error.response["Error"]["Code"]] += 1
        return seen.keys() == {"current", "stale", "RequestLimitExceeded"}

    until("all kinds of answers were seen", has_all_kinds)


def test_an_instance_runs_on_after_its_termination_began_and_its_address_is_reused(cluster):
    first, region = cluster.member("core-1"), cluster.region
    group = {"AutoScalingGroupName": f"{cluster.name}-core-1"}
    cluster.stack.autoscaling.suspend_processes(**group, ScalingProcesses=["Launch"])
    cluster.ec2.terminate_instances(InstanceIds=[first["id"]])
    assert region.instances()[first["id"]]["state"] == "running"
    region.wait_for(first["id"], "shutting-down")
    region.confirm(first["id"])
    cluster.stack.autoscaling.resume_processes(**group, ScalingProcesses=["Launch"])
    second = cluster.member("core-1")
    assert second["id"] != first["id"] and second["address"] == first["address"]
