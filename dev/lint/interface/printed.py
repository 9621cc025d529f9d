"""Reads docs/reference/json.md, which is written by hand, and compares it with the Rust code."""

import re
from collections.abc import Iterator
from dataclasses import dataclass, field

from names import Name, Names, find_section

# Only here does a `json!` stand for what a command prints.
COMMAND_SOURCES = ("vpctl/src/commands/", "pipeline/transcode/src/bin/")
# An entry that begins like this is a sentence, and lists no keys.
SENTENCE = r"(a list of|the|only) "
REMARK = r"\([^)]*\)|, and where known:|, or a \w+|NAME: \w+|PART: \w+"
# These words begin each of the forms that one command can print.
FORM = r"\ba \w+: |\botherwise: "
OTHER_SPELLING = r'(?ms)^#\[serde\([^]]*rename_all = "(?!snake_case|lowercase)[^]]*\].*?^\}'
RUST_TOKEN = r'(?s)//[^\n]*|"(?:\\.|[^"\\])*"|\'(?:\\.|[^\'\\])\'|\w+|\S'


@dataclass
class Shape:
    """A value with its keys. Its form is "[", "{" or empty, and then a capitalised name if any."""

    form: str = ""
    keys: dict[str, Shape] = field(default_factory=dict)


def read_entries(page: str) -> Iterator[tuple[str, Shape]]:
    """Yields each command or capitalised name with what the page lists for it."""
    for block in re.findall(r"(?ms)^```text\n(.*?)^```", page):
        width = min(len(indent) for indent in re.findall(r"(?m)^ +", block))
        for entry in re.findall(r"(?m)^\S.*(?:\n .*)*", block):
            # A label that does not fit into its column has a line of its own.
            end = width if entry[width - 1] == " " else entry.index("\n")
            first, *others = entry[:end].strip().split(", ")
            labels = [first, *(f"{first.split()[0]} {other}" for other in others)]

            text = entry[end:].strip()
            if re.match(SENTENCE, text):
                continue
            for form in filter(None, re.split(FORM, re.sub(REMARK, "", text))):
                shape = parse_shape(iter(re.findall(r"\w+|[][{}]", form)))
                yield from ((label, shape) for label in labels)


def parse_shape(tokens: Iterator[str], form: str = "") -> Shape:
    shape = Shape(form)
    key = None
    for token in tokens:
        if token in "]}":
            break
        if token in "[{":
            inner = parse_shape(tokens, token)
            if key is None:
                return inner
            shape.keys[key] = inner
        elif token[0].isupper():
            shape.form += token
        else:
            key = token
            shape.keys[key] = Shape()
    return shape


def walk(shape: Shape, path: str = "") -> Iterator[tuple[str, Shape]]:
    yield path, shape
    for key, inner in shape.keys.items():
        yield from walk(inner, f"{path}.{key}".removeprefix("."))


def read_names(page: str) -> Names:
    """Returns the page's keys, its tables of values and its exit codes."""
    names: Names = {}
    for label, root in read_entries(page):
        for path, shape in walk(root):
            parent = name_key(label, path.rpartition(".")[0]) if path else ""
            names[name_key(label, path)] = Name(parent, [f"has the form {describe_form(shape)}"])

    for subject, values in read_values(page):
        names[subject] = Name(promises=[f"has the value {value}" for value in values])
    for code in re.findall(r"(?m)^\| (\d+) \|", find_section(page, "Exit codes")):
        names[f"the exit code `{code}`"] = Name()
    return names


def read_values(page: str) -> Iterator[tuple[str, list[str]]]:
    in_table = re.findall(r"(?m)^\| ([^|]*`\w+`) \| (.*) \|$", page)
    in_prose = re.findall(r"(A\s\w+'s\s`\w+`)\sis\s(`[^.]*)\.", page)
    for key, values in in_table + in_prose:
        yield f"{' '.join(key.lower().split())} in JSON", re.findall(r"`(\w+)`", values)


def name_key(label: str, path: str) -> str:
    return f"the JSON key `{path}` of `{label}`" if path else f"the JSON of `{label}`"


def describe_form(shape: Shape) -> str:
    closing = {"[": "]", "{": "}"}.get(shape.form[:1], "")
    return shape.form + closing or "of a plain value"


def find_mismatches(page: str, sources: dict[str, str]) -> Iterator[str]:
    """Yields what the page lists, but no type or `json!` in the sources, which are by path, has."""
    # A type that serde spells in another way has none of the listed names.
    code = re.sub(OTHER_SPELLING, "", "\n".join(sources.values()))
    # An unrelated type could have the same single key, and would then hide its renaming.
    objects = [keys for keys in (*find_structs(code), *find_messages(code)) if len(keys) > 1]
    for path, source in sources.items():
        if path.startswith(COMMAND_SOURCES):
            objects += find_literals(source)

    for label, root in read_entries(page):
        for path, shape in walk(root):
            keys = set(shape.keys)
            if keys and keys not in objects:
                closest = min(objects, key=lambda other: len(other ^ keys) - len(other & keys))
                yield (
                    f"No struct or json! has exactly the keys of {name_key(label, path)}. The "
                    f"closest lacks {sorted(keys - closest)}, and adds {sorted(closest - keys)}."
                )

    enums = list(find_enums(code))
    for subject, values in read_values(page):
        if not any(set(values) <= variants for variants in enums):
            yield f"No enum has all the values of {subject}."


def find_literals(source: str) -> Iterator[set[str]]:
    """Yields the keys of each object in a `json!`. Elsewhere, no colon follows a Rust string."""
    tokens = re.findall(RUST_TOKEN, source)
    open_objects: list[set[str]] = []
    for token, following in zip(tokens, [*tokens[1:], ""], strict=True):
        if token == "{":
            open_objects.append(set())
        elif token == "}" and open_objects and (keys := open_objects.pop()):
            yield keys
        elif token.startswith('"') and following == ":" and open_objects:
            open_objects[-1].add(token.strip('"'))


def find_structs(code: str) -> Iterator[set[str]]:
    """Yields the keys that serde writes for each struct."""
    pattern = r"(?ms)^#\[derive\([^)]*\bSerialize\b[^{;]*?^(?:pub\S* )?struct (\w+)[^;{]*\{(.*?)^\}"
    structs = re.findall(pattern, code)

    def list_keys(body: str) -> list[set[str]]:
        """Returns several candidates if several structs have the name of a flattened one."""
        candidates: list[set[str]] = [set()]
        fields = re.findall(r"(?ms)(.*?)^    (?:pub\S* )?(?:r#)?(\w+): ([^\n]*)", body)
        for attributes, key, field_type in fields:
            serde = " ".join(re.findall(r"(?s)#\[serde\((.*?)\)\]", attributes))
            if re.search(r"\bskip(_serializing)?\b", serde):
                continue

            renamed = re.search(r'rename = "(\w+)"', serde)
            additions = [{renamed[1] if renamed else key}]
            if "flatten" in serde:
                words = re.findall(r"\w+", field_type)
                parts = [text for name, text in structs if name in words and text != body]
                additions = [keys for part in parts for keys in list_keys(part)]
            candidates = [keys | more for keys in candidates for more in additions]
        return candidates

    for _, body in structs:
        yield from list_keys(body)


def find_messages(code: str) -> Iterator[set[str]]:
    for body in re.findall(r"(?m)^message \w+ \{([^}]*)", code):
        yield set(re.findall(r"(\w+) = \d+;", body))


def find_enums(code: str) -> Iterator[set[str]]:
    """Yields the variants of each enum in snake case."""
    for body in re.findall(r"(?ms)^(?:pub\S* )?enum \w+ \{(.*?)^\}", code):
        variants = re.findall(r"(?m)^    ([A-Z]\w*)", body)
        yield {re.sub(r"\B([A-Z])", r"_\1", variant).lower() for variant in variants}
