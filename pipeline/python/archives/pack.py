"""Makes the two archives with which a worker runs Python, and prints their paths: that of the
packages, then that of the files.

    pack.py captions MODEL            MODEL is a directory, or a name on Hugging Face
    pack.py function DIRECTORY TAR    writes the function's files to TAR
    pack.py packages DIRECTORY        makes only the archive of a function's packages

Run it with the workers' version of Python, because it takes the packages for its own.
Packages and speech models are packed once, and kept in the user's cache. Archives are reproducible,
because their hashes decide whether a batch processes its videos again.
"""

import contextlib
import fcntl
import gzip
import hashlib
import json
import os
import platform
import re
import shutil
import subprocess
import sys
import tarfile
import urllib.request
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

from imports import require_imports

CAPTIONS = Path(__file__).resolve().parents[1] / "captions"
SPEECH_REQUIREMENTS = CAPTIONS / "requirements.txt"
CONVERTER = CAPTIONS / "convert_model.py"
CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "vp/archives"
PYTHON_VERSION = f"{sys.version_info.major}.{sys.version_info.minor}"

# Without this list, the choice of wheels would depend on this machine. Debian 12 has glibc 2.36.
PLATFORMS = [*(f"manylinux_2_{glibc}" for glibc in range(36, 4, -1)), "manylinux2014"]
# No other option may pass, because with `--no-binary` pip would run a package's build script.
PIN = re.compile(
    r"(?P<name>\w[\w.-]*)(?P<extras>\[[\w.-]+(, ?\w[\w.-]*)*\])? ?== ?\d[\w.+!-]*"
    r"""(?P<marker> ?;[\w.'"<>=!~() ]+)?( --hash=sha256:[0-9a-f]{64})*"""
)
INDEX_OPTION = re.compile(r"--(extra-)?index-url[ =]https?://[^\s$\\]+")
# An older pip, which may come with Python, would download every wheel even in a dry run.
# pipeline/driver/requirements-test.in must have the same version.
PIP = "pip==26.3.1 --hash=sha256:5a08f47025d7d2502ca1434017098ba9ad26ab253cbfde8065aa4accc0d22afb"
LARGE_FILES_BYTES = 100_000_000
LARGE_DOWNLOAD_BYTES = 200_000_000
CUDA_ADVICE = """\
They include CUDA, which is of no use, because functions run on the CPU. For PyTorch, pin
torch==VERSION+cpu, and add a line `--extra-index-url URL` with its index of CPU builds."""


class Wheel(NamedTuple):
    name: str
    version: str
    url: str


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


def pack_once(name: str, build: Callable[[Path], object]) -> Path:
    """Returns an archive of the cache. If it is missing, `build` creates the directory to pack."""
    archive = CACHE / f"{name}.tar.gz"
    CACHE.mkdir(parents=True, exist_ok=True)
    with (CACHE / f"{name}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if archive.exists():
            return archive

        staging = CACHE / f"{name}.new"
        # An earlier run may have been killed halfway.
        shutil.rmtree(staging, ignore_errors=True)
        staging.mkdir()
        try:
            build(staging / "content")
            with gzip.GzipFile(staging / "archive", "wb", compresslevel=1, mtime=0) as file:
                with tarfile.open(fileobj=file, mode="w") as tar:
                    tar.add(staging / "content", ".", filter=normalize_entry)
            return (staging / "archive").rename(archive)
        finally:
            shutil.rmtree(staging)


def normalize_entry(entry: tarfile.TarInfo) -> tarfile.TarInfo:
    entry.mode = 0o755
    entry.mtime = 0
    entry.uid = 0
    entry.gid = 0
    entry.uname = ""
    entry.gname = ""
    return entry


def read_requirements(path: Path) -> list[str]:
    """Returns the lines without comments and continuations, and exits unless each is pinned."""
    text = re.sub(r"(^|\s)#.*", "", path.read_text("utf-8-sig", "replace")).replace("\\\n", " ")
    lines = [" ".join(line.split()) for line in text.splitlines() if line.strip()]
    for line in lines:
        if not PIN.fullmatch(line) and not INDEX_OPTION.fullmatch(line):
            sys.exit(f"{path}: `{line}` is not pinned; write it as NAME==VERSION")
    return lines


def normalize_name(package: str) -> str:
    """Follows PEP 503."""
    return re.sub(r"[-_.]+", "-", package).lower()


def index_by_name(requirements: list[str]) -> dict[str, str]:
    pins = filter(None, map(PIN.fullmatch, requirements))
    return {normalize_name(pin["name"]): pin.string for pin in pins}


def install(requirements: list[str], directory: Path) -> None:
    """Takes wheels instead of source packages, whose build would run on the operator's machine."""
    print(f"fetching packages for Python {PYTHON_VERSION}", file=sys.stderr)
    venv = directory.with_name("venv")
    # `-I` keeps Python from importing modules of the working directory.
    run(sys.executable, "-I", "-m", "venv", venv)
    run_pip(venv, [PIP])

    options = ["--target", str(directory)]
    options += [f"--platform={name}_{platform.machine()}" for name in PLATFORMS]
    wheels = resolve(venv, requirements, options)
    # This comes first, so that nobody pins all of CUDA only to learn that it is of no use.
    announce_large_download(wheels)
    require_all_pinned(requirements, wheels)

    run_pip(venv, requirements, *options)
    remove_scripts(directory)


def run_pip(venv: Path, requirements: list[str], *options: str) -> None:
    (venv / "requirements.txt").write_text("\n".join(requirements))
    command = [venv / "bin/pip", "--disable-pip-version-check", "install", "--quiet"]
    command += ["--no-compile", "--only-binary", ":all:", "--requirement", "requirements.txt"]
    # pip would take `a==1.zip` for a source package if the working directory had such a file.
    with contextlib.chdir(venv):
        run(*command, *options)


def resolve(venv: Path, requirements: list[str], options: list[str]) -> list[Wheel]:
    """Lists the wheels that pip would install, for which it reads only their metadata."""
    # To check a hash, pip would need the whole wheel.
    without_hashes = [line.partition(" --hash")[0] for line in requirements]
    # If an index does not serve the metadata separately, `fast-deps` reads it with range requests.
    # A second `--quiet` hides the warning that this feature is experimental.
    dry_run = ["--dry-run", "--use-feature=fast-deps", "--quiet", "--report", "report.json"]
    run_pip(venv, without_hashes, *options, *dry_run)

    report = json.loads((venv / "report.json").read_bytes())
    return [
        Wheel(item["metadata"]["name"], item["metadata"]["version"], item["download_info"]["url"])
        for item in report["install"]
    ]


def fetch_size(wheel: Wheel) -> int:
    """Returns 0 if the index does not tell, for example because it wants pip's credentials."""
    request = urllib.request.Request(wheel.url, method="HEAD")
    try:
        with urllib.request.urlopen(request, timeout=5) as response:
            return int(response.headers.get("Content-Length", 0))
    except OSError:
        return 0


def announce_large_download(wheels: list[Wheel]) -> None:
    with ThreadPoolExecutor() as pool:
        total_bytes = sum(pool.map(fetch_size, wheels))
    if total_bytes > LARGE_DOWNLOAD_BYTES:
        print(f"The packages are a download of {total_bytes / 1e6:,.0f} MB.", file=sys.stderr)
        if any(normalize_name(wheel.name).startswith("nvidia-") for wheel in wheels):
            print(CUDA_ADVICE, file=sys.stderr)


def require_all_pinned(requirements: list[str], wheels: list[Wheel]) -> None:
    pinned = index_by_name(requirements)
    missing = sorted(
        f"{wheel.name}=={wheel.version}"
        for wheel in wheels
        if normalize_name(wheel.name) not in pinned
    )
    if missing:
        sys.exit("\n".join(["Dependencies must be pinned too. Add to requirements.txt:", *missing]))


def remove_scripts(directory: Path) -> None:
    """They contain a path of this machine, and the sandbox could not start them anyway."""
    shutil.rmtree(directory / "bin", ignore_errors=True)
    for record in directory.glob("*.dist-info/RECORD"):
        lines = record.read_bytes().splitlines(keepends=True)
        record.write_bytes(b"".join(line for line in lines if not line.startswith(b"../")))


def pack_requirements(requirements: list[str]) -> Path:
    name = f"packages-{PYTHON_VERSION}-{digest(repr(sorted(requirements)))}"
    return pack_once(name, lambda directory: install(requirements, directory))


def pack_captions(model: str) -> list[Path]:
    requirements = read_requirements(SPEECH_REQUIREMENTS)

    def convert(directory: Path) -> None:
        packages = directory.with_name("packages")
        packages.mkdir()
        archive = pack_requirements(requirements)
        run("tar", "--extract", "--file", archive, "--directory", packages)
        print(f"converting the model {model}", file=sys.stderr)
        run(sys.executable, "-B", CONVERTER, model, directory, PYTHONPATH=str(packages))

    files = sorted(filter(Path.is_file, Path(model).iterdir())) if Path(model).is_dir() else []
    # A local model is identified by its files, and any other by its name.
    cache_key = digest(SPEECH_REQUIREMENTS, CONVERTER, *(files or [model]))
    model_archive = pack_once(f"model-{cache_key}", convert)
    return [pack_requirements(requirements), model_archive]


def pack_packages(directory: str) -> list[Path]:
    """Every function needs NumPy, so one that pins none gets that of speech-to-text."""
    path = Path(directory, "requirements.txt")
    requirements = read_requirements(path) if path.exists() else []
    pins = index_by_name(requirements)
    if "numpy" in pins:
        return [pack_requirements(requirements)]

    numpy = index_by_name(read_requirements(SPEECH_REQUIREMENTS))["numpy"]
    without_hashes = numpy.split()[0]
    # pip accepts hashes only if all packages have them.
    has_hashes = all("--hash" in line for line in pins.values())
    try:
        return [pack_requirements([*requirements, numpy if has_hashes else without_hashes])]
    except SystemExit:
        print(f"(vp adds {without_hashes} unless {path} pins another version)", file=sys.stderr)
        raise


def add_files(tar: tarfile.TarFile, root: Path, directory: Path) -> None:
    """Leaves out virtual environments, and hidden files, which are often secrets such as `.env`."""
    tar.add(directory, str(directory.relative_to(root)), recursive=False, filter=normalize_entry)
    for path in sorted(directory.iterdir()):
        is_generated = path.name == "__pycache__" or (path / "pyvenv.cfg").exists()
        if is_generated or path.name.startswith("."):
            continue
        if path.is_symlink():
            sys.exit(
                f"{path} is a link, which could upload any of your files; copy its target here"
            )
        if path.is_file():
            tar.add(path, str(path.relative_to(root)), filter=normalize_entry)
        elif path.is_dir():
            add_files(tar, root, path)


def pack_function(directory: str, archive: str) -> list[Path]:
    """The files are not compressed, because models hardly shrink and each edit packs them anew."""
    with tarfile.open(archive, "w", dereference=True) as tar:
        add_files(tar, Path(directory), Path(directory))
        largest = max(tar.getmembers(), key=lambda entry: entry.size)

    size = Path(archive).stat().st_size
    if size > LARGE_FILES_BYTES:
        note = f"the function has {size / 1e6:.0f} MB of files, and the largest is {largest.name}"
        advice = "every worker gets them, so keep only code and models there"
        print(f"{note}; {advice}", file=sys.stderr)

    [packages] = pack_packages(directory)
    require_imports(Path(directory), packages)
    return [packages, Path(archive)]


def main(command: str, *arguments: str) -> None:
    commands = {"captions": pack_captions, "function": pack_function, "packages": pack_packages}
    try:
        print(*commands[command](*arguments), sep="\n")
    except OSError as error:
        sys.exit(str(error))


if __name__ == "__main__":
    with contextlib.suppress(KeyboardInterrupt):
        sys.exit(main(*sys.argv[1:]))
    sys.exit(130)
