"""Reads a template, and evaluates its conditions and intrinsic functions."""

import base64
import graphlib
import re
from typing import Any

import yaml

NO_VALUE = object()
_VARIABLE = re.compile(r"\$\{([^}!]+)\}")


class TemplateError(Exception):
    """CloudFormation would refuse the template or its parameters."""


class _Loader(yaml.CSafeLoader):
    """Reads `!Ref A` as `{Ref: A}`."""


def _construct(loader: _Loader, name: str, node: yaml.Node) -> dict:
    if isinstance(node, yaml.ScalarNode):
        value = node.value.split(".", 1) if name == "GetAtt" else node.value
    elif isinstance(node, yaml.SequenceNode):
        value = loader.construct_sequence(node, deep=True)
    else:
        value = loader.construct_mapping(node, deep=True)
    return {name if name in ("Ref", "Condition") else f"Fn::{name}": value}


_Loader.add_multi_constructor("!", _construct)


class Template:
    """A template with values for its parameters."""

    def __init__(self, body: str, given: dict[str, str], pseudo: dict[str, str]):
        self.body = body
        try:
            self.content = yaml.load(body, _Loader)
        except yaml.YAMLError as error:
            raise TemplateError(f"Template format error: {error}") from error
        if "Transform" in self.content or "Fn::ForEach" in body:
            raise TemplateError("A local region refuses transforms, because only AWS can run them")
        declared = self.content.get("Parameters", {})
        if unknown := sorted(given.keys() - declared.keys()):
            raise TemplateError(f"Parameters: {unknown} do not exist in the template")
        self.parameters = {}
        for name, rule in declared.items():
            if name not in given and "Default" not in rule:
                raise TemplateError(f"Parameters: [{name}] must have values")
            value = self.parameters[name] = str(given.get(name, rule.get("Default")))
            if value not in rule.get("AllowedValues", [value]) or len(value) > 4096:
                raise TemplateError(f"Parameter '{name}' has a value that is not allowed")
        self.secret = {name for name, rule in declared.items() if rule.get("NoEcho")}
        self.values = self.parameters | pseudo | {"AWS::NoValue": NO_VALUE}
        self.resources = self._enabled(self.content["Resources"])
        self.order = self._order()

    def _enabled(self, entries: dict) -> dict:
        return {
            name: entry
            for name, entry in entries.items()
            if "Condition" not in entry or self._holds(entry["Condition"])
        }

    def _holds(self, condition: str) -> bool:
        return self.evaluate(self.content["Conditions"][condition], None)

    def _order(self) -> list[str]:
        """Each resource after those that it refers to."""
        graph = {}
        for name, resource in self.resources.items():
            explicit = resource.get("DependsOn", [])
            needs = graph[name] = set([explicit] if isinstance(explicit, str) else explicit)
            parts = [resource.get("Properties"), resource.get("Metadata")]
            self.evaluate(parts, lambda other, _, needs=needs: needs.add(other) or "")
            if missing := sorted(needs - self.resources.keys()):
                raise TemplateError(f"Unresolved resource dependencies {missing} of {name}")
        try:
            return list(graphlib.TopologicalSorter(graph).static_order())
        except graphlib.CycleError as error:
            raise TemplateError(f"Circular dependency between {error.args[1]}") from error

    def outputs(self, look_up) -> dict[str, str]:
        enabled = self._enabled(self.content.get("Outputs", {}))
        return {name: self.evaluate(output["Value"], look_up) for name, output in enabled.items()}

    def evaluate(self, part: Any, look_up) -> Any:
        """`look_up(resource, attribute)` gives the values of resources; `Ref` is an attribute."""

        def value(inner):
            return self.evaluate(inner, look_up)

        def reference(name, attribute="Ref"):
            if not isinstance(name, str):
                raise TemplateError("Template format error: Ref and GetAtt need a literal name")
            return self.values[name] if name in self.values else look_up(name, attribute)

        match part:
            case list():
                return [found for found in map(value, part) if found is not NO_VALUE]
            case {"Ref": name}:
                return reference(name)
            case {"Fn::GetAtt": [name, attribute]}:
                return reference(name, attribute)
            case {"Fn::Sub": str(text)}:
                return _VARIABLE.sub(lambda found: reference(*found[1].split(".", 1)), text)
            case {"Fn::Base64": text}:
                return base64.b64encode(value(text).encode()).decode()
            case {"Fn::If": [condition, yes, no]}:
                return value(yes if self._holds(condition) else no)
            case {"Fn::Equals": [one, other]}:
                return value(one) == value(other)
            case {"Fn::Not": [condition]}:
                return not value(condition)
            case {"Fn::And": conditions}:
                return all(value(conditions))
            case {"Condition": str(name)}:
                return self._holds(name)
            case dict():
                if unknown := [key for key in part if key.startswith("Fn::")]:
                    raise TemplateError(f"A local region does not implement {unknown[0]}")
                pairs = ((key, value(inner)) for key, inner in part.items())
                return {key: found for key, found in pairs if found is not NO_VALUE}
        return part
