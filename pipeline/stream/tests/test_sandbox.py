"""A task's ffmpeg runs in the sandbox, which does not hide why it ended."""

import os
import signal
from pathlib import Path
from types import SimpleNamespace

import pytest

from vpstream import ffmpeg
from vpstream.errors import BadVideo, Crashed, Exhausted

SILENCE = ["-f", "lavfi", "-i", "anullsrc"]


def guard(folder, check=lambda *_: None):
    limits = SimpleNamespace(pixels=10**6, probe_s=60)
    return SimpleNamespace(folder=str(folder), limits=limits, check=check)


def test_ffmpeg_writes_only_into_the_folder_of_its_task(tmp_path):
    own, other = tmp_path / "own", tmp_path / "other"
    for folder in (own, other):
        folder.mkdir()
    for folder in (tmp_path, other):
        folder.chmod(0o777)
    command = ["ffmpeg", "-v", "error", *SILENCE, "-t", "0.1"]
    ffmpeg.run([*command, str(own / "a.wav")], guard(own))
    with pytest.raises(BadVideo, match="Permission denied"):
        ffmpeg.run([*command, "../other/a.wav"], guard(own))
    assert (os.listdir(own), os.listdir(other)) == (["a.wav"], [])


@pytest.mark.parametrize("program", ["ffmpeg", "ffprobe"])
@pytest.mark.parametrize(("end", "error"), [(signal.SIGSEGV, Crashed), (signal.SIGKILL, Exhausted)])
def test_a_crash_or_a_kill_is_not_a_bad_video(tmp_path, program, end, error):
    def kill(*_):
        for pid in Path(f"/proc/self/task/{os.getpid()}/children").read_text().split():
            if Path(f"/proc/{pid}/comm").read_text() == f"{program}\n":
                os.kill(int(pid), end)

    with pytest.raises(error):
        if program == "ffmpeg":
            ffmpeg.run(["ffmpeg", *SILENCE, "-f", "null", "-"], guard(tmp_path, kill))
        else:
            ffmpeg.probe([*SILENCE, "-count_packets", "-show_streams"], guard(tmp_path, kill))


def test_a_missing_ffmpeg_is_not_a_bad_video(tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(Exhausted, match="ffmpeg is not installed"):
        ffmpeg.run(["ffmpeg"], guard(tmp_path))
