"""A pinned store: the files that a stopped region keeps, and the answers of its release."""

import hashlib
import io
import json
import os
import subprocess
import sys
import tarfile
import warnings
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from client import LIMIT_S, Client
from common import HERE, note, until
from questions import ask

PINNED = Path(__file__).resolve().parent / "pinned"
STATE = "state.tar.xz"
ANSWERS = "answers.json"
SNAPSHOT = "snapshot.jsonl"
PYTHON = "python-version"
FUNCTION = "corner"
# The local S3 keeps ETags and metadata in extended attributes, which GNU tar names like this.
ATTRIBUTE = "SCHILY.xattr."
PACK = HERE / "pipeline/python/archives/pack.py"


@dataclass
class Entry:
    name: str
    # A directory has none.
    content: bytes | None
    attributes: dict[str, bytes]
    modified_unix_s: float


def write_state(entries: list[Entry], archive: Path) -> None:
    with tarfile.open(archive, "w:xz") as tar:
        for entry in entries:
            member = tarfile.TarInfo(entry.name)
            member.type = tarfile.DIRTYPE if entry.content is None else tarfile.REGTYPE
            member.mode = 0o700 if entry.content is None else 0o600
            member.size = len(entry.content or b"")
            member.mtime = entry.modified_unix_s
            member.pax_headers = {
                ATTRIBUTE + name: value.decode(errors="surrogateescape")
                for name, value in entry.attributes.items()
            }
            tar.addfile(member, io.BytesIO(entry.content or b""))


def unpack_state(archive: Path, state: Path) -> None:
    with tarfile.open(archive) as tar:
        tar.extractall(state, filter="data")
        for member in tar:
            for header, value in member.pax_headers.items():
                if header.startswith(ATTRIBUTE):
                    name = header.removeprefix(ATTRIBUTE)
                    os.setxattr(state / member.name, name, value.encode(errors="surrogateescape"))


def restore_packages(state: Path, function: Path, python: str) -> bool:
    """Packs the function's packages again, whose 19 MB the store leaves out.

    It unpacks the function's own files into `function`. Returns false if the workers have another
    Python by now, for which the packages cannot be the recorded ones.
    """
    # A note such as SHA256.python can lie beside them.
    archives = [file for file in state.glob("s3/*/functions/*") if not file.suffix]
    packages, code = sorted(archives, key=lambda file: file.stat().st_size)
    with tarfile.open(code) as tar:
        tar.extractall(function, filter="data")

    if python != (HERE / ".python-version").read_text():
        packages.unlink()
        return False

    command = [sys.executable, str(PACK), "packages", str(function)]
    content = Path(
        subprocess.check_output(command, text=True, timeout=LIMIT_S).strip()
    ).read_bytes()
    assert hashlib.sha256(content).hexdigest() == packages.name, "the packages have other bytes"
    packages.write_bytes(content)
    return True


def open_store(client: Client, store: Path, questions: dict[str, Any]) -> Iterator[dict[str, Any]]:
    """Starts a region over the store. Yields the answers about what is kept, then about work."""
    unpack_state(store / STATE, client.region.state)
    function = client.scratch / FUNCTION
    has_packages = restore_packages(client.region.state, function, (store / PYTHON).read_text())

    with ThreadPoolExecutor() as pool:
        started = pool.submit(client.start)
        # The web app runs long before Spark does, so these questions need not wait for that.
        until("the web app runs", lambda: started.done() or client.has_web_app(), LIMIT_S, 0.5)
        if started.done():
            started.result()
        note("asking for what is kept")
        yield ask(client, store, questions["kept"])
        note("waiting for the cluster")
        started.result()

    if not has_packages:
        warnings.warn("the store has another Python; adding its function again", stacklevel=1)
        (function / "requirements.txt").unlink()
        client.run("functions", "add", function, "--replace")
    note("asking the cluster to work")
    # Broadcasts come last, because their tasks would go before those of all other jobs.
    broadcasts = [question for question in questions["work"] if question.startswith("publish ")]
    others = [question for question in questions["work"] if question not in broadcasts]
    yield ask(client, store, others) | ask(client, store, broadcasts)


def read_answers(store: Path) -> dict[str, Any]:
    answers: dict[str, Any] = json.loads((store / ANSWERS).read_text())
    return answers
