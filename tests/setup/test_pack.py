"""The packing of functions, with the real pip and tiny wheels in place of an index."""

import os
import subprocess
import sys
import tarfile
import zipfile
from pathlib import Path

import pytest

SCRIPT = Path(__file__).resolve().parents[2] / "pipeline/python/archives/pack.py"
# No machine that runs this test has this version.
WORKERS_PYTHON = "3.40"
WHEEL_TAG = "cp340-cp340-manylinux_2_28_x86_64"


def write_wheel(name: str, metadata: str) -> None:
    files = {
        "METADATA": f"Metadata-Version: 2.1\nName: {name}\nVersion: 1\n{metadata}\n",
        "WHEEL": f"Wheel-Version: 1.0\nTag: {WHEEL_TAG}\n",
        "entry_points.txt": f"[console_scripts]\n{name} = {name}:main\n",
        "RECORD": "",
    }
    with zipfile.ZipFile(f"{name}-1-{WHEEL_TAG}.whl", "w") as wheel:
        wheel.writestr(f"{name}.py", "")
        for file, text in files.items():
            wheel.writestr(f"{name}-1.dist-info/{file}", text)


@pytest.fixture(autouse=True)
def work_in_empty_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PIP_NO_INDEX", "1")
    monkeypatch.setenv("PIP_FIND_LINKS", str(tmp_path))
    write_wheel("numpy", "Requires-Dist: small_helper")
    write_wheel("small_helper", f"Requires-Python: >={WORKERS_PYTHON}")
    Path("function").mkdir()


def pack(requirements: str, cache: str = "cache") -> subprocess.CompletedProcess[str]:
    Path("function/requirements.txt").write_text(requirements)
    command = [sys.executable, SCRIPT, "function", "function", "files.tar", WORKERS_PYTHON]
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
        ("numpy==1; python_version < '3.12'", "remove the condition"),
        ("numpy==1", "Add to requirements.txt:\nsmall_helper==1"),
    ],
)
def test_what_is_not_pinned_is_refused(requirements, advice):
    result = pack(requirements)
    assert result.returncode == 1 and advice in result.stderr
    assert not list(Path("cache").rglob("*.tar.gz"))


def test_a_link_is_refused():
    Path(".env").write_text("secret")
    Path("function/model").symlink_to("../.env")
    assert "function/model is a link" in pack("").stderr
