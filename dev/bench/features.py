"""Measures the quality of captions, of AV1 and of the loudness."""

import difflib
import itertools
import json
import os
import re
import statistics
import subprocess
import sys
import tempfile
import wave
from pathlib import Path

import inputs
import tasks
from common import HERE, SAMPLES, cached, digest, interpolate_bytes, note, row, table
from region import Region

MODEL = "openai/whisper-tiny"
SPEECH_S = 300
CLIPS = ["bigbuckbunny.mp4", "bikes.mp4", "carphone_pristine.mp4", "clip-60s.mp4"]
H264_CRFS = [17, 20, 23, 26]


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


def speech() -> Path:
    return cached("speech", digest(Path(__file__), inputs.key()), make_speech)


def count_errors(wanted: list[str], found: list[str]) -> int:
    """The edit distance in words."""
    last = list(range(len(found) + 1))
    for number, word in enumerate(wanted, 1):
        new = [number]
        for at, other in enumerate(found):
            new.append(min(last[at] + (word != other), last[at + 1] + 1, new[at] + 1))
        last = new
    return last[-1]


def recognize_at_once(pcm: Path) -> list[tuple[str, float]]:
    """Each word with its start, from one run of the workers' script."""
    scripts = HERE / "pipeline/python/captions"
    prepare = [sys.executable, HERE / "pipeline/python/archives/pack.py", "captions", MODEL]
    with tempfile.TemporaryDirectory() as directory:
        for archive in subprocess.check_output(prepare, text=True).splitlines():
            subprocess.run(["tar", "--extract", "--file", archive], cwd=directory, check=True)
        command = ["/usr/bin/python3", scripts / "recognize.py", directory, "en", pcm]
        lines = subprocess.check_output(command, env=os.environ | {"PYTHONPATH": directory})
    printed = [json.loads(line) for line in lines.splitlines() if line]
    return [(word, it["start_s"]) for it in printed for word in words_of(it["text"])]


def transcode(region: Region, clip: Path, directory: str, *options: str) -> dict:
    (job,) = region.json("submit", str(clip), "--wait", "--output", directory, *options)
    if job["state"] != "done" or job["reason"]:
        sys.exit(f"bench: job {job['job']} is {job['state']}: {job['reason']}")
    return job


def captions(region: Region) -> None:
    region.json("captions", "on", "--model", MODEL)
    with tempfile.TemporaryDirectory() as directory:
        transcode(region, speech() / "talk.mp4", directory, "--recipe", "captions")
        cues = Path(directory, "captions.vtt").read_text().split("\n\n")[1:]
    ours: list[str] = []
    # Number of a cue's first word → its start.
    starts_s: dict[int, float] = {}
    for cue in cues:
        starts_s[len(ours)] = 60 * int(cue[3:5]) + float(cue[6:12])
        ours += words_of(cue)
    once = recognize_at_once(speech() / "talk.pcm")
    reference, spoken = [word for word, _ in once], words_of((speech() / "talk.txt").read_text())
    same = difflib.SequenceMatcher(None, ours, reference, autojunk=False).get_matching_blocks()
    pairs = [
        (starts_s[own + at], *once[other + at])
        for own, other, count in same
        for at in range(count)
        if own + at in starts_s
    ]
    distances_s = [abs(own_s - other_s) for own_s, _, other_s in pairs]
    worst = pairs[distances_s.index(max(distances_s))]
    note(f"the worst cue, its word, and that in one run: {worst}")
    errors = (f"{count_errors(spoken, it) / len(spoken):.1%}" for it in (ours, reference))
    near = f"{sum(it <= 0.5 for it in distances_s)} of {len(distances_s)}"
    table("words", "errors of vp", "of one run", "cues", "within 0.5 s", "median", "worst")
    times = (f"{it(distances_s):.2f} s" for it in (statistics.median, max))
    row(len(spoken), *errors, len(cues), near, *times)


def read_log(*words: str | Path) -> str:
    command = ["ffmpeg", "-nostdin", "-nostats", *words, "-f", "null", "-"]
    return subprocess.run(command, stderr=subprocess.PIPE, text=True, check=True).stderr


def measure_audio(file: Path) -> tuple[float, float]:
    """Integrated loudness and true peak."""
    summary = read_log("-i", file, "-vn", "-af", "ebur128=peak=true").rpartition("Summary")[2]
    loudness, peak = re.findall(r"(?:I|Peak): +(\S+)", summary)
    return float(loudness), float(peak)


def loudness(region: Region) -> None:
    table("audio", "before", "setting", "result", "true peak")
    clips = {"soundtrack": SAMPLES / "clip-60s.mp4", "speech": speech() / "talk.mp4"}
    for (name, clip), lufs in itertools.product(clips.items(), ("-23", "-16", "-14")):
        with tempfile.TemporaryDirectory() as directory:
            transcode(region, clip, directory, "--recipe", "audio", "--loudness", lufs)
            result, peak = measure_audio(Path(directory, "audio.m4a"))
        row(name, f"{measure_audio(clip)[0]} LUFS", lufs, f"{result} LUFS", f"{peak} dBTP")


def encode(clip: Path) -> list[tuple[int, float]]:
    """Bytes and SSIM in dB: of AV1 with its defaults, then of H.264 for each of `H264_CRFS`."""
    videos = ["{codec: av1}", *(f"{{crf: {crf}}}" for crf in H264_CRFS)]
    outputs = [
        f"{{name: {n}.mp4, kind: transcode, mute: true, video: {it}}}"
        for n, it in enumerate(videos)
    ]
    with tempfile.NamedTemporaryFile("w", suffix=".yaml") as recipe:
        print(f"summary: s\noutputs: [{', '.join(outputs)}]", file=recipe, flush=True)
        with tasks.planned(clip, Path(recipe.name)) as job, tasks.transcoder(job) as transcoder:
            for task in [*(job.tasks["chunks"] or [job.tasks["unchunked"]]), job.tasks["assemble"]]:
                transcoder.send(task)
                transcoder.receive()
            results = job.directory / "s3/results/results" / job.plan["job"]
            files = [results / f"{number}.mp4" for number in range(len(videos))]
            logs = (read_log("-i", file, "-i", clip, "-lavfi", "ssim") for file in files)
            ssims = (float(re.findall(r"All:\S+ \((\S+)\)", log)[0]) for log in logs)
            return [(file.stat().st_size, ssim) for file, ssim in zip(files, ssims, strict=True)]


def av1() -> None:
    table("clip", "SSIM", "AV1", "H.264 at that SSIM", "difference")
    for name in CLIPS:
        (size, ssim), *h264 = encode(SAMPLES / name)
        equal = interpolate_bytes(h264, ssim)
        sizes = (f"{count / 1000:.0f} kB" for count in (size, equal))
        row(name, f"{1 - 10 ** (-ssim / 10):.4f}", *sizes, f"{size / equal - 1:+.0%}")
