"""Compares two OpenAPI documents with oasdiff."""

import json
import re
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

from names import Break, Json, Name, Names

OASDIFF = "build/components/bin/oasdiff"
# The routes use their services only when they are called.
PRINT_DOCUMENT = """
import { buildOpenApi } from "./service/http/openapi.ts";
import { createRoutes } from "./service/http/routes.ts";
console.log(JSON.stringify(buildOpenApi(createRoutes({}))));
"""
# oasdiff accepts these changes, but a script or a generated client would notice them.
ALSO_BREAKING = (
    r"api-(operation-id|tag)-removed|optional-response-header-removed"
    r"|request-.*-default-value-(changed|removed)"
    r"|response-(optional-property|.*-enum-value)-removed"
)
# Clients must expect new states and codes.
ADDITIONS = r"response-.*-enum-value-added"
INFO_LEVEL = 1


def generate_document() -> Json:
    command = ["node", "--input-type=module", "--eval", PRINT_DOCUMENT]
    return json.loads(subprocess.check_output(command, cwd="web"))


def read_error_codes(document: Json) -> Names:
    """The document has the codes only in descriptions, which oasdiff ignores."""
    names: Names = {}
    for status, response in document["components"]["responses"].items():
        for code in response["description"].split("Its codes are: ")[1].strip(".").split(", "):
            name = names.setdefault(f"the API's error code `{code}`", Name())
            name.promises.append(f"comes with the status {status.removeprefix('Error')}")
    return names


def find_breaks(released: Json, current: Json) -> Iterator[Break]:
    with tempfile.TemporaryDirectory() as directory:
        files = [Path(directory, "released.json"), Path(directory, "current.json")]
        for file, document in zip(files, (released, current), strict=True):
            file.write_text(json.dumps(move_webhooks_to_paths(document)))
        output = subprocess.check_output([OASDIFF, "changelog", "--format=json", *files])

    for change in json.loads(output):
        is_breaking = change["level"] > INFO_LEVEL or re.fullmatch(ALSO_BREAKING, change["id"])
        if is_breaking and not re.fullmatch(ADDITIONS, change["id"]):
            yield Break(name_subject(change), f"has changed: {change['text']}")


def move_webhooks_to_paths(document: Json) -> Json:
    """A webhook's body is something that programs read, so it follows the rules for a response."""
    paths = dict(document["paths"])
    for name, webhook in document.get("webhooks", {}).items():
        response = {"description": name, "content": webhook["post"]["requestBody"]["content"]}
        paths[f"/webhooks/{name}"] = {"post": {"responses": {"200": response}}}
    return document | {"paths": paths, "webhooks": {}}


def name_subject(change: Json) -> str:
    """Names the route, and the property or parameter if the change concerns only one."""
    if "path" not in change:
        return "`openapi.json`"
    route = f"`{change['operation']} {change['path']}`"
    if change["path"].startswith("/webhooks/"):
        route = f"the webhook `{change['path'].removeprefix('/webhooks/')}`"

    named = r"(?:property|parameter) `([^`]+)`|`([^` ]+)` (?:request|response)(?:'s)? property"
    field = re.search(named, change["text"])
    if not field:
        return route
    steps = re.findall(r"(?:^|/)(\w+)(?=/|$)", field[1] or field[2])
    keys = [step for step in steps if step != "items"] or steps
    return f"`{keys[-1]}` of {route}" if keys else route
