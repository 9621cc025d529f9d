"""Finds people, cars and the other everyday objects of COCO, and yields a row for each.

The neural network is DETR with a ResNet-50. Run export.py once to put it into this directory.
"""

import json
from pathlib import Path

import onnxruntime

# More or larger frames find more objects, but a live stream then needs more than one core.
EVERY_S = 1
HEIGHT = 360

MIN_SCORE = 0.9

MODEL = Path(__file__).parent / "detr.onnx"
if not MODEL.exists():
    raise FileNotFoundError(f"{MODEL.name} is missing; create it with export.py")

options = onnxruntime.SessionOptions()
# vp already runs one process on each core.
options.intra_op_num_threads = 1
session = onnxruntime.InferenceSession(MODEL, options)
labels = json.loads(session.get_modelmeta().custom_metadata_map["labels"])


def rows(frame):
    classes, scores, boxes = session.run(None, {"pixels": frame.pixels})
    for class_id, score, box in zip(classes, scores, boxes, strict=True):
        if score >= MIN_SCORE:
            yield {"label": labels[class_id], "score": score.round(2), "box": box.round(3)}
