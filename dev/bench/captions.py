"""Compares the captions of a chunked video with one pass of the same model over all its audio."""

import itertools
import json
import os
import re
import subprocess
import sys
import tempfile
import wave
from pathlib import Path

import inputs
from common import HERE, cached, digest
from region import SMALL, start
from results import Figure

MODEL = "openai/whisper-tiny"
SPEECH_S = 300


def words_of(text: str) -> list[str]:
    return re.findall(r"[a-z]+", text.lower())


def make_speech(directory: Path) -> None:
    """Four voices read the sentences of the license: talk.mp4, and their words in talk.txt."""
    text = re.sub(r"\(\w+\)|[^A-Za-z,.]", " ", (HERE / "LICENSE").read_text())
    sentences = (" ".join(it.lower().split()) + "." for it in text.split(".")[4:] if len(it) > 40)
    spoken, pcm = [], b""
    for sentence, voice in zip(sentences, itertools.cycle(["rms", "slt", "awb", "kal16"])):
        flite = f"flite=text='{sentence}':voice={voice}"
        inputs.ffmpeg("-f lavfi -i", Path(flite), "-ar 16000", directory / "one.wav")
        with wave.open(str(directory / "one.wav")) as one:
            pcm += one.readframes(one.getnframes())
        spoken.append(sentence)
        if len(pcm) >= SPEECH_S * 32_000:
            break
    (directory / "talk.txt").write_text("\n".join(spoken))
    (directory / "talk.pcm").write_bytes(pcm)
    video = f"-f lavfi -i testsrc2=s=320x180:d={len(pcm) / 32_000}"
    audio = ("-f s16le -ar 16000 -i", directory / "talk.pcm", "-ar 48000")
    inputs.ffmpeg(video, *audio, "-preset ultrafast -g 50", directory / "talk.mp4")


def count_errors(wanted: list[str], found: list[str]) -> int:
    """The edit distance in words."""
    last = list(range(len(found) + 1))
    for number, word in enumerate(wanted, 1):
        new = [number]
        for at, other in enumerate(found):
            new.append(min(last[at] + (word != other), last[at + 1] + 1, new[at] + 1))
        last = new
    return last[-1]


def recognize_at_once(pcm: Path) -> list[str]:
    """Returns the words from one run of the workers' script."""
    scripts = HERE / "pipeline/python/captions"
    prepare = [sys.executable, HERE / "pipeline/python/archives/pack.py", "captions", MODEL]
    with tempfile.TemporaryDirectory() as directory:
        for archive in subprocess.check_output(prepare, text=True).splitlines():
            subprocess.run(["tar", "--extract", "--file", archive], cwd=directory, check=True)
        command = ["/usr/bin/python3", scripts / "recognize.py", directory, "en", pcm]
        lines = subprocess.check_output(command, env=os.environ | {"PYTHONPATH": directory})
    printed = [json.loads(line) for line in lines.splitlines() if line]
    return [word for cue in printed for word in words_of(cue["text"])]


def recognize_on_cluster(video: Path) -> list[str]:
    with start(*SMALL) as region, tempfile.TemporaryDirectory() as directory:
        region.json("captions", "on", "--model", MODEL)
        options = ("--recipe", "captions", "--wait", "--output", directory)
        (job,) = region.json("submit", str(video), *options)
        if job["state"] != "done" or job["reason"]:
            sys.exit(f"bench: job {job['job']} is {job['state']}: {job['reason']}")
        return words_of(Path(directory, "captions.vtt").read_text().removeprefix("WEBVTT"))


def measure() -> list[Figure]:
    speech = cached("speech", digest(Path(__file__), inputs.key()), make_speech)
    spoken = words_of((speech / "talk.txt").read_text())
    ours = 100 * count_errors(spoken, recognize_on_cluster(speech / "talk.mp4")) / len(spoken)
    at_once = 100 * count_errors(spoken, recognize_at_once(speech / "talk.pcm")) / len(spoken)
    return [Figure("Captions: word error rate", "%", ours, "one pass of the same model", at_once)]
