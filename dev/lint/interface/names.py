"""Describes the names that users rely on, and finds the changes that break them."""

import re
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any

type Json = Any

LOWER_BOUNDS = ("minimum", "exclusiveMinimum", "minLength", "minItems")
UPPER_BOUNDS = ("maximum", "exclusiveMaximum", "maxLength", "maxItems")


@dataclass
class Name:
    """A later release may add promises and drop demands, but not the reverse."""

    parent: str = ""
    promises: list[str] = field(default_factory=list)
    demands: dict[str, Json] = field(default_factory=dict)


# A key is a phrase such as "the option `vpctl drain --wait`". A step must quote its code spans.
type Names = dict[str, Name]


@dataclass(frozen=True)
class Break:
    subject: str
    change: str


def find_breaks(released: Names, current: Names) -> Iterator[Break]:
    for subject, old in released.items():
        if new := current.get(subject):
            yield from (Break(subject, change) for change in compare(old, new))
        # What has gone with its parent needs no step of its own.
        elif not old.parent or old.parent in current:
            yield Break(subject, "is gone from the code or from the manual")

    for subject, new in current.items():
        if subject not in released and new.parent in released and "required" in new.demands:
            yield Break(subject, "is new and required")


def compare(old: Name, new: Name) -> Iterator[str]:
    yield from (f"no longer {promise}" for promise in old.promises if promise not in new.promises)

    for keyword, bound in new.demands.items():
        if keyword not in old.demands or is_stricter(keyword, old.demands[keyword], bound):
            yield "is now required" if keyword == "required" else f"now has the {keyword} {bound}"


def is_stricter(keyword: str, old: Json, new: Json) -> bool:
    if keyword in LOWER_BOUNDS:
        return bool(new > old)
    if keyword in UPPER_BOUNDS:
        return bool(new < old)
    return bool(new != old)


def read_commands(pages: str) -> Names:
    """Reads the pages that docs/generator/src/cli.rs has rendered."""
    names: Names = {}
    for command, section in re.findall(r"(?ms)^###? (vp[^\n]*)\n(.*?)(?=^##|\Z)", pages):
        words = command.split()
        parent = ""
        # A command that only groups others has no section.
        for count in range(1, len(words) + 1):
            subject = f"the command `{' '.join(words[:count])}`"
            names.setdefault(subject, Name(parent))
            parent = subject

        position = 0
        for syntax, text in re.findall(r"(?m)^- `([^`]+)`(.*)", section):
            name = describe_argument(syntax, text)
            name.parent = parent
            if option := re.search(r"--[\w-]+", syntax):
                names[f"the option `{command} {option[0]}`"] = name
            else:
                # Scripts depend on an argument's position, and not on its placeholder.
                position += 1
                names[f"argument {position} of `{command}`"] = name
    return names


def describe_argument(syntax: str, text: str) -> Name:
    name = Name()
    is_option = syntax.startswith("-")
    if "[required]" in text or not (is_option or syntax.startswith("[")):
        name.demands["required"] = True

    if short := re.match(r"(-\w),", syntax):
        name.promises.append(f"has the short form {short[1]}")
    if "..." in syntax or "repeated" in text:
        name.promises.append("can be repeated")
    for kind, value in re.findall(r"\[(default|env): ([^]]*)\]", text):
        name.promises.append(f"has the default {value}" if kind == "default" else f"reads {value}")

    if is_option and not re.search(r"--[\w-]+ ", syntax):
        name.promises.append("is a flag")
    elif choices := re.search(r" \(`([^()]*)`\)(?: \[[^]]*\])*$", text):
        name.promises += [f"takes the value {value}" for value in choices[1].split("`, `")]
    else:
        name.promises.append("takes any value")
    return name


def read_shipped_recipes(page: str) -> Names:
    rows = re.findall(r"(?m)^\| `(.+?)` \|.*\| `(.*)` \|$", find_section(page, "Shipped recipes"))
    return {
        f"the recipe `{recipe}`": Name(promises=[f"makes {name}" for name in files.split("`, `")])
        for recipe, files in rows
    }


def find_section(page: str, title: str) -> str:
    """Returns the text under a heading of any level, or nothing if there is no such heading."""
    section = re.search(rf"(?ms)^(#+) {re.escape(title)}\n(.*?)(?=^(?!\1#)#+ |\Z)", page)
    return section[2] if section else ""


def read_schema(file: str, root: Json) -> Names:
    """Lists the keys of a file from its JSON Schema, as paths such as `outputs.hls.heights`."""
    names: Names = {}

    def add(path: str, parent: str) -> str:
        subject = f"the key `{path}` of {file}"
        names.setdefault(subject, Name(parent))
        return subject

    def visit(schema: Json, path: str, subject: str, prefix: str = "") -> None:
        if not isinstance(schema, dict):
            return
        properties = schema.get("properties", {})
        if kind := properties.get("kind", {}).get("const"):
            path = f"{path}.{kind}"
            subject = add(path, subject)
        describe_value(schema, names[subject], prefix)

        if reference := schema.get("$ref"):
            visit(root["$defs"][reference.removeprefix("#/$defs/")], path, subject, prefix)
        for alternative in schema.get("anyOf", []) + schema.get("oneOf", []):
            visit(alternative, path, subject, prefix)
        visit(schema.get("items"), path, subject, "a list with ")

        children = properties | {"NAME": schema.get("additionalProperties")}
        for key, child in children.items():
            if child in (None, False):
                continue
            child_path = f"{path}.{key}".removeprefix(".")
            child_subject = add(child_path, subject)
            if key in schema.get("required", []):
                names[child_subject].demands["required"] = True
            visit(child, child_path, child_subject)

    names[file] = Name()
    visit(root, "", file)
    for name in names.values():
        name.promises = sorted(set(name.promises))
    return names


def describe_value(schema: Json, name: Name, prefix: str) -> None:
    """Adds what the schema says about the value itself, or with a prefix about a list's items."""
    if values := schema.get("enum", [schema["const"]] if "const" in schema else []):
        name.promises += [f"takes {prefix}the value {value}" for value in values]
    else:
        declared = schema.get("type", [])
        types = {declared} if isinstance(declared, str) else set(declared)
        # Every integer is a number, so a key that begins to take fractions breaks nothing.
        types |= {"integer"} if "number" in types else set()
        name.promises += [f"takes {prefix}any {type_name}" for type_name in types]

    name.promises += describe_default("the default", schema.get("default"))
    for keyword in (*LOWER_BOUNDS, *UPPER_BOUNDS, "pattern"):
        if keyword in schema:
            name.demands[keyword] = schema[keyword]


def describe_default(label: str, value: Json) -> Iterator[str]:
    """Takes a mapping key by key, so that a new key does not change its default."""
    if isinstance(value, dict):
        for key, item in value.items():
            yield from describe_default(f"{label} {key}", item)
    elif value is not None:
        yield f"has {label} {value!r}"
