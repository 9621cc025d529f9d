"""The packing of functions, with the real pip and tiny wheels in place of an index."""

import os
import subprocess
import sys
import sysconfig
import tarfile
import threading
import zipfile
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

SCRIPT = Path(__file__).resolve().parents[2] / "pipeline/python/archives/pack.py"
PYTHON_TAG = f"cp{sys.version_info.major}{sys.version_info.minor}"
WHEEL_TAG = f"{PYTHON_TAG}-{PYTHON_TAG}-manylinux_2_28_x86_64"
WRONG_HASH = "--hash=sha256:" + "0" * 64


def write_wheel(name: str, metadata: str = "", size_mb: int = 0) -> None:
    files = {
        "METADATA": f"Metadata-Version: 2.1\nName: {name}\nVersion: 1\n{metadata}\n",
        "WHEEL": f"Wheel-Version: 1.0\nTag: {WHEEL_TAG}\n",
        "entry_points.txt": f"[console_scripts]\n{name} = {name}:main\n",
        "RECORD": "",
    }
    with zipfile.ZipFile(f"{name}-1-{WHEEL_TAG}.whl", "w") as wheel:
        wheel.writestr(f"{name}.py", bytes(size_mb * 1_000_000))
        for file, text in files.items():
            wheel.writestr(f"{name}-1.dist-info/{file}", text)


@pytest.fixture(autouse=True)
def work_in_empty_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PIP_NO_INDEX", "1")
    monkeypatch.setenv("PIP_FIND_LINKS", str(tmp_path))
    # This has the pinned pip, which the script would otherwise download.
    monkeypatch.setenv("PYTHONPATH", sysconfig.get_path("purelib"))
    write_wheel("numpy", "Requires-Dist: small_helper")
    write_wheel("small_helper")
    Path("function").mkdir()


class IndexHandler(SimpleHTTPRequestHandler):
    """Serves the working directory, also in ranges, and counts the bytes of the wheels it sends."""

    def end_headers(self) -> None:
        self.send_header("Accept-Ranges", "bytes")
        super().end_headers()

    def do_GET(self) -> None:
        if not self.path.endswith(".whl"):
            return super().do_GET()

        wheel = Path(self.translate_path(self.path))
        whole = f"bytes=0-{wheel.stat().st_size - 1}"
        first, last = map(int, self.headers.get("Range", whole).removeprefix("bytes=").split("-"))
        with wheel.open("rb") as file:
            file.seek(first)
            body = file.read(last + 1 - first)

        self.server.sent_bytes += len(body)
        self.send_response(206 if "Range" in self.headers else 200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


@pytest.fixture
def index(work_in_empty_directory, monkeypatch):
    with ThreadingHTTPServer(("127.0.0.1", 0), IndexHandler) as server:
        server.sent_bytes = 0
        monkeypatch.setenv("PIP_FIND_LINKS", f"http://127.0.0.1:{server.server_port}/")
        threading.Thread(target=server.serve_forever).start()
        yield server
        server.shutdown()


def pack(requirements: str, cache: str = "cache") -> subprocess.CompletedProcess[str]:
    Path("function/requirements.txt").write_text(requirements)
    command = [sys.executable, SCRIPT, "function", "function", "files.tar"]
    environment = os.environ | {"XDG_CACHE_HOME": str(Path(cache).resolve())}
    return subprocess.run(command, env=environment, capture_output=True, text=True)


def read_archives(result: subprocess.CompletedProcess[str]) -> list[bytes]:
    assert result.returncode == 0, result.stderr
    return [Path(line).read_bytes() for line in result.stdout.splitlines()]


def test_archives_are_reproducible_and_an_edit_fetches_nothing():
    requirements = "numpy==1  # why\nSmall-Helper \\\n  == 1\n"
    first = read_archives(pack(requirements))
    assert read_archives(pack(requirements, "other-cache")) == first

    for name in ["function.py", ".env", "venv/pyvenv.cfg", "__pycache__/a.pyc", "model"]:
        Path("function", name).parent.mkdir(exist_ok=True)
        Path("function", name).write_text("content")
    edited = pack(requirements + "# a new comment")
    assert read_archives(edited)[0] == first[0] and not edited.stderr

    with tarfile.open("files.tar") as tar:
        assert tar.getnames() == [".", "function.py", "model", "requirements.txt"]


@pytest.mark.parametrize(
    ("requirements", "advice"),
    [
        ("numpy", "NAME==VERSION"),
        ("numpy>=1", "NAME==VERSION"),
        ("numpy==1.*", "NAME==VERSION"),
        ("--index-url http://127.0.0.1/ --no-binary numpy", "NAME==VERSION"),
        ("numpy==1; os_name == 'posix' --no-binary numpy", "NAME==VERSION"),
        ("-e .", "NAME==VERSION"),
        ("numpy==1", "Add to requirements.txt:\nsmall_helper==1"),
    ],
)
def test_what_is_not_pinned_is_refused(requirements, advice):
    result = pack(requirements)
    assert result.returncode == 1 and advice in result.stderr
    assert not list(Path("cache").rglob("*.tar.gz"))


@pytest.mark.parametrize("hashes", ["", WRONG_HASH], ids=["plain", "hashed"])
def test_missing_pins_and_a_large_download_are_reported_before_downloading(index, hashes):
    write_wheel("torch", "Requires-Dist: nvidia-cublas", size_mb=10)
    write_wheel("nvidia_cublas", size_mb=200)

    result = pack("".join(f"{name}==1 {hashes}\n" for name in ["numpy", "small_helper", "torch"]))
    # pytest keeps its temporary directories, and this file is large.
    Path(f"nvidia_cublas-1-{WHEEL_TAG}.whl").unlink()

    assert result.returncode == 1
    assert "a download of 210 MB.\nThey include CUDA" in result.stderr
    assert result.stderr.endswith("Add to requirements.txt:\nnvidia_cublas==1\n")
    assert 0 < index.sent_bytes < 1_000_000


def test_a_wheel_with_another_hash_is_refused():
    result = pack(f"numpy==1 {WRONG_HASH}\nsmall_helper==1 {WRONG_HASH}")
    assert result.returncode == 1 and "DO NOT MATCH THE HASHES" in result.stderr


def test_a_link_is_refused():
    Path(".env").write_text("secret")
    Path("function/model").symlink_to("../.env")
    assert "function/model is a link" in pack("").stderr


FINDABLE_IMPORTS = """
from __future__ import annotations
import os.path, numpy, small_helper, own, tools.paint
from typing import TYPE_CHECKING
open("has-run", "w")
try:
    import optional
except ImportError:
    pass
if TYPE_CHECKING:
    import only_for_types
def plot():
    import never_called
"""


def test_an_import_that_would_fail_is_refused_without_running_any_code():
    def pack_with(name: str, code: str) -> subprocess.CompletedProcess[str]:
        files = {
            "function.py": FINDABLE_IMPORTS,
            "export.py": "import torch",
            "own.py": "import function",
            "tools/paint.py": "from . import brush",
            "tools/brush.py": "",
        }
        Path("function/tools").mkdir(exist_ok=True)
        for path, text in (files | {name: code}).items():
            Path("function", path).write_text(text)
        return pack("numpy==1\nsmall_helper==1")

    read_archives(pack_with("function.py", FINDABLE_IMPORTS))
    read_archives(pack_with("own.py", "import sys\nsys.path.append('vendor')\nimport vendored"))
    assert not Path("has-run").exists()

    for name, code in [
        ("function.py", "\nimport cv2"),
        ("function.py", "def rows(frame):\n    import cv2.data"),
        ("tools/brush.py", "\nfrom cv2 import blur"),
    ]:
        result = pack_with(name, code)
        assert result.returncode == 1
        assert f"{name}:2: the workers would not find cv2; add opencv-python" in result.stderr
