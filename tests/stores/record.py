"""Fills a region of a release, and pins what it has stored in a new directory of pinned/.

The expected answers are those that the same release gives when it is started over that directory.
"""

import argparse
import json
import os
import re
import shutil
import socket
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from client import Client, prepare_region
from common import HERE, note
from examples import OWNER, PASSWORD, Examples
from store import ANSWERS, PINNED, PYTHON, SNAPSHOT, STATE, Entry, open_store, write_state

MAX_BYTES = 1_000_000
# Keys are left out, and so is what names this computer or its user. A new cluster replaces all of
# it, apart from the logs, which expire within two weeks.
LEFT_OUT = r"logs/|trust/|templates/|snapshots/|web/(session-key|tokens/|users/{user}\.json)"


def read_entry(path: Path, state: Path) -> Entry:
    content = None if path.is_dir() else path.read_bytes()
    attributes = {
        name: os.getxattr(path, name) for name in os.listxattr(path) if name.startswith("user.")
    }
    return Entry(str(path.relative_to(state)), content, attributes, path.stat().st_mtime)


def read_objects(state: Path, environment: dict[str, str]) -> Iterator[Entry]:
    left_out = re.compile(LEFT_OUT.format(user=re.escape(environment["VP_WEB_USER"])))
    for bucket in sorted((state / "s3").iterdir()):
        entry = read_entry(bucket, state)
        # An access control list names the bucket's owner by the region's key.
        key = environment["AWS_ACCESS_KEY_ID"].encode()
        for name, value in entry.attributes.items():
            entry.attributes[name] = value.replace(key, PASSWORD.encode())
        yield entry

        for file in sorted(filter(Path.is_file, bucket.rglob("*"))):
            name = str(file.relative_to(bucket))
            if name.startswith(".") or left_out.match(name):
                continue
            entry = read_entry(file, state)
            if name.startswith("functions/") and file.stat().st_size > MAX_BYTES:
                entry.content = b""
            yield entry


def read_description(state: Path) -> Entry:
    """Returns `region.json` without this region's user, secrets and processes."""
    entry = read_entry(state / "region.json", state)
    description = json.loads(entry.content or b"")
    secrets = [name for name in description if "password" in name or "access_key" in name]
    description |= dict.fromkeys(secrets, PASSWORD) | {"first_user": OWNER, "services": {}}
    entry.content = json.dumps(description).encode()
    return entry


def list_private_texts(client: Client, checkout: Path) -> list[str]:
    environment = client.region.environment
    secrets = [value for name, value in environment.items() if re.search("PASSWORD|_KEY", name)]
    paths = [f"{path}/" for path in (tempfile.gettempdir(), checkout, HERE, Path.home())]
    names = [f'"{name}"' for name in (environment["VP_WEB_USER"], socket.gethostname())]
    return [*secrets, *paths, *names, "PRIVATE KEY"]


def refuse_private(name: str, content: bytes, private_texts: list[str]) -> None:
    for text in private_texts:
        if text.encode() in content:
            sys.exit(f"{name} would publish {text}")


def record(checkout: Path, store: Path) -> None:
    with prepare_region(checkout) as client:
        note("starting an empty region")
        client.start()
        private_texts = list_private_texts(client, checkout)
        examples = Examples(client, checkout, store)
        examples.add_all()
        client.run("dev", "stop")

        state = client.region.state
        entries = [read_entry(state / "vp-region", state), read_description(state)]
        entries += read_objects(state, client.region.environment)
        for entry in entries:
            content = b" ".join([entry.content or b"", *entry.attributes.values()])
            refuse_private(entry.name, content, private_texts)
        write_state(entries, store / STATE)
    shutil.copy(checkout / ".python-version", store / PYTHON)

    note("starting the release over its store")
    with prepare_region(checkout) as client:
        kept, work = open_store(client, store, examples.questions)
    check_refusals(kept | work, examples.refusals)

    commit = subprocess.check_output(["git", "-C", checkout, "rev-parse", "HEAD"], text=True)
    answers = {"commit": commit.strip(), "kept": kept, "work": work}
    (store / ANSWERS).write_text(json.dumps(answers, indent=1, ensure_ascii=False) + "\n")
    for name in (ANSWERS, SNAPSHOT):
        refuse_private(name, (store / name).read_bytes(), private_texts)

    size = sum(file.stat().st_size for file in store.iterdir())
    if size > MAX_BYTES:
        sys.exit(f"the store has {size} bytes, but may have only {MAX_BYTES}")
    note(f"recorded {len(entries)} entries and {len(kept | work)} answers in {size} bytes")


def check_refusals(answers: dict[str, Any], refusals: set[str]) -> None:
    """Otherwise a mistake in a question would be pinned as the right answer."""
    for question, answer in answers.items():
        is_refused = isinstance(answer, dict) and "refused" in answer
        if is_refused != (question in refusals):
            sys.exit(f"the release has answered `{question}` with {answer}")


def main() -> None:
    parser = argparse.ArgumentParser(prog="tests/stores/record", description=__doc__)
    parser.add_argument("checkout", type=Path, help="a clone of the release, after `make build`")
    parser.add_argument("version", type=int, help="the release's apply version")
    arguments = parser.parse_args()

    store = PINNED / str(arguments.version)
    if store.exists():
        sys.exit(f"{store} exists, and users may have such a store, so it must not change")
    with tempfile.TemporaryDirectory() as temporary:
        record(arguments.checkout.resolve(), Path(temporary))
        shutil.copytree(temporary, store)


if __name__ == "__main__":
    main()
