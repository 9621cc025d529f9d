"""Recognizes speech. `vp-worker` runs it in the sandbox, and reads the lines that it prints.

    recognize.py MODEL detect FILE...       prints the language, or nothing without speech
    recognize.py MODEL LANGUAGE FILE        prints each word as JSON, with times in seconds

Each FILE is PCM: 16 kHz, one channel, 16 bits, little-endian. An empty line only shows progress.
"""

import json
import sys
from typing import Any

import ctranslate2
import numpy
from faster_whisper import WhisperModel
from faster_whisper.vad import VadOptions, get_speech_timestamps

RATE = 16_000
# Whisper reads 30 s at a time. If it is unsure of the language, it reads the next ones.
DETECTION_WINDOWS = 3
# Whisper invents text for silence and music, so it gets only what a detector calls speech. In the
# samples the detector gives music up to 0.88 and speech 0.99, so its default of 0.5 is too low.
SPEECH = VadOptions(threshold=0.9, neg_threshold=0.35, min_speech_duration_ms=250)
# Whisper's own limit. A text that compresses better is one phrase, repeated by mistake.
MAX_COMPRESSION = 2.4


def read(path: str) -> Any:
    return numpy.fromfile(path, "<i2").astype(numpy.float32) / 32768


def load(directory: str) -> WhisperModel:
    # Whisper tries an unlikely text again with random choices.
    ctranslate2.set_random_seed(1)
    # Each core has a task of its own.
    return WhisperModel(directory, device="cpu", compute_type="int8", cpu_threads=1)


def detect_language(directory: str, paths: list[str]) -> None:
    speech: list[Any] = []
    for audio in map(read, paths):
        speech += [audio[it["start"] : it["end"]] for it in get_speech_timestamps(audio, SPEECH)]
        print(flush=True)
        if sum(map(len, speech)) >= DETECTION_WINDOWS * 30 * RATE:
            break
    if not speech:
        return
    model, audio = load(directory), numpy.concatenate(speech)
    if not model.model.is_multilingual:
        print("en")
        return
    print(model.detect_language(audio, language_detection_segments=DETECTION_WINDOWS)[0])


def transcribe(directory: str, language: str, path: str) -> None:
    model = load(directory)
    if language not in model.supported_languages:
        raise ValueError(f"the model does not know the language {language}")
    segments, _ = model.transcribe(
        read(path),
        language,
        word_timestamps=True,
        vad_filter=True,
        vad_parameters=SPEECH,
        # With it, one wrong sentence can repeat until the end.
        condition_on_previous_text=False,
    )
    for segment in segments:
        for word in segment.words if segment.compression_ratio <= MAX_COMPRESSION else ():
            print(json.dumps({"start_s": word.start, "end_s": word.end, "text": word.word}))
        print(flush=True)


if __name__ == "__main__":
    _, model, language, *paths = sys.argv
    try:
        if language == "detect":
            detect_language(model, paths)
        else:
            transcribe(model, language, *paths)
    except Exception as error:  # in the form of ffmpeg's errors, which the caller reads
        sys.exit(f"[error] {error}")
