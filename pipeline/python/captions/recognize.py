"""Speech-to-text. `vp-worker` runs this script in the sandbox, and reads the lines that it prints.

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

SAMPLE_RATE = 16_000
# Whisper reads one window at a time. If it is unsure of the language, it reads the next ones.
WINDOW_S = 30
DETECTION_WINDOWS = 3
# Whisper invents text for silence and music, so voice activity detection (VAD) filters its input.
# In the samples, music scores up to 0.88 and speech 0.99, so the default of 0.5 is too low.
VAD_OPTIONS = VadOptions(threshold=0.9, neg_threshold=0.35, min_speech_duration_ms=250)
# This is Whisper's own limit. A text that compresses better is one phrase, repeated by mistake.
MAX_COMPRESSION = 2.4


def read_pcm(path: str) -> Any:
    return numpy.fromfile(path, "<i2").astype(numpy.float32) / 32768


def load_model(directory: str) -> WhisperModel:
    # The seed is fixed, because Whisper decodes an unlikely text again with random sampling.
    ctranslate2.set_random_seed(1)
    # One thread is enough, because each core runs a task of its own.
    return WhisperModel(directory, device="cpu", compute_type="int8", cpu_threads=1)


def detect_language(directory: str, paths: list[str]) -> None:
    speech: list[Any] = []
    for path in paths:
        audio = read_pcm(path)
        for span in get_speech_timestamps(audio, VAD_OPTIONS):
            speech.append(audio[span["start"] : span["end"]])
        print(flush=True)
        if sum(map(len, speech)) >= DETECTION_WINDOWS * WINDOW_S * SAMPLE_RATE:
            break
    if not speech:
        return

    model = load_model(directory)
    if not model.model.is_multilingual:
        print("en")
        return
    language, *_ = model.detect_language(
        numpy.concatenate(speech), language_detection_segments=DETECTION_WINDOWS
    )
    print(language)


def transcribe(directory: str, language: str, path: str) -> None:
    model = load_model(directory)
    if language not in model.supported_languages:
        raise ValueError(f"the model does not know the language {language}")

    segments, _ = model.transcribe(
        read_pcm(path),
        language,
        word_timestamps=True,
        vad_filter=True,
        vad_parameters=VAD_OPTIONS,
        # With conditioning, one wrong sentence can repeat until the end.
        condition_on_previous_text=False,
    )
    for segment in segments:
        if segment.compression_ratio <= MAX_COMPRESSION:
            for word in segment.words:
                print(json.dumps({"start_s": word.start, "end_s": word.end, "text": word.word}))
        print(flush=True)


if __name__ == "__main__":
    _, model, language, *paths = sys.argv
    try:
        if language == "detect":
            detect_language(model, paths)
        else:
            transcribe(model, language, *paths)
    except Exception as error:
        # The caller parses this like an error in ffmpeg's log.
        sys.exit(f"[error] {error}")
