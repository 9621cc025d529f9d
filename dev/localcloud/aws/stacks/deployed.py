"""What the stacks ask of the Lambda service and the load balancer, which read it from a file
(dev/localcloud/src/deployed.rs).
"""

import json
import os
import pathlib
from collections.abc import Callable, Iterable

from .resources import Resource
from .stack import Stack

# The variables with the keys of a role.
KeysOf = Callable[[Resource], dict[str, str]]
DEFAULT_DISK = {"Size": 512}
DEFAULT_IDLE_TIMEOUT_S = 60


def write(path: pathlib.Path, stacks: Iterable[Stack], keys_of: KeysOf | None) -> None:
    """Only a strict region has `keys_of`."""
    content = {"lambdas": [], "notifications": [], "buckets": [], "targets": []}
    for stack in stacks:
        queues = {one.attributes["Arn"]: one for one in stack.find("AWS::SQS::Queue")}
        content["lambdas"] += _lambdas(stack, queues, keys_of)
        content["targets"] += _targets(stack)
        for bucket in stack.find("AWS::S3::Bucket"):
            content["buckets"].append({"name": bucket.id, "abort_after_s": _abort_after_s(bucket)})
            for one in bucket.notifications():
                found = one | {"bucket": bucket.id, "queue": queues[one["queue"]].id}
                content["notifications"].append(found)
    fresh = path.with_suffix(".new")
    # The Lambdas' environment has passwords.
    with open(os.open(fresh, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "w") as file:
        json.dump(content, file, indent=2)
    fresh.replace(path)


def _lambdas(stack, queues, keys_of):
    roles = {role.attributes["Arn"]: role for role in stack.find("AWS::IAM::Role")}
    mappings = stack.find("AWS::Lambda::EventSourceMapping")
    # A Lambda without a queue is invoked by one with a queue, and so needs no more processes.
    max_concurrency = max((_concurrency(mapping.properties) for mapping in mappings), default=1)

    for resource in stack.find("AWS::Lambda::Function"):
        wanted = resource.properties
        role, disk = roles.get(wanted["Role"]), wanted.get("EphemeralStorage", DEFAULT_DISK)
        deployed = {
            "handler": wanted["Handler"],
            "bucket": wanted["Code"]["S3Bucket"],
            "code": wanted["Code"]["S3Key"],
            "environment": wanted["Environment"]["Variables"],
            "keys": keys_of(role) if keys_of and role else {},
            "timeout_s": wanted["Timeout"],
            "disk_mib": disk["Size"] if keys_of else None,
            "concurrency": max_concurrency,
        }
        for mapping in stack.find("AWS::Lambda::EventSourceMapping", FunctionName=resource.id):
            source = mapping.properties
            queue = queues[source["EventSourceArn"]].id
            deployed["source"] = {"queue": queue, "batch_size": source["BatchSize"]}
            deployed["concurrency"] = _concurrency(source)
        yield deployed


def _concurrency(source):
    return int(source["ScalingConfig"]["MaximumConcurrency"])


def _targets(stack):
    groups = stack.find("AWS::AutoScaling::AutoScalingGroup")
    for target in stack.find("AWS::ElasticLoadBalancingV2::TargetGroup", Protocol="HTTP"):
        members = [one for one in groups if target.id in one.properties.get("TargetGroupARNs", [])]
        yield {
            "groups": [one.id for one in members],
            "port": target.properties["Port"],
            "health_path": target.properties["HealthCheckPath"],
            "clients": list(_clients(stack, target)),
            "idle_timeout_s": _idle_timeout_s(stack, target),
        }


def _listeners(stack, target):
    """Yields each listener of the target group with its load balancer."""
    balancers = stack.find_by_id("AWS::ElasticLoadBalancingV2::LoadBalancer")
    actions = [{"Type": "forward", "TargetGroupArn": target.id}]
    for listener in stack.find("AWS::ElasticLoadBalancingV2::Listener", DefaultActions=actions):
        yield listener, balancers[listener.properties["LoadBalancerArn"]]


def _clients(stack, target):
    """Yields the networks that can reach a listener of the target group."""
    for listener, balancer in _listeners(stack, target):
        (group,) = balancer.properties["SecurityGroups"]
        for rule in stack.list_ingress(group):
            if rule["FromPort"] <= listener.properties["Port"] <= rule["ToPort"]:
                yield rule["CidrIp"]


def _idle_timeout_s(stack, target):
    for _, balancer in _listeners(stack, target):
        for attribute in balancer.properties.get("LoadBalancerAttributes", []):
            if attribute["Key"] == "idle_timeout.timeout_seconds":
                return int(attribute["Value"])
    return DEFAULT_IDLE_TIMEOUT_S


def _abort_after_s(bucket):
    for rule in bucket.properties.get("LifecycleConfiguration", {}).get("Rules", []):
        if abort := rule.get("AbortIncompleteMultipartUpload"):
            return abort["DaysAfterInitiation"] * 24 * 3600
    return None
