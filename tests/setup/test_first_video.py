"""The Makefile's way to a first video, with stand-ins for the programs that it starts."""

import re
import shutil
import subprocess
from pathlib import Path

import pytest

CLONE = Path(__file__).resolve().parents[2]
SAMPLE = "build/components/footage/bigbuckbunny.mp4"
AWKWARD_NAME = "-my $HOME's video.mp4"
STAND_INS = {
    "dev/setup/host": "",
    "dev/setup/prerequisites": "",
    "dev/setup/steps": 'echo "$@"',
    "bin/vp-transcode": 'printf "<%s>" "$@"',
    "dev/demo/run": 'echo "cluster <$VIDEO> <$DEMO_RESULTS>"',
}


@pytest.fixture(autouse=True)
def work_in_copy(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    for name in ["MAKEFLAGS", "MAKELEVEL", "VIDEO", "RECIPE", "OUTPUT"]:
        monkeypatch.delenv(name, raising=False)

    includes = re.findall(r"\S+\.mk\b", (CLONE / "Makefile").read_text())
    for name in [*includes, *STAND_INS, "build/logs/set-up.log", AWKWARD_NAME]:
        Path(name).parent.mkdir(parents=True, exist_ok=True)
        Path(name).touch()

    for name in ["Makefile", *includes]:
        shutil.copy(CLONE / name, name)
    for name, script in STAND_INS.items():
        Path(name).write_text(f"#!/bin/sh\n{script}\n")
        Path(name).chmod(0o755)


def make(*arguments: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(["make", *arguments], capture_output=True, text=True)


@pytest.mark.parametrize("video", ["", AWKWARD_NAME])
def test_the_demo_transcodes_a_video_before_it_builds_the_cluster(video: str):
    before, after = make("--jobs=4", "demo", f"VIDEO={video}").stdout.split("binaries components")

    [results] = re.findall(r"<--output=(demo-results/.+)/without-cluster>", before)
    assert f"<--><{video or SAMPLE}>" in before
    assert f"cluster <{video}> <{results}>" in after


def test_transcoding_downloads_the_sample_only_if_no_video_is_named():
    output = make("transcode").stdout
    assert "transcoder build/components/footage" in output
    assert f"<run><--><{SAMPLE}>" in output

    output = make("transcode", f"VIDEO={AWKWARD_NAME}").stdout
    assert "footage" not in output
    assert f"<run><--><{AWKWARD_NAME}>" in output


@pytest.mark.parametrize("goal", ["demo", "demo-full", "transcode"])
def test_a_missing_video_is_reported_before_the_build(goal: str):
    result = make(goal, "VIDEO=typo.mp4")

    assert result.returncode != 0
    assert "typo.mp4 is not a file" in result.stderr
    assert result.stdout == ""
