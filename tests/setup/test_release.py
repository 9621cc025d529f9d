"""The scripts that decide whether a tag is published, and where."""

import subprocess
from pathlib import Path

import pytest

SCRIPTS = Path(__file__).resolve().parents[2] / ".github"
FILES = {
    "Cargo.toml": '[workspace.package]\nversion = "1.2.0"',
    "web/package.json": '{"version": "1.2.0"}',
    "web/package-lock.json": '{"version": "1.2.0"}',
    "CHANGELOG.md": (
        "## Unreleased\n\n- Later\n\n"
        "## 1.2.0 (2027-03-01)\n\n### Video\n\n- Two\n  lines\n- One\n\n"
        "## 1.1.0 (2027-01-01)\n\n- Earlier\n"
    ),
}


def read_notes(clone: Path, files: dict[str, str]) -> subprocess.CompletedProcess[str]:
    (clone / "web").mkdir()
    for name, text in files.items():
        (clone / name).write_text(text)
    command = [SCRIPTS / "release-notes", "v1.2.0"]
    return subprocess.run(command, cwd=clone, capture_output=True, text=True)


def test_the_notes_are_the_section_of_the_tag(tmp_path: Path):
    assert read_notes(tmp_path, FILES).stdout == "### Video\n\n- Two lines\n- One\n"


@pytest.mark.parametrize("name", FILES)
def test_a_file_with_another_version_stops_the_release(tmp_path: Path, name: str):
    result = read_notes(tmp_path, FILES | {name: FILES[name].replace("1.2.0", "1.1.9")})

    assert result.returncode == 1
    assert name in result.stderr


def push_image(directory: Path, registry: str) -> subprocess.CompletedProcess[str]:
    docker = directory / "docker"
    docker.write_text('#!/bin/sh\necho "$@"\n')
    docker.chmod(0o755)
    environment = {
        "PATH": f"{directory}:/usr/bin",
        "REGISTRY": registry,
        "REGISTRY_USER": "ada",
        "REGISTRY_TOKEN": "secret",
    }
    command = [SCRIPTS / "registry", "push", "1.2.0"]
    return subprocess.run(command, env=environment, capture_output=True, text=True)


def test_the_image_is_pushed_without_the_token_in_a_command_line(tmp_path: Path):
    assert push_image(tmp_path, "example.test/team").stdout.splitlines() == [
        "login --username ada --password-stdin example.test",
        "tag vp example.test/team/vp:1.2.0",
        "push example.test/team/vp:1.2.0",
    ]


@pytest.mark.parametrize("registry", ["", "team", "example.test/Team", "https://example.test"])
def test_a_malformed_registry_gets_no_token(tmp_path: Path, registry: str):
    result = push_image(tmp_path, registry)

    assert result.returncode == 1
    assert result.stdout == ""
