"""The calls that create, update and delete each type of resource."""

import functools
import itertools
import uuid
from dataclasses import dataclass

import boto3
import botocore.config
from botocore.exceptions import ClientError

ACCOUNT = "123456789012"
# Marks the calls that CloudFormation makes.
USER_AGENT = "vp-cloudformation"
FILTERS = ("prefix", "suffix")
# The template's names that differ from those of S3's API.
CORS_NAMES = {"MaxAge": "MaxAgeSeconds"}


class ResourceError(Exception):
    """AWS would refuse the resource."""


@dataclass(frozen=True)
class Aws:
    """The region's own services."""

    region: str
    endpoint: str
    s3_endpoint: str
    # Where the load balancer listens, `address:port`.
    balancer: str
    # The buckets of an earlier run of the region. Their stack is gone, so a new one adopts them.
    kept_buckets: frozenset[str]

    @functools.cache  # noqa: B019  one for the life of the process
    def __getitem__(self, service: str):
        return boto3.client(
            service,
            region_name=self.region,
            endpoint_url=self.s3_endpoint if service == "s3" else self.endpoint,
            config=botocore.config.Config(
                retries={"total_max_attempts": 1},
                proxies={},
                user_agent_extra=USER_AGENT,
                request_checksum_calculation="when_required",
            ),
        )


class Resource:
    """A resource that is only recorded. Subclasses make calls.

    `create` returns the attributes that a template can use, among them `Ref`.
    """

    def __init__(self, aws: Aws, name: str, kind: str, properties: dict):
        self.aws, self.name, self.kind, self.properties = aws, name, kind, properties
        self.attributes: dict[str, str] = {}

    def create(self) -> dict[str, str]:
        identifier = f"{self.name}-{uuid.uuid4().hex[:12]}"
        arn = f"arn:aws:local:{self.aws.region}:{ACCOUNT}:{identifier}"
        return {"Ref": identifier, "Arn": arn, "AllocationId": identifier}

    def update(self) -> None:
        """Applies `properties`, which have changed."""

    def delete(self) -> None:
        pass

    @property
    def id(self) -> str:
        return self.attributes["Ref"]

    def select(self, *names: str) -> dict:
        return {name: self.properties[name] for name in names if name in self.properties}


class Immutable(Resource):
    """AWS would replace it, and with it the coordinators' addresses."""

    def update(self):
        raise ResourceError("A local region does not replace this resource")


class Vpc(Immutable):
    def create(self):
        return {"Ref": self.aws["ec2"].create_vpc(**self.select("CidrBlock"))["Vpc"]["VpcId"]}

    def delete(self):
        self.aws["ec2"].delete_vpc(VpcId=self.id)


class Subnet(Immutable):
    def create(self):
        wanted = self.select("VpcId", "CidrBlock", "AvailabilityZone")
        return {"Ref": self.aws["ec2"].create_subnet(**wanted)["Subnet"]["SubnetId"]}

    def delete(self):
        self.aws["ec2"].delete_subnet(SubnetId=self.id)


class NetworkInterface(Immutable):
    def create(self):
        wanted = self.select("SubnetId", "PrivateIpAddress")
        made = self.aws["ec2"].create_network_interface(**wanted)
        return {"Ref": made["NetworkInterface"]["NetworkInterfaceId"]}

    def delete(self):
        self.aws["ec2"].delete_network_interface(NetworkInterfaceId=self.id)


class LaunchTemplate(Resource):
    def _settings(self):
        # Security groups and roles do not exist in moto.
        data = dict(self.properties["LaunchTemplateData"])
        for name in ("SecurityGroupIds", "IamInstanceProfile", "BlockDeviceMappings"):
            data.pop(name, None)
        return self.select("LaunchTemplateName") | {"LaunchTemplateData": data}

    def create(self):
        made = self.aws["ec2"].create_launch_template(**self._settings())["LaunchTemplate"]
        return {"Ref": made["LaunchTemplateId"], "LatestVersionNumber": "1"}

    def update(self):
        made = self.aws["ec2"].create_launch_template_version(**self._settings())
        self.attributes["LatestVersionNumber"] = str(made["LaunchTemplateVersion"]["VersionNumber"])

    def delete(self):
        self.aws["ec2"].delete_launch_template(LaunchTemplateId=self.id)


class AutoScalingGroup(Resource):
    @property
    def launch_template(self):
        if policy := self.properties.get("MixedInstancesPolicy"):
            return policy["LaunchTemplate"]["LaunchTemplateSpecification"]
        return self.properties["LaunchTemplate"]

    def _settings(self):
        settings = self.select(
            "AutoScalingGroupName",
            "AvailabilityZones",
            "LaunchTemplate",
            "MixedInstancesPolicy",
            "NewInstancesProtectedFromScaleIn",
        )
        sizes = self.select("MinSize", "MaxSize", "DesiredCapacity")
        settings |= {name: int(size) for name, size in sizes.items()}
        if subnets := self.properties.get("VPCZoneIdentifier"):
            settings["VPCZoneIdentifier"] = ",".join(subnets)
        # AWS tries a launch without making it.
        template = self.launch_template
        (version,) = self.aws["ec2"].describe_launch_template_versions(
            LaunchTemplateId=template["LaunchTemplateId"], Versions=[template["Version"]]
        )["LaunchTemplateVersions"]
        self.aws["ec2"].describe_images(ImageIds=[version["LaunchTemplateData"]["ImageId"]])
        asks_for_spot = "InstanceMarketOptions" in version["LaunchTemplateData"]
        if asks_for_spot and "MixedInstancesPolicy" in settings:
            raise ResourceError("Incompatible launch template: it requests Spot Instances")
        return settings

    def create(self):
        settings = self._settings() | self.select("LifecycleHookSpecificationList", "Tags")
        self.aws["autoscaling"].create_auto_scaling_group(**settings)
        return {"Ref": settings["AutoScalingGroupName"]}

    def update(self):
        self.aws["autoscaling"].update_auto_scaling_group(**self._settings())

    def delete(self):
        client = self.aws["autoscaling"]
        client.update_auto_scaling_group(
            AutoScalingGroupName=self.id, MinSize=0, MaxSize=0, DesiredCapacity=0
        )
        described = client.describe_auto_scaling_groups(AutoScalingGroupNames=[self.id])
        # AWS waits for them until its time limit.
        if described["AutoScalingGroups"][0]["Instances"]:
            raise ResourceError("Group did not stabilize: it has protected instances")
        client.delete_auto_scaling_group(AutoScalingGroupName=self.id)


class Balancer(Resource):
    def create(self):
        is_network = self.properties.get("Type") == "network"
        name = self.aws.balancer.rpartition(":")[0] if is_network else self.aws.balancer
        return super().create() | {"DNSName": name}


class Queue(Immutable):
    def create(self):
        is_fifo = self.properties.get("FifoQueue")
        name = super().create()["Ref"] + (".fifo" if is_fifo else "")
        attributes = {key: str(value).lower() for key, value in self.properties.items()}
        url = self.aws["sqs"].create_queue(QueueName=name, Attributes=attributes)["QueueUrl"]
        arn = f"arn:aws:sqs:{self.aws.region}:{ACCOUNT}:{name}"
        return {"Ref": url, "Arn": arn, "QueueName": name}

    def delete(self):
        self.aws["sqs"].delete_queue(QueueUrl=self.id)


class Lambda(Resource):
    def create(self):
        name = super().create()["Ref"]
        return {"Ref": name, "Arn": f"arn:aws:lambda:{self.aws.region}:{ACCOUNT}:function:{name}"}


class Topic(Resource):
    def create(self):
        name = super().create()["Ref"]
        return {"Ref": f"arn:aws:sns:{self.aws.region}:{ACCOUNT}:{name}", "TopicName": name}


class Bucket(Resource):
    def create(self):
        name, region = self.properties["BucketName"], self.aws.region
        place = {"CreateBucketConfiguration": {"LocationConstraint": region}}
        try:
            self.aws["s3"].create_bucket(Bucket=name, **({} if region == "us-east-1" else place))
        except self.aws["s3"].exceptions.BucketAlreadyOwnedByYou:
            if name not in self.aws.kept_buckets:
                raise
        self.update()
        return {"Ref": name, "Arn": f"arn:aws:s3:::{name}"}

    def update(self):
        for one, other in itertools.combinations(self.notifications(), 2):
            prefixes, suffixes = (sorted([one[key], other[key]], key=len) for key in FILTERS)
            if prefixes[1].startswith(prefixes[0]) and suffixes[1].endswith(suffixes[0]):
                raise ResourceError("Configuration is ambiguously defined: two rules overlap")
        if rules := self.properties.get("CorsConfiguration", {}).get("CorsRules"):
            rules = [{CORS_NAMES.get(key, key): rule[key] for key in rule} for rule in rules]
            self.aws["s3"].put_bucket_cors(
                Bucket=self.properties["BucketName"], CORSConfiguration={"CORSRules": rules}
            )
        if versioning := self.select("VersioningConfiguration"):
            name = self.properties["BucketName"]
            try:
                self.aws["s3"].put_bucket_versioning(Bucket=name, **versioning)
            except ClientError as error:
                # Only strict and empty regions keep versions (docs/reference/local-region.md).
                if error.response["Error"]["Code"] != "VersioningNotConfigured":
                    raise

    def delete(self):
        if self.id not in self.aws.kept_buckets:
            self.aws["s3"].delete_bucket(Bucket=self.id)

    def notifications(self) -> list[dict[str, str]]:
        """Each with `queue`, an ARN, and the `prefix` and `suffix` of its keys."""
        found = []
        wanted = self.properties.get("NotificationConfiguration", {})
        for one in wanted.get("QueueConfigurations", []):
            rules = one.get("Filter", {}).get("S3Key", {}).get("Rules", [])
            filters = dict.fromkeys(FILTERS, "") | {rule["Name"]: rule["Value"] for rule in rules}
            found.append({"queue": one["Queue"]} | filters)
        return found


# A template with any other type is refused.
TYPES = {
    "AWS::AutoScaling::AutoScalingGroup": AutoScalingGroup,
    "AWS::CloudWatch::Alarm": Resource,
    "AWS::EC2::EIP": Resource,
    "AWS::EC2::EIPAssociation": Resource,
    "AWS::EC2::InternetGateway": Resource,
    "AWS::EC2::LaunchTemplate": LaunchTemplate,
    "AWS::EC2::NetworkInterface": NetworkInterface,
    "AWS::EC2::PrefixList": Resource,
    "AWS::EC2::Route": Resource,
    "AWS::EC2::RouteTable": Resource,
    "AWS::EC2::SecurityGroup": Resource,
    "AWS::EC2::SecurityGroupIngress": Resource,
    "AWS::EC2::Subnet": Subnet,
    "AWS::EC2::SubnetRouteTableAssociation": Resource,
    "AWS::EC2::VPC": Vpc,
    "AWS::EC2::VPCEndpoint": Resource,
    "AWS::EC2::VPCGatewayAttachment": Resource,
    "AWS::ElasticLoadBalancingV2::Listener": Resource,
    "AWS::ElasticLoadBalancingV2::LoadBalancer": Balancer,
    "AWS::ElasticLoadBalancingV2::TargetGroup": Resource,
    "AWS::Events::Rule": Resource,
    "AWS::IAM::InstanceProfile": Resource,
    "AWS::IAM::Role": Resource,
    "AWS::IAM::RolePolicy": Resource,
    "AWS::Lambda::EventSourceMapping": Resource,
    "AWS::Lambda::Function": Lambda,
    "AWS::Lambda::Permission": Resource,
    "AWS::Logs::LogGroup": Resource,
    "AWS::S3::Bucket": Bucket,
    "AWS::SNS::Subscription": Resource,
    "AWS::SNS::Topic": Topic,
    "AWS::SQS::Queue": Queue,
    "AWS::SQS::QueuePolicy": Resource,
}
