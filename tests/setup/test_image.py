"""The rules of ami/image.mk and `make audit`, with a stand-in for Debian's archive."""

import subprocess
from pathlib import Path

import pytest
from test_setup import CLONE, Computer

REDIS_CONTAINER = "build/container-with-redis-tools"
# The archive has one package, whose version is in the file `version`.
MMDEBSTRAP = """
for target; do :; done
if [ "$target" = /dev/null ]; then echo "Inst redis-tools ($(cat version) Debian)"; exit; fi

mkdir -p "$target"/usr/sbin "$target"/usr/share/ca-certificates/mozilla "$target"/etc/ssl/certs
touch "$target"/usr/sbin/mountpoint "$target"/usr/share/ca-certificates/mozilla/root.crt
cp version "$target"/version
mkdir -p "$target"/var/cache/apt/archives
cp version "$target"/var/cache/apt/archives/redis-tools_1_amd64.deb
for option; do
    case $option in --extract-hook=*) sh -c "${option#*=}" hook "$target";; esac
done
"""
# Only its Debian packages can then make the image out of date.
WITHOUT_COMPONENTS = [
    "JAVA_JARS=",
    "--old-file=build/components/conda-python",
    "--old-file=build/components/kubernetes",
    "--old-file=build/components/bin/flanneld",
]


@pytest.fixture
def computer(tmp_path: Path) -> Computer:
    computer = Computer(tmp_path)
    (tmp_path / "usr/bin/make").unlink()
    for name in ["Makefile", "ami", "dev/setup/host"]:
        (tmp_path / name).symlink_to(CLONE / name)

    computer.set_binaries(mmdebstrap=MMDEBSTRAP, dpkg="echo amd64")
    computer.write("usr/bin/dpkg-deb", '#!/bin/sh\necho "Version: $(cat "$2")"')
    return computer


def make(computer: Computer, *arguments: str) -> subprocess.CompletedProcess[str]:
    return computer.run("/usr/bin/env", "make", f"--include-dir={CLONE}", *arguments)


def build_debian(computer: Computer, day: str, version: str) -> None:
    computer.set_binaries(date=f"echo {day}")
    computer.write("version", version)
    result = make(computer, "build/debian", REDIS_CONTAINER)
    assert result.returncode == 0, result.stderr


def is_image_outdated(computer: Computer) -> bool:
    # A dry run would assume that the daily check has changed the list of versions.
    options = ["--dry-run", "--old-file=build/debian-versions", *WITHOUT_COMPONENTS]
    result = make(computer, *options, "build/image")
    assert result.returncode == 0, result.stderr
    return "set-up: build/image" in result.stdout


def test_the_image_is_rebuilt_only_after_debian_has_updates(computer: Computer):
    build_debian(computer, "2027-01-01", version="1")
    (computer.directory / "build/image").mkdir()

    build_debian(computer, "2027-01-02", version="1")
    assert not is_image_outdated(computer)

    build_debian(computer, "2027-01-03", version="2")
    assert is_image_outdated(computer)
    for root in ["build/debian", REDIS_CONTAINER]:
        assert (computer.directory / root / "version").read_text() == "2"


@pytest.mark.parametrize(("version", "verdict"), [("vulnerable", "FAILED"), ("fixed", "ok")])
def test_the_audit_checks_the_redis_of_the_container(
    computer: Computer, version: str, verdict: str
):
    build_debian(computer, "2027-01-01", version)
    computer.write("dev/setup/trim-sdk", "#!/bin/sh")
    computer.write("usr/bin/cargo-deny", "#!/bin/sh")
    computer.set_binaries(grype='! grep -rqs vulnerable "$4/var/lib/dpkg/status.d"')

    result = computer.run("dev/lint/audit")

    assert f"audit: Redis's container: {verdict}" in result.stdout
