#!/usr/bin/env python3
"""Fails if a name of the latest release is gone or has changed, and CHANGELOG.md lacks the step.

Run it in the root of the repository; `make lint SUITES=interface` builds what it needs. The
release's names are recorded beside this file, so it needs neither git's history nor an old build.
"""

import argparse
import json
import os
import re
import subprocess
import sys
from collections.abc import Iterable
from dataclasses import asdict
from pathlib import Path

import api
import printed
from names import (
    Break,
    Name,
    Names,
    find_breaks,
    find_section,
    read_commands,
    read_schema,
    read_shipped_recipes,
)

RELEASED_NAMES = Path("dev/lint/interface/released-names.json")
RELEASED_API = Path("dev/lint/interface/released-openapi.json")
REFERENCE = Path("docs/reference")
SOURCE_DIRECTORIES = (
    "agent coordinator deploy dev/localcloud lib pipeline proto roles vpctl web/service"
).split()
SOURCE_SUFFIXES = (".rs", ".proto", ".py", ".ts", ".yaml", ".j2")
PLACEHOLDER = "WHAT TO DO"


def read_sources() -> dict[str, str]:
    """Returns the product's code by path, without its tests."""
    return {
        str(path): path.read_text().partition("#[cfg(test)]\nmod tests {")[0]
        for directory in SOURCE_DIRECTORIES
        for path in sorted(Path(directory).rglob("*"))
        if path.suffix in SOURCE_SUFFIXES and "tests" not in str(path) and path.is_file()
    }


def read_variables(manual: str, env_example: str, sources: dict[str, str]) -> Names:
    """A variable exists as long as both the manual and the code have it."""
    variable = r"\bVP_[A-Z0-9_]+"
    in_code = {name for source in sources.values() for name in re.findall(variable, source)}
    variables = in_code.intersection(re.findall(variable, manual))

    parser = sources["deploy/src/keys.rs"]
    keys = [key for key in re.findall(r"(?i)aws_\w+", env_example) if f'"{key.lower()}"' in parser]
    subjects = [f"the variable `{name}`" for name in variables]
    subjects += [f"the key `{key}` of .env" for key in keys]
    return {subject: Name() for subject in subjects}


def read_documented_names(sources: dict[str, str]) -> Names:
    commands = "".join(page.read_text() for page in sorted(REFERENCE.glob("cli*.md")))
    pages = [page for page in Path("docs").rglob("*.md") if "internals" not in page.parts]
    manual = "".join(page.read_text() for page in pages)
    return (
        read_commands(commands)
        | read_shipped_recipes((REFERENCE / "recipes.md").read_text())
        | printed.read_names((REFERENCE / "json.md").read_text())
        | read_variables(manual, Path("deploy/env.example").read_text(), sources)
    )


def read_file_keys() -> Names:
    generator = Path(os.environ.get("CARGO_TARGET_DIR", "target"), "debug/vp-docs")
    names: Names = {}
    for file, schema in json.loads(subprocess.check_output([generator, "--schemas"])).items():
        names |= read_schema(file, schema)
    return names


def find_code_spans(text: str) -> list[str]:
    return re.findall(r"`[^`]+`", " ".join(text.split()))


def request_steps(breaks: Iterable[Break], changelog: str, heading: str) -> str:
    """Says what to write for the breaks that have no step under this heading, if there are any."""
    steps = find_section(find_section(changelog, heading), "Upgrade steps")
    # Only the names before the colon count, because the advice names their replacements.
    heads = [
        set(find_code_spans(head))
        for head, advice in re.findall(r"(?m)^- ((?:`[^`]*`|(?!^- )[^`:])*):\s+(?!^- )(.+)", steps)
        if PLACEHOLDER not in advice
    ]

    missing: dict[str, list[str]] = {}
    for change in breaks:
        if not any(head.issuperset(find_code_spans(change.subject)) for head in heads):
            missing.setdefault(change.subject, []).append(change.change)
    if not missing:
        return ""

    problems = [f"{subject} {change}" for subject in missing for change in missing[subject]]
    drafts = [f"- {subject[0].upper()}{subject[1:]}: {PLACEHOLDER}" for subject in missing]
    advice = (
        "These changes break programs that work with the latest release. Undo them, or write\n"
        f"these steps in CHANGELOG.md under '## {heading}' and '### Upgrade steps', with advice\n"
        f"in place of {PLACEHOLDER}. One step may have several names before its colon."
    )
    return "\n\n".join(["\n".join(problems), advice, "\n".join(drafts)])


def choose_heading(changelog: str, recorded_version: str, is_recording: bool) -> str:
    """Returns the heading of the section that must have the steps since the recorded release."""
    releases = re.findall(r"(?m)^## (\d.*)", changelog)
    versions = [release.split()[0] for release in releases]
    if is_recording:
        if versions[1:2] != [recorded_version]:
            sys.exit(f"Record once for each release, when its section follows {recorded_version}.")
        return str(releases[0])

    if versions[:1] != [recorded_version]:
        sys.exit(f"The names are those of {recorded_version}. Run: {sys.argv[0]} --record")
    return "Unreleased"


def record(version: str, names: Names, document: object) -> None:
    """Writes a line for each name, so that the diff shows what a release has changed."""
    lines = [f"{json.dumps(key)}: {json.dumps(asdict(names[key]))}" for key in sorted(names)]
    entries = ",\n".join(lines)
    RELEASED_NAMES.write_text(f'{{"version": "{version}", "names": {{\n{entries}\n}}}}\n')
    RELEASED_API.write_text(json.dumps(document) + "\n")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument(
        "--record",
        action="store_true",
        help="check the steps of the changelog's newest release, and record its names",
    )
    is_recording = parser.parse_args().record

    changelog = Path("CHANGELOG.md").read_text()
    released = json.loads(RELEASED_NAMES.read_text())
    heading = choose_heading(changelog, released["version"], is_recording)

    sources = read_sources()
    document = api.generate_document()
    names = read_documented_names(sources) | read_file_keys() | api.read_error_codes(document)
    released_names = {subject: Name(**name) for subject, name in released["names"].items()}
    breaks = [
        *find_breaks(released_names, names),
        *api.find_breaks(json.loads(RELEASED_API.read_text()), document),
    ]

    page = REFERENCE / "json.md"
    problems = [f"{page}: {text}" for text in printed.find_mismatches(page.read_text(), sources)]
    if request := request_steps(breaks, changelog, heading):
        problems.append(request)
    if problems:
        sys.exit("\n".join(problems))

    if is_recording:
        record(heading.split()[0], names, document)


if __name__ == "__main__":
    main()
