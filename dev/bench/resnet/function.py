"""Classifies five frames a second with ResNet-18. export.py writes the model."""

from pathlib import Path

import numpy as np
import onnxruntime

EVERY_S = 0.2
# A frame of 1280×544 becomes 528×224, whose centre is the model's input.
HEIGHT = 297

SIDE = 224
MEAN = np.array([0.485, 0.456, 0.406], np.float32)
DEVIATION = np.array([0.229, 0.224, 0.225], np.float32)

options = onnxruntime.SessionOptions()
options.intra_op_num_threads = 1
session = onnxruntime.InferenceSession(Path(__file__).parent / "resnet18.onnx", options)


def classify(pixels: np.ndarray) -> int:
    height, width, _ = pixels.shape
    top = (height - SIDE) // 2
    left = (width - SIDE) // 2
    centre = pixels[top : top + SIDE, left : left + SIDE].astype(np.float32)

    normalized = (centre / 255 - MEAN) / DEVIATION
    [logits] = session.run(None, {"input": normalized.transpose(2, 0, 1)[np.newaxis]})
    return int(logits.argmax())


def rows(frame):
    yield {"class": classify(frame.pixels)}
