"""Rights in the services other than S3. Signatures are not checked there.

Resources and condition keys are those of AWS's Service Authorization Reference.
"""

import json
import re
import urllib.parse
from xml.sax.saxutils import escape

import backends
import lambdas
from stacks.resources import ACCOUNT, USER_AGENT

from .keys import Keys

_CREDENTIAL = re.compile(r"Credential=(\w+)/\d+/([\w-]+)/([\w-]+)/aws4_request")
# Every key may call it.
_UNRESTRICTED = "sts:GetCallerIdentity"


class Call:
    """A request, whose body is in memory."""

    def __init__(self, environ):
        self.environ, self.body = environ, environ["wsgi.input"].getvalue()
        found = _CREDENTIAL.search(environ.get("HTTP_AUTHORIZATION", ""))
        self.access_key, self.region, self.service = found.groups() if found else ("", "", "")
        self.is_temporary = self.access_key.startswith("ASIA")
        self.is_of_stack = USER_AGENT in environ.get("HTTP_USER_AGENT", "")
        target = environ.get("HTTP_X_AMZ_TARGET")
        self.is_json = target is not None
        if self.is_json:
            self.fields, self.name = json.loads(self.body), target.rpartition(".")[2]
        else:
            is_form = "x-www-form-urlencoded" in environ.get("CONTENT_TYPE", "")
            self.fields = dict(urllib.parse.parse_qsl(self.body.decode() if is_form else ""))
            self.name = self.fields.get("Action", "")

    def fail(self, start_response, status: str, code: str, message: str):
        """Answers with an error in the service's format."""
        error = f"<Error><Code>{code}</Code><Message>{escape(message)}</Message></Error>"
        if self.is_json or self.service in ("ebs", "lambda"):
            content = json.dumps({"__type": code, "message": message})
        elif self.service == "ec2":
            content = f"<Response><Errors>{error}</Errors></Response>"
        else:
            content = f"<ErrorResponse>{error}</ErrorResponse>"
        start_response(status, [("Content-Length", str(len(content.encode())))])
        return [content.encode()]

    def arn(self, resource: str) -> str:
        return f"arn:aws:{self.service}:{self.region}:{ACCOUNT}:{resource}"


def refusal(call: Call, keys: Keys) -> tuple[str, str, str] | None:
    """Status, code and message, if IAM refuses the call. Permanent keys are the operator's."""
    if not call.is_temporary:
        return None
    session = keys.find(call.access_key, call.environ.get("HTTP_X_AMZ_SECURITY_TOKEN", ""))
    if not session:
        code = "RequestExpired" if call.service == "ec2" else "ExpiredToken"
        return "403 Forbidden", code, "The security token included in the request is expired"
    for action, resource, context in _needed(call) if session.role else []:
        if action != _UNRESTRICTED and not keys.authorize(session, action, resource, context):
            code = "UnauthorizedOperation" if call.service == "ec2" else "AccessDenied"
            return "403 Forbidden", code, f"Not authorized to perform {action} on {resource}"
    return None


def _needed(call: Call) -> list[tuple[str, str, dict[str, str]]]:
    """The action, resource and condition keys of each right that the call needs."""
    action, fields = f"{call.service}:{call.name}", call.fields
    if call.name.startswith("Describe"):
        return [(action, "*", {})]
    if action == "ec2:CreateVolume":
        volume, tags = call.arn("volume/*"), _requested_tags(fields)
        tagging = ("ec2:CreateTags", volume, {"ec2:CreateAction": call.name})
        return [(action, volume, tags), *([tagging] if tags else [])]
    if call.service == "lambda":
        arn = call.arn(f"function:{lambdas.parse_name(call.environ)}")
        return [("lambda:InvokeFunction", arn, {})]
    if call.service == "sns":
        return [(action, fields.get("TopicArn", ""), {})]
    if call.service == "sqs":
        return [(action, call.arn(fields.get("QueueUrl", "").rpartition("/")[2]), {})]
    if call.service == "secretsmanager":
        # AWS appends six random characters to the name.
        return [(action, call.arn(f"secret:{fields.get('SecretId', '')}-a1B2c3"), {})]
    tagged = _groups(fields) if call.service == "autoscaling" else _instances_and_volumes(fields)
    return [
        (action, call.arn(name), {f"aws:ResourceTag/{key}": tags[key] for key in tags})
        for name, tags in tagged or [("*", {})]
    ]


def _requested_tags(fields: dict[str, str]) -> dict[str, str]:
    names = (name for name in fields if re.fullmatch(r"TagSpecification\..*\.Key", name))
    return {f"aws:RequestTag/{fields[name]}": fields.get(name[:-3] + "Value", "") for name in names}


def _instances_and_volumes(fields: dict[str, str]) -> list[tuple[str, dict[str, str]]]:
    found = []
    for name, value in fields.items():
        if kind := re.fullmatch(r"(Instance|Volume)Id(\.\d+)?", name):
            found.append((f"{kind[1].lower()}/{value}", _tags_of(value)))
    return found


def _groups(fields: dict[str, str]) -> list[tuple[str, dict[str, str]]]:
    name = fields.get("AutoScalingGroupName")
    name = name or _tags_of(fields.get("InstanceId", "")).get(backends.GROUP_TAG)
    group = backends.scaling().autoscaling_groups.get(name)
    tags = {tag["Key"]: tag["Value"] for tag in group.tags} if group else {}
    return [(f"autoScalingGroup:*:autoScalingGroupName/{name}", tags)]


def _tags_of(resource: str) -> dict[str, str]:
    return dict(backends.ec2().tags.get(resource, {}))
