"""Makes the two archives that `vpctl captions on` uploads, and prints their paths: that of the
recognizer, then that of the model.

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
REQUIREMENTS, TRANSCODER = HERE / "requirements.txt", HERE / "convert_model.py"
CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "vp/captions"
OWN_PYTHON = f"{sys.version_info.major}.{sys.version_info.minor}"


def run(*command: str | Path, **variables: str) -> None:
    """Ends this program if the command fails. The command has said why."""
    if subprocess.run(command, env=os.environ | variables, stdout=sys.stderr).returncode:
        sys.exit(1)


def digest(*parts: str | Path) -> str:
    """A path stands for the content of its file."""
    total = hashlib.sha256()
    for part in parts:
        if isinstance(part, str):
            total.update(part.encode())
        else:
            with part.open("rb") as file:
                total.update(hashlib.file_digest(file, "sha256").digest())
    return total.hexdigest()[:12]


def cached(name: str, make: Callable[[Path], object]) -> Path:
    """Returns a file or directory of the cache. `make` creates it if it is missing."""
    path, new = CACHE / name, CACHE / f"{name}.new"
    if not path.exists():
        shutil.rmtree(new, ignore_errors=True)
        new.mkdir()
        make(new / name)
        (new / name).rename(path)
        shutil.rmtree(new)
    return path


def install(python: str) -> Path:
    """Returns a directory with the packages for this version of Python."""

    def make(directory: Path) -> None:
        print(f"fetching the recognizer for Python {python}", file=sys.stderr)
        venv = directory.with_name("venv")
        run(sys.executable, "-m", "venv", venv)
        options = "--quiet --no-deps --no-compile --require-hashes --only-binary :all:".split()
        target = ("--python-version", python, "--target", directory, "--requirement", REQUIREMENTS)
        run(venv / "bin/pip", "--disable-pip-version-check", "install", *options, *target)

    return cached(f"packages-{python}-{digest(REQUIREMENTS)}", make)


def pack(directory: Path, archive: Path) -> None:
    """Equal files give an equal archive, so S3 and the workers keep only one copy."""

    def normalize(entry: tarfile.TarInfo) -> tarfile.TarInfo:
        entry.mode, entry.mtime = 0o755, 0
        entry.uid, entry.gid, entry.uname, entry.gname = 0, 0, "", ""
        return entry

    with gzip.GzipFile(archive, "wb", compresslevel=1, mtime=0) as file:
        with tarfile.open(fileobj=file, mode="w") as tar:
            tar.add(directory, ".", filter=normalize)


def build_runtime(python: str) -> Path:
    name = f"recognizer-{python}-{digest(REQUIREMENTS)}.tar.gz"
    return cached(name, lambda archive: pack(install(python), archive))


def make_model(model: str) -> Path:
    def make(archive: Path) -> None:
        packages, directory = install(OWN_PYTHON), archive.with_name("model")
        print(f"converting the model {model}", file=sys.stderr)
        run(sys.executable, "-B", TRANSCODER, model, directory, PYTHONPATH=str(packages))
        pack(directory, archive)

    files = sorted(filter(Path.is_file, Path(model).iterdir())) if Path(model).is_dir() else []
    return cached(f"model-{digest(REQUIREMENTS, TRANSCODER, *files or [model])}.tar.gz", make)


def main(model: str, python: str = "") -> None:
    python = python or Path("/usr/bin/python3").resolve().name.removeprefix("python")
    CACHE.mkdir(parents=True, exist_ok=True)
    with (CACHE / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        converted = make_model(model)
        print(build_runtime(python), converted, sep="\n")


if __name__ == "__main__":
    with contextlib.suppress(KeyboardInterrupt):
        sys.exit(main(*sys.argv[1:]))
    sys.exit(130)
