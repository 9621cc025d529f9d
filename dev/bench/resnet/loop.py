"""Prints the rows of function.py as a plain script would make them: with PyAV, on one thread."""

import json
import sys

import av
from function import EVERY_S, classify

with av.open(sys.argv[1]) as container:
    stream = container.streams.video[0]
    stream.codec_context.thread_count = 1
    step = round(EVERY_S * stream.average_rate)

    for number, frame in enumerate(container.decode(stream)):
        if number % step == 0:
            pixels = frame.to_ndarray(width=528, height=224, format="rgb24", threads=1)
            print(json.dumps({"time_s": frame.time, "class": classify(pixels)}))
