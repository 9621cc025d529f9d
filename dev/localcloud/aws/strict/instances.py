"""What a launch template gives to its instances: keys, a hop limit and security groups."""

from collections import defaultdict

import backends
from stacks.resources import Resource
from stacks.stack import Stack

from .keys import Keys

# The same for each machine. The first two lines let nft replace the table in one transaction.
FIREWALL = """table inet security_groups
delete table inet security_groups
table inet security_groups {{
    chain inbound {{
        type filter hook prerouting priority mangle; policy drop
        iifname != "eth0" accept
        ct state established,related accept
        {rules}
    }}
}}
"""


def configure(stack: Stack, listed: list[dict], keys: Keys, services: str) -> None:
    """Changes the stack's instances in the instance manager's list.

    `services` is the region's address.
    """
    launches = _launches(stack)
    members = [
        (one, launches[group])
        for one in listed
        if (group := one["tags"].get(backends.GROUP_TAG)) in launches
        and one["state"] != "terminated"
    ]
    # Security group → addresses. Lambdas and the load balancer share one.
    addresses = defaultdict(set)
    for instance, launch in members:
        for group in _security_groups(stack, launch):
            addresses[group].add(instance["address"])
    for resource in stack.find("AWS::Lambda::Function"):
        for group in resource.properties.get("VpcConfig", {}).get("SecurityGroupIds", []):
            addresses[group].add(services)
    for balancer in stack.find("AWS::ElasticLoadBalancingV2::LoadBalancer"):
        for group in balancer.properties["SecurityGroups"]:
            addresses[group].add(services)
    for instance, launch in members:
        if role := _role(stack, launch):
            instance["keys"] = keys.current(instance["id"], role).metadata()
        instance["hop_limit"] = launch["MetadataOptions"]["HttpPutResponseHopLimit"]
        ingress = [
            one for group in _security_groups(stack, launch) for one in stack.list_ingress(group)
        ]
        rules = filter(None, (_rule(one, addresses) for one in ingress))
        instance["firewall"] = FIREWALL.format(rules="\n        ".join(rules))


def _launches(stack: Stack) -> dict[str, dict]:
    """Auto Scaling group → the data of its launch template."""
    templates = stack.find_by_id("AWS::EC2::LaunchTemplate")
    return {
        group.id: template.properties["LaunchTemplateData"]
        for group in stack.find("AWS::AutoScaling::AutoScalingGroup")
        if (template := templates.get(group.launch_template["LaunchTemplateId"]))
    }


def _role(stack: Stack, launch: dict) -> Resource | None:
    """None for a role that existed before the stack."""
    for profile in stack.find("AWS::IAM::InstanceProfile"):
        if profile.attributes["Arn"] == launch["IamInstanceProfile"]["Arn"]:
            return stack.find_by_id("AWS::IAM::Role").get(profile.properties["Roles"][0])
    return None


def _security_groups(stack: Stack, launch: dict) -> list[str]:
    if named := launch.get("NetworkInterfaces"):
        interface = stack.find_by_id("AWS::EC2::NetworkInterface").get(
            named[0]["NetworkInterfaceId"]
        )
        return interface.properties["GroupSet"] if interface else []
    return launch["SecurityGroupIds"]


def _rule(ingress: dict, addresses: dict[str, set[str]]) -> str | None:
    """None if its source is a group without members."""
    sources = ingress.get("CidrIp") or ", ".join(
        sorted(addresses[ingress["SourceSecurityGroupId"]])
    )
    protocol = ingress["IpProtocol"]
    ports = "" if protocol == "-1" else "{IpProtocol} dport {FromPort}-{ToPort} ".format(**ingress)
    return f"ip saddr {{ {sources} }} {ports}accept" if sources else None
