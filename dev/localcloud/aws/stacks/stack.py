"""One stack. An operation runs in a thread, reports events, and is rolled back if it fails.

A test injects faults with files in the region's state directory, where the launcher runs:

- `fail-RESOURCE` makes the creation of that resource fail, and contains the reason.
- `hold-deletions` delays every deletion while it exists, as Lambda's network interfaces do on AWS.
"""

import datetime
import pathlib
import threading
import time
import uuid
from collections.abc import Callable

from .resources import ACCOUNT, TYPES, Aws, Resource, ResourceError
from .template import Template, TemplateError

STACK = "AWS::CloudFormation::Stack"


def _inject_fault(operation: str, resource: Resource) -> None:
    failure = pathlib.Path(f"fail-{resource.name}")
    if operation == "CREATE" and failure.exists():
        raise ResourceError(failure.read_text())
    while operation == "DELETE" and pathlib.Path("hold-deletions").exists():
        time.sleep(0.1)


class Stack:
    def __init__(self, aws: Aws, name: str, on_change: Callable[[], None]):
        """`on_change` is called when an operation has changed the resources."""
        self.aws, self.name, self.on_change = aws, name, on_change
        self.id = f"arn:aws:cloudformation:{aws.region}:{ACCOUNT}:stack/{name}/{uuid.uuid4()}"
        self.status = "REVIEW_IN_PROGRESS"
        self.template: Template | None = None
        # In the order of their creation.
        self.resources: dict[str, Resource] = {}
        self.outputs: dict[str, str] = {}
        # The newest first.
        self.events: list[dict[str, str]] = []

    def read(self, body: str, parameters: dict[str, str]) -> Template:
        pseudo = {"AccountId": ACCOUNT, "Region": self.aws.region, "StackName": self.name}
        template = Template(body, parameters, {f"AWS::{key}": pseudo[key] for key in pseudo})
        if unknown := sorted({one["Type"] for one in template.resources.values()} - TYPES.keys()):
            raise TemplateError(f"Template format error: Unrecognized resource types: {unknown}")
        return template

    def deploy(self, template: Template) -> None:
        """Begins the creation or an update."""
        before, self.template = self.template, template
        self._set_status("UPDATE_IN_PROGRESS" if before else "CREATE_IN_PROGRESS")
        threading.Thread(target=self._deploy, args=(before,), daemon=True).start()

    def delete(self) -> None:
        """Begins the deletion."""
        self._set_status("DELETE_IN_PROGRESS")
        threading.Thread(target=self._delete, daemon=True).start()

    def _deploy(self, before: Template | None) -> None:
        operation = "UPDATE" if before else "CREATE"
        if not self._apply(self.template):
            operation = "UPDATE_ROLLBACK" if before else "ROLLBACK"
            self._set_status(f"{operation}_IN_PROGRESS")
            if before:
                self.template = before
                if not self._apply(before):
                    return self._finish("UPDATE_ROLLBACK_FAILED")
        if before:
            self._set_status(f"{operation}_COMPLETE_CLEANUP_IN_PROGRESS")
        is_empty = operation == "ROLLBACK"
        # As on AWS, a resource that cannot be deleted here is forgotten, and only an event tells.
        self._remove(self.resources.keys() - ({} if is_empty else self.template.resources))
        self.outputs = {} if is_empty else self.template.outputs(self._look_up)
        self._finish(f"{operation}_COMPLETE")

    def _delete(self) -> None:
        declared = self.template.resources
        kept = {name for name in declared if "Retain" in declared[name].get("DeletionPolicy", "")}
        is_done = self._remove(self.resources.keys() - kept)
        self.resources = {}
        self._finish("DELETE_COMPLETE" if is_done else "DELETE_FAILED")

    def _apply(self, template: Template) -> bool:
        """Creates and updates resources, until one fails."""
        for name in template.order:
            declared = template.resources[name]
            kind = declared["Type"]
            properties = template.evaluate(declared.get("Properties", {}), self._look_up)
            resource = self.resources.get(name)
            if resource is None:
                resource = TYPES[kind](self.aws, name, kind, properties)
                if not self._run("CREATE", resource, resource.create):
                    return False
                self.resources[name] = resource
            elif properties != resource.properties:
                before, resource.properties = resource.properties, properties
                if not self._run("UPDATE", resource, resource.update):
                    resource.properties = before
                    return False
        return True

    def _remove(self, names: set[str]) -> bool:
        removed = [self.resources.pop(name) for name in list(self.resources)[::-1] if name in names]
        return all([self._run("DELETE", resource, resource.delete) for resource in removed])

    def _run(self, operation: str, resource: Resource, call: Callable) -> bool:
        self._record(resource.name, resource.kind, f"{operation}_IN_PROGRESS")
        try:
            _inject_fault(operation, resource)
            resource.attributes |= call() or {}
        except Exception as error:  # also a bug of moto, or the stack would be busy for ever
            self._record(resource.name, resource.kind, f"{operation}_FAILED", str(error))
            return False
        self._record(resource.name, resource.kind, f"{operation}_COMPLETE")
        return True

    def _look_up(self, name: str, attribute: str) -> str:
        resource = self.resources[name]
        if (resource.kind, attribute) == ("AWS::EC2::EIP", "Ref"):
            return self._private_address(resource)
        return resource.attributes[attribute]

    def _private_address(self, public: Resource) -> str:
        """A local region has no public addresses. Its operator reaches the private ones."""
        (association,) = self.find("AWS::EC2::EIPAssociation", AllocationId=public.id)
        interface = association.properties["NetworkInterfaceId"]
        (found,) = (one for one in self.resources.values() if one.id == interface)
        return found.properties["PrivateIpAddress"]

    def find(self, kind: str, **properties: str) -> list[Resource]:
        """The resources of this type that have these properties."""
        of_kind = (one for one in list(self.resources.values()) if one.kind == kind)
        return [one for one in of_kind if one.select(*properties) == properties]

    def find_by_id(self, kind: str) -> dict[str, Resource]:
        """The resources of this type, by the value of their `Ref`."""
        return {resource.id: resource for resource in self.find(kind)}

    def list_ingress(self, group: str) -> list[dict]:
        """The rules of a security group. One with a prefix list becomes a rule for each entry."""
        separate = self.find("AWS::EC2::SecurityGroupIngress", GroupId=group)
        declared = [rule.properties for rule in separate]
        if resource := self.find_by_id("AWS::EC2::SecurityGroup").get(group):
            declared += resource.properties.get("SecurityGroupIngress", [])

        prefix_lists = self.find_by_id("AWS::EC2::PrefixList")
        rules = []
        for rule in declared:
            if "SourcePrefixListId" not in rule:
                rules.append(rule)
            elif source := prefix_lists.get(rule["SourcePrefixListId"]):
                entries = source.properties["Entries"]
                rules += [rule | {"CidrIp": entry["Cidr"]} for entry in entries]
        return rules

    def _finish(self, status: str) -> None:
        self.on_change()
        self._set_status(status)

    def _set_status(self, status: str) -> None:
        self._record(self.name, STACK, status)
        self.status = status

    def _record(self, name: str, kind: str, status: str, reason: str = "") -> None:
        event = {
            "EventId": str(uuid.uuid4()),
            "Timestamp": datetime.datetime.now(datetime.UTC).strftime("%Y-%m-%dT%H:%M:%S.%fZ"),
            "LogicalResourceId": name,
            "ResourceType": kind,
            "ResourceStatus": status,
            "ResourceStatusReason": reason,
        }
        self.events = [event, *self.events]
