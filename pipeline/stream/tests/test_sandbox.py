"""A task's ffmpeg runs in the sandbox, which does not hide why it ended."""

import os
import signal
from pathlib import Path
from types import SimpleNamespace

import pytest

from cutting import children
from vpstream import ffmpeg, playlists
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
        for pid in children():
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


def test_an_ffmpeg_that_is_asked_to_stop_is_not_a_bad_video(tmp_path):
    def stop(position_s):
        if position_s:
            for pid in children():
                os.kill(int(pid), signal.SIGTERM)

    with pytest.raises(Exhausted, match="code 255"):
        ffmpeg.run(["ffmpeg", "-nostdin", *SILENCE, "-f", "null", "-"], guard(tmp_path, stop))


def test_an_ffprobe_without_memory_is_not_a_bad_video(tmp_path, monkeypatch):
    (tmp_path / "ffprobe").symlink_to("/bin/sh")
    monkeypatch.setenv("PATH", str(tmp_path))
    # The shell gets the arguments `-v error`, so it runs this file and prints it as errors.
    (tmp_path / "error").write_text("exit 1 # Cannot allocate memory\n")
    with pytest.raises(Exhausted, match="Cannot allocate memory"):
        ffmpeg.probe([], guard(tmp_path))


def test_the_time_limit_holds_for_a_program_that_closes_its_output(tmp_path, monkeypatch):
    (tmp_path / "ffprobe").symlink_to("/bin/sh")
    monkeypatch.setenv("PATH", str(tmp_path))
    limited = guard(tmp_path)
    limited.limits.probe_s = 1
    # The shell gets the arguments `-v error`, so it runs this file.
    (tmp_path / "error").write_text("exec >&-; while :; do :; done")
    with pytest.raises(BadVideo, match="limit of 1 s"):
        ffmpeg.probe([], limited)


def test_a_playlist_cannot_name_a_file_outside_its_folder(tmp_path):
    (tmp_path / "secret").write_bytes(b"avcC_KEY")
    playlist = tmp_path / "made/a.m3u8"
    playlist.parent.mkdir()
    segment = "#EXTINF:4.0,\n#EXT-X-BYTERANGE:8@0\n../secret\n"
    playlist.write_text(f'#EXT-X-MAP:URI="../secret",BYTERANGE="8@0"\n{segment}')
    with pytest.raises(FileNotFoundError):
        playlists._rates(str(playlist))
