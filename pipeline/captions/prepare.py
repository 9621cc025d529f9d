"""Makes the two archives that `vpctl captions on` uploads, and prints their paths: that of the
speech-to-text runtime, then that of the model.

    prepare.py MODEL [PYTHON]

MODEL is a directory, or a name on Hugging Face. PYTHON is the version that the workers have, by
default that of this machine's /usr/bin/python3. Each archive is made once, and kept in the user's
cache.
"""

import contextlib
import fcntl
import gzip
import hashlib
import os
import shutil
import subprocess
import sys
import tarfile
from collections.abc import Callable
from pathlib import Path

HERE = Path(__file__).resolve().parent
REQUIREMENTS = HERE / "requirements.txt"
CONVERTER = HERE / "convert_model.py"
CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "vp/captions"
OWN_PYTHON = f"{sys.version_info.major}.{sys.version_info.minor}"


def run(*command: str | Path, **variables: str) -> None:
    """Runs a command, and exits silently if it fails, because the command has printed why."""
    if subprocess.run(command, env=os.environ | variables, stdout=sys.stderr).returncode:
        sys.exit(1)


def digest(*parts: str | Path) -> str:
    """Computes a cache key. A path stands for the content of its file."""
    hasher = hashlib.sha256()
    for part in parts:
        if isinstance(part, str):
            hasher.update(part.encode())
        else:
            with part.open("rb") as file:
                hasher.update(hashlib.file_digest(file, "sha256").digest())
    return hasher.hexdigest()[:12]


def build_once(name: str, build: Callable[[Path], object]) -> Path:
    """Returns a file or directory of the cache. `build` creates it if it is missing."""
    path = CACHE / name
    if not path.exists():
        staging = CACHE / f"{name}.new"
        shutil.rmtree(staging, ignore_errors=True)
        staging.mkdir()
        build(staging / name)
        (staging / name).rename(path)
        shutil.rmtree(staging)
    return path


def install(python: str) -> Path:
    """Returns a directory with the packages for this version of Python."""

    def build(directory: Path) -> None:
        print(f"fetching the speech-to-text runtime for Python {python}", file=sys.stderr)
        venv = directory.with_name("venv")
        run(sys.executable, "-m", "venv", venv)
        options = ["--quiet", "--no-deps", "--no-compile", "--require-hashes"]
        options += ["--only-binary", ":all:"]
        target = ("--python-version", python, "--target", directory, "--requirement", REQUIREMENTS)
        run(venv / "bin/pip", "--disable-pip-version-check", "install", *options, *target)

    return build_once(f"packages-{python}-{digest(REQUIREMENTS)}", build)


def pack(directory: Path, archive: Path) -> None:
    """Writes a reproducible archive, so S3 and the workers keep only one copy."""

    def normalize(entry: tarfile.TarInfo) -> tarfile.TarInfo:
        entry.mode = 0o755
        entry.mtime = 0
        entry.uid = 0
        entry.gid = 0
        entry.uname = ""
        entry.gname = ""
        return entry

    with gzip.GzipFile(archive, "wb", compresslevel=1, mtime=0) as file:
        with tarfile.open(fileobj=file, mode="w") as tar:
            tar.add(directory, ".", filter=normalize)


def build_runtime(python: str) -> Path:
    name = f"runtime-{python}-{digest(REQUIREMENTS)}.tar.gz"
    return build_once(name, lambda archive: pack(install(python), archive))


def build_model(model: str) -> Path:
    def build(archive: Path) -> None:
        packages = install(OWN_PYTHON)
        directory = archive.with_name("model")
        print(f"converting the model {model}", file=sys.stderr)
        run(sys.executable, "-B", CONVERTER, model, directory, PYTHONPATH=str(packages))
        pack(directory, archive)

    files = sorted(filter(Path.is_file, Path(model).iterdir())) if Path(model).is_dir() else []
    # A local model is identified by its files, and any other by its name.
    cache_key = digest(REQUIREMENTS, CONVERTER, *(files or [model]))
    return build_once(f"model-{cache_key}.tar.gz", build)


def main(model: str, python: str = "") -> None:
    python = python or Path("/usr/bin/python3").resolve().name.removeprefix("python")
    CACHE.mkdir(parents=True, exist_ok=True)
    with (CACHE / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        model_archive = build_model(model)
        print(build_runtime(python), model_archive, sep="\n")


if __name__ == "__main__":
    with contextlib.suppress(KeyboardInterrupt):
        sys.exit(main(*sys.argv[1:]))
    sys.exit(130)
