"""The calls of CloudFormation's API that vpctl makes."""

import itertools
import pathlib
import re
import threading
import urllib.parse
from xml.sax.saxutils import escape

from botocore.exceptions import ClientError

from . import deployed
from .resources import Aws
from .stack import Stack
from .template import TemplateError

MAX_TEMPLATE_BYTES = 51_200
TEMPLATE_URL = re.compile(r"https://([\w-]+)\.s3\.[\w-]+\.amazonaws\.com/(.+)")
EVENTS_PER_PAGE = 100
CAN_BE_UPDATED = ("CREATE_COMPLETE", "UPDATE_COMPLETE", "UPDATE_ROLLBACK_COMPLETE")


class CloudFormation:
    """A WSGI application. It needs no lock on moto's state, because it calls moto over HTTP."""

    def __init__(self, aws: Aws, state: pathlib.Path):
        self.aws, self.file = aws, state / "deployed.json"
        self.stacks: dict[str, Stack] = {}
        # None: Lambdas have the operator's keys.
        self.keys_of: deployed.KeysOf | None = None
        self.lock = threading.RLock()
        self._publish()

    def __call__(self, environ, start_response):
        body = environ["wsgi.input"].read().decode()
        form = dict(urllib.parse.parse_qsl(body, keep_blank_values=True))
        action = form.get("Action", "")
        calls = {
            "CreateStack": self._create,
            "UpdateStack": self._update,
            "DeleteStack": self._delete,
            "DescribeStacks": self._describe,
            "DescribeStackEvents": self._events,
            "GetTemplate": lambda form: {"TemplateBody": self._named(form).template.body},
        }
        try:
            if action not in calls:
                raise TemplateError(f"A local region does not implement {action}")
            with self.lock:
                result = calls[action](form)
            status, answer = "200 OK", {f"{action}Response": {f"{action}Result": result}}
        except TemplateError as error:
            refusal = {"Type": "Sender", "Code": "ValidationError", "Message": str(error)}
            status, answer = "400 Bad Request", {"ErrorResponse": {"Error": refusal}}
        content = _xml(answer).encode()
        headers = [("Content-Type", "text/xml"), ("Content-Length", str(len(content)))]
        start_response(status, headers)
        return [content]

    def _publish(self):
        with self.lock:
            deployed.write(self.file, self.stacks.values(), self.keys_of)

    def _find(self, name: str) -> Stack | None:
        """Only its id finds a deleted stack."""
        for stack in self.stacks.values():
            if name == stack.id or (name == stack.name and stack.status != "DELETE_COMPLETE"):
                return stack
        return None

    def _named(self, form) -> Stack:
        if stack := self._find(form["StackName"]):
            return stack
        raise TemplateError(f"Stack with id {form['StackName']} does not exist")

    def _create(self, form):
        if self._find(form["StackName"]):
            raise TemplateError(f"Stack [{form['StackName']}] already exists")
        stack = Stack(self.aws, form["StackName"], self._publish)
        template = _template(stack, form)
        self.stacks[stack.id] = stack
        stack.deploy(template)
        return {"StackId": stack.id}

    def _update(self, form):
        stack = self._named(form)
        if stack.status not in CAN_BE_UPDATED:
            raise TemplateError(f"Stack is in {stack.status} state and can not be updated.")
        template, before = _template(stack, form), stack.template
        if (template.body, template.parameters) == (before.body, before.parameters):
            raise TemplateError("No updates are to be performed.")
        stack.deploy(template)
        return {"StackId": stack.id}

    def _delete(self, form):
        if stack := self._find(form["StackName"]):
            if stack.status.endswith("_IN_PROGRESS"):
                raise TemplateError(f"Stack cannot be deleted while in status {stack.status}")
            stack.delete()
        return {}

    def _describe(self, form):
        stack = self._named(form)
        # The status first: the thread sets it last.
        status, template = stack.status, stack.template
        shown = template.parameters | dict.fromkeys(template.secret, "****")
        described = {
            "StackId": stack.id,
            "StackName": stack.name,
            "StackStatus": status,
            "Parameters": [{"ParameterKey": k, "ParameterValue": v} for k, v in shown.items()],
            "Outputs": [{"OutputKey": k, "OutputValue": v} for k, v in stack.outputs.items()],
        }
        return {"Stacks": [described]}

    def _events(self, form):
        """A page begins at a number of older events, which new events do not change."""
        events = self._named(form).events
        begin = len(events) - int(form.get("NextToken", len(events)))
        older = len(events) - begin - EVENTS_PER_PAGE
        page = {"StackEvents": events[begin : begin + EVENTS_PER_PAGE]}
        return page | ({"NextToken": older} if older > 0 else {})


def _read_body(stack: Stack, form: dict[str, str]) -> str:
    if form.get("UsePreviousTemplate") == "true":
        return stack.template.body
    if "TemplateBody" in form:
        if len(form["TemplateBody"].encode()) > MAX_TEMPLATE_BYTES:
            raise TemplateError(f"templateBody must have at most {MAX_TEMPLATE_BYTES} bytes")
        return form["TemplateBody"]

    if not (url := TEMPLATE_URL.fullmatch(form["TemplateURL"])):
        raise TemplateError("TemplateURL must name an object in S3")
    try:
        return stack.aws["s3"].get_object(Bucket=url[1], Key=url[2])["Body"].read().decode()
    except ClientError as error:
        raise TemplateError(f"S3 error: {error}") from error


def _template(stack: Stack, form: dict[str, str]):
    body, parameters = _read_body(stack, form), {}
    for number in itertools.count(1):
        prefix = f"Parameters.member.{number}."
        if not (key := form.get(prefix + "ParameterKey")):
            break
        if form.get(prefix + "UsePreviousValue") != "true":
            parameters[key] = form.get(prefix + "ParameterValue", "")
        elif stack.template and key in stack.template.parameters:
            parameters[key] = stack.template.parameters[key]
        else:
            raise TemplateError(f"Invalid input for parameter key {key}: no previous value")
    template = stack.read(body, parameters)
    given = {value for key, value in form.items() if key.startswith("Capabilities.")}
    has_roles = any(one["Type"].startswith("AWS::IAM::") for one in template.resources.values())
    if has_roles and "CAPABILITY_IAM" not in given:
        raise TemplateError("Requires capabilities : [CAPABILITY_IAM]")
    return template


def _xml(value) -> str:
    if isinstance(value, dict):
        return "".join(f"<{name}>{_xml(inner)}</{name}>" for name, inner in value.items())
    if isinstance(value, list):
        return "".join(f"<member>{_xml(inner)}</member>" for inner in value)
    return escape(str(value))
