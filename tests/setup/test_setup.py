"""The scripts that set a computer up, with the answers that other computers would give them."""

import os
import re
import shlex
import signal
import subprocess
from pathlib import Path

import pytest

CLONE = Path(__file__).resolve().parents[2]
GIB = 2**30


class Computer:
    """A working directory, with binaries that hide the real ones. At first it lacks nothing."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.set_memory(32)
        self.set_binaries(
            uname="echo Linux x86_64",
            df="echo Avail 100",
            id="echo 0",
            nproc="echo 16",
            perl="true",
            unshare="true",
            cargo="echo cargo 1.100.0",
            go="echo go version go1.27.0",
            javac="echo javac 25",
            mvn="echo Apache Maven 3.10.0",
            micromamba="echo 2.9.0",
            make='echo "$1"; mkdir -p "$1"',
        )
        self.write("dev/setup/prerequisites", '#!/bin/sh\necho "apt:$1"')

    def write(self, name: str, text: str) -> None:
        path = self.directory / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
        path.chmod(0o755)

    def set_memory(self, gib: int, container_limit: int | str = "max") -> None:
        kib = gib * GIB // 1024
        self.write("proc/meminfo", f"MemTotal: {kib} kB\nMemAvailable: {kib * 9 // 10} kB\n")
        self.write("sys/fs/cgroup/memory.max", f"{container_limit}\n")

    def set_binaries(self, **scripts: str) -> None:
        for name, script in scripts.items():
            self.write(f"usr/bin/{name}", f"#!/bin/sh\n{script}\n")

    def run(self, script: str, *arguments: str) -> subprocess.CompletedProcess[str]:
        environment = os.environ | {
            "PATH": f"{self.directory}/usr/bin:{os.environ['PATH']}",
            "VP_SYSTEM_ROOT": str(self.directory),
        }
        command = [CLONE / script, *arguments]
        return subprocess.run(
            command, cwd=self.directory, env=environment, capture_output=True, text=True
        )


@pytest.fixture
def computer(tmp_path: Path) -> Computer:
    return Computer(tmp_path)


@pytest.mark.parametrize(
    ("binaries", "advice"),
    [
        ({"uname": "echo Linux aarch64"}, "x86-64"),
        ({"uname": "echo Darwin x86_64"}, ".devcontainer"),
        ({"perl": "! echo $2 | grep -q 436"}, "Linux 5.11"),
        ({"perl": "! echo $2 | grep -q 434"}, "pidfd_open"),
        ({"perl": "! echo $2 | grep -q 444"}, "Machines need Landlock"),
        ({"df": "echo Avail 9"}, "9 GiB are free"),
        ({"unshare": "false"}, "Only root outside a container"),
        ({"id": "echo 1000"}, "Only root outside a container"),
    ],
)
def test_the_check_stops_with_advice(computer: Computer, binaries: dict[str, str], advice: str):
    assert computer.run("dev/setup/host", "check", "machines").returncode == 0
    computer.set_binaries(**binaries)

    result = computer.run("dev/setup/host", "check", "machines")

    assert result.returncode == 1
    assert advice in result.stderr


def test_a_container_needs_memory_but_no_namespaces(computer: Computer):
    computer.set_binaries(unshare="false")
    result = computer.run("dev/setup/host", "check")
    assert result.returncode == 0
    assert "no namespaces" in result.stdout

    computer.set_memory(64, container_limit=4 * GIB)
    result = computer.run("dev/setup/host", "check")
    assert result.returncode == 1
    assert "4096 MiB" in result.stderr


@pytest.mark.parametrize(
    ("architecture", "gib", "advice"),
    [("", 16, "buildx"), ("arm64", 16, "EC2"), ("amd64", 4, "4096 MiB")],
)
def test_the_first_step_of_the_dockerfile_stops_with_advice(
    computer: Computer, architecture: str, gib: int, advice: str
):
    first_step = re.findall(r"(?m)^RUN (.*)", (CLONE / "Dockerfile").read_text())[0]
    assert computer.run(*shlex.split(first_step.replace("$BUILDARCH", "amd64"))).returncode == 0
    computer.set_memory(gib)

    result = computer.run(*shlex.split(first_step.replace("$BUILDARCH", architecture)))

    assert result.returncode == 1
    assert advice in result.stderr


@pytest.mark.parametrize(
    ("gib", "limit", "complete", "trimmed"),
    [
        (4, "max", 1, 1),
        (8, "max", 1, 3),
        (16, "max", 4, 6),
        (64, "max", 16, 16),
        (64, 8 * GIB, 1, 3),
    ],
)
def test_compilers_fit_into_the_memory(
    computer: Computer, gib: int, limit: int | str, complete: int, trimmed: int
):
    computer.set_memory(gib, limit)
    assert int(computer.run("dev/setup/host", "jobs", "complete").stdout) == complete
    assert int(computer.run("dev/setup/host", "jobs", "trimmed").stdout) == trimmed


@pytest.mark.parametrize(
    ("binaries", "is_installed"), [({}, False), ({"micromamba": "echo 1.5.8"}, True)]
)
def test_only_a_missing_or_old_micromamba_is_installed(
    computer: Computer, binaries: dict[str, str], is_installed: bool
):
    computer.set_binaries(**binaries)

    result = computer.run("dev/setup/toolchains", "region")

    assert result.returncode == 0
    assert ("build/toolchains/micromamba" in result.stdout) == is_installed


def offer_packages(computer: Computer, version: str) -> None:
    """apt offers this version of every package, but only once it has fetched its lists."""
    scripts = {
        "apt-get": 'case "$*" in *update) touch lists ;; *install*) echo "$*" >>installed ;; esac',
        "apt-cache": f"[ ! -e lists ] || echo '  Candidate: {version}'",
    }
    computer.set_binaries(**scripts, dpkg="true", mkdir="true")


def hide_real_binaries(computer: Computer, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ["bash", "dirname", "env", "fold", "grep", "sort", "touch", "true"]:
        (computer.directory / "usr/bin" / name).symlink_to(f"/usr/bin/{name}")
    computer.set_binaries(python3="echo Python 3.15.0")
    monkeypatch.setenv("PATH", "/nonexistent")


@pytest.mark.parametrize(
    ("binaries", "needed"),
    [
        ({"cargo": "echo cargo 1.99.0"}, ["Rust 1.100"]),
        ({"cargo": "echo toolchain 1.100.1 is not installed; false"}, ["Rust 1.100"]),
        ({"python3": "echo Python 3.13.5"}, ["Python 3.14"]),
        ({"mvn": "echo Apache Maven 3.9.16"}, ["Maven 3.10"]),
        ({"go": "exit 127", "javac": "echo javac 21.0.9"}, ["Go 1.27", "JDK 25"]),
    ],
)
def test_all_missing_toolchains_are_named_before_anything_is_installed(
    computer: Computer, monkeypatch: pytest.MonkeyPatch, binaries: dict[str, str], needed: list[str]
):
    hide_real_binaries(computer, monkeypatch)
    offer_packages(computer, "100")
    computer.set_binaries(**binaries)

    result = computer.run("dev/setup/prerequisites", "region")

    assert result.returncode == 1
    assert re.findall(r"[A-Z]\w+ \d[\d.]*\d", result.stderr) == needed
    assert ".devcontainer" in result.stderr
    assert not (computer.directory / "installed").exists()


def test_nothing_is_installed_if_ffmpeg_would_be_too_old(
    computer: Computer, monkeypatch: pytest.MonkeyPatch
):
    hide_real_binaries(computer, monkeypatch)
    offer_packages(computer, "7:4.4.2-0ubuntu0.22.04.1")

    # The second run has apt's lists, so it can already stop before it asks for a password.
    for options in [[], ["--ask"]]:
        result = computer.run("dev/setup/prerequisites", *options, "transcode")
        assert result.returncode == 1
        assert "ffmpeg 5.1" in result.stderr and ".devcontainer" in result.stderr
        assert not (computer.directory / "installed").exists()

    offer_packages(computer, "7:5.1.6-0+deb12u1")
    assert computer.run("dev/setup/prerequisites", "transcode").returncode == 0
    assert (computer.directory / "installed").exists()


@pytest.mark.parametrize("purpose", ["transcode", "region"])
@pytest.mark.parametrize(
    ("version", "is_refused"), [("4.4.2-0ubuntu0", True), ("n5.1", False), ("N-113000-g1a", False)]
)
def test_an_old_ffmpeg_is_refused(computer: Computer, purpose: str, version: str, is_refused: bool):
    computer.set_binaries(ffmpeg=f"echo ffmpeg version {version}")

    result = computer.run("dev/setup/prerequisites", "--ask", purpose)

    assert bool(result.returncode) == is_refused
    assert ("ffmpeg 5.1" in result.stderr) == is_refused


def test_a_system_without_apt_is_sent_to_the_container(
    computer: Computer, monkeypatch: pytest.MonkeyPatch
):
    hide_real_binaries(computer, monkeypatch)

    result = computer.run("dev/setup/prerequisites", "--ask", "transcode")

    assert result.returncode == 1
    assert "no apt" in result.stderr and ".devcontainer" in result.stderr


def test_a_browser_on_the_path_is_enough(computer: Computer, monkeypatch: pytest.MonkeyPatch):
    hide_real_binaries(computer, monkeypatch)
    monkeypatch.delenv("CHROMIUM", raising=False)
    offer_packages(computer, "100")
    assert "chromium" in computer.run("dev/setup/prerequisites", "--ask", "test").stdout

    computer.write("usr/bin/google-chrome", "")
    result = computer.run("dev/setup/prerequisites", "--ask", "test")

    assert result.returncode == 0
    assert "chromium" not in result.stdout


def test_without_landlock_the_check_passes_with_a_notice(computer: Computer):
    assert "Landlock" not in computer.run("dev/setup/host", "check").stdout
    (computer.directory / "usr/bin/perl").unlink()

    result = computer.run("tests/helpers/without-landlock", str(CLONE / "dev/setup/host"), "check")

    assert result.returncode == 0
    assert "no Landlock" in result.stdout


@pytest.mark.parametrize(
    ("arguments", "outcome"),
    [
        (["transcode"], "opt-in: 1."),
        (["demo", "--old-file=build"], "opt-in: 1."),
        (["transcode", "VIDEO=Makefile"], "If you trust yours"),
        (["demo", "VIDEO=Makefile"], "If you trust yours"),
        (["transcode", "VIDEO=Makefile", "VP_ALLOW_NO_LANDLOCK=1"], "opt-in: 1."),
        (["transcode", "VIDEO=Makefile", "--ignore-errors"], "opt-in: 0."),
        (["demo", "DEMO_LISTEN=0.0.0.0:8000", "VP_ALLOW_NO_LANDLOCK=1"], "Leave out DEMO_LISTEN"),
    ],
)
def test_without_landlock_make_opts_in_only_for_the_sample(
    computer: Computer, monkeypatch: pytest.MonkeyPatch, arguments: list[str], outcome: str
):
    monkeypatch.setenv("VP_ALLOW_NO_LANDLOCK", "0")
    for name in ["perl", "make"]:
        (computer.directory / "usr/bin" / name).unlink()
    for name in ["Makefile", "dev/setup/host"]:
        (computer.directory / name).symlink_to(CLONE / name)
    computer.write("bin/vp-transcode", '#!/bin/sh\necho "opt-in: $VP_ALLOW_NO_LANDLOCK."')
    computer.write("dev/demo/run", "")

    # With an empty `set-up`, nothing is installed or built.
    make = ["make", f"--include-dir={CLONE}", "set-up=", *arguments]
    result = computer.run("tests/helpers/without-landlock", *make)

    assert outcome in " ".join((result.stdout + result.stderr).split())
    assert ("opt-in:" in result.stdout) == outcome.startswith("opt-in:")


def test_nothing_that_is_deployed_sets_the_opt_in():
    deployed = ["Dockerfile", "ami/boot", "ami/disk", "deploy", "roles", "systemd"]
    search = subprocess.run(["grep", "--recursive", "VP_ALLOW_NO_LANDLOCK", *deployed], cwd=CLONE)
    assert search.returncode == 1


def test_without_conda_forge_only_machines_are_refused(computer: Computer):
    computer.set_binaries(make='[ "$1" != build/conda-forge ]')
    result = computer.run("dev/setup/toolchains", "region")
    assert result.returncode == 0
    assert result.stdout == "apt:npm\n"

    result = computer.run("dev/setup/toolchains", "region", "kubernetes")
    assert result.returncode == 1
    assert "conda-forge" in result.stderr


def test_transcoding_needs_little_memory_and_only_rust_and_python(computer: Computer):
    computer.set_memory(2)
    computer.set_binaries(go="exit 127", javac="exit 127", mvn="exit 127", micromamba="exit 127")
    assert computer.run("dev/setup/host", "check-platform").returncode == 0
    assert computer.run("dev/setup/prerequisites", "--ask", "transcode").returncode == 0

    result = computer.run("dev/setup/toolchains", "transcode")
    assert result.returncode == 0
    assert result.stdout == ""


def test_steps_show_only_the_end_of_the_output_of_a_failure(computer: Computer):
    steps = ["First", "echo noise", "Second", "seq 1000; false", "Third", "true"]

    result = computer.run("dev/setup/steps", "log", *steps)

    assert result.returncode == 1
    shown = re.findall(r"\[(\d/\d)\] (\w+) +\d+:\d\d  (\w+)", result.stdout)
    assert shown == [("1/3", "First", "done"), ("2/3", "Second", "FAILED")]
    assert "noise" not in result.stdout + result.stderr
    assert "\n1000\n" in result.stderr and "\n900\n" not in result.stderr
    assert "noise" in (computer.directory / "log").read_text()


def test_a_terminal_shows_how_much_cargo_has_compiled(tmp_path: Path):
    output = r"   Compiling tokio v1.0.0\n    Building [=>  ] 212/480: tokio, time(build)  \r"
    step = f"printf '{output}'; until [ -e seen ]; do sleep 0.1; done"
    command = ["timeout", "20", CLONE / "dev/setup/steps", "log", "Building", step]
    reader, terminal = os.openpty()

    with subprocess.Popen(command, cwd=tmp_path, stdout=terminal) as steps:
        os.close(terminal)
        shown = b""
        # Reading fails if the script ends without having shown it.
        while b"compiled 212 of 480, now tokio" not in shown:
            shown += os.read(reader, 1024)
        (tmp_path / "seen").touch()

    os.close(reader)
    assert steps.returncode == 0


def test_ctrl_c_ends_the_steps_and_says_how_to_continue(tmp_path: Path):
    result = subprocess.run(
        [CLONE / "dev/setup/steps", tmp_path / "log", "First", "kill -INT 0", "Second", "true"],
        capture_output=True,
        text=True,
        start_new_session=True,
        # Tests that run in the background have inherited that this signal is ignored.
        preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_DFL),
    )

    assert result.returncode == 130
    assert "again to continue" in result.stdout
    assert "Second" not in result.stdout


def read_output(command: str) -> str:
    environment = os.environ | {"MAKEFLAGS": ""}
    return subprocess.check_output(command.split(), cwd=CLONE, env=environment, text=True)


def test_a_release_does_not_contain_the_emulator():
    # With MAKE=true, the dry run starts no further makes.
    commands = read_output("make --dry-run MAKE=true release").replace("\\\n", " ")
    [options] = re.findall(r"cargo build --release (.*)", commands)
    binaries = set(re.findall(r"--bin (\S+)", options))
    selection = re.sub(r"--bin \S+", "", options)

    tree = read_output(
        f"cargo tree {selection} --offline --edges normal --prefix none --invert vp-localcloud"
    )
    packages_with_emulator = {line.split()[0] for line in tree.splitlines()}

    assert "vpctl" in binaries
    assert not binaries & packages_with_emulator
