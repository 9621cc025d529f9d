"""install.py PINS PREFIX: installs pinned packages from conda-forge, without their dependencies.

It exists to install micromamba, which neither Debian nor PyPI has.
"""

import asyncio
import os
import sys
from pathlib import Path

import rattler


async def install(pins: Path, prefix: Path) -> None:
    # A pin has the package's SHA-256, so no other file matches it.
    specs = [rattler.MatchSpec(pin) for pin in pins.read_text().split()]
    (records,) = await rattler.Gateway().query(
        ["conda-forge"], ["linux-64"], specs, recursive=False
    )
    if len(records) != len(specs):
        sys.exit(f"conda-forge does not have the packages of {pins}")
    await rattler.install(records, prefix, show_progress=False)


asyncio.run(install(Path(sys.argv[1]), Path(sys.argv[2])))
# rattler's threads can crash an interpreter that is shutting down.
os._exit(0)
