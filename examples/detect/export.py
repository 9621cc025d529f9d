"""Downloads DETR from Hugging Face, and writes it as detr.onnx beside function.py.

Only this script needs PyTorch, so the workers get by with the much smaller ONNX Runtime.
"""

import json
from pathlib import Path

import torch
from transformers import DetrForObjectDetection

REPOSITORY = "facebook/detr-resnet-50"
REVISION = "1d5f47bd3bdd2c4bbfa585418ffe6da5028b4c0b"
MODEL = Path(__file__).parent / "detr.onnx"

# The network was trained on images that were normalized with these statistics of ImageNet.
MEAN = torch.tensor([0.485, 0.456, 0.406])
DEVIATION = torch.tensor([0.229, 0.224, 0.225])


class Detector(torch.nn.Module):
    """Takes `frame.pixels`, and returns the classes, scores and boxes of 100 candidates."""

    def __init__(self, detr):
        super().__init__()
        self.detr = detr

    def forward(self, pixels):
        normalized = (pixels / 255 - MEAN) / DEVIATION
        output = self.detr(pixel_values=normalized.permute(2, 0, 1).unsqueeze(0))

        # The last class stands for "no object".
        scores, classes = output.logits[0].softmax(-1)[:, :-1].max(-1)
        centres, sizes = output.pred_boxes[0].split(2, dim=-1)
        boxes = torch.cat([centres - sizes / 2, centres + sizes / 2], dim=-1)
        return classes, scores, boxes.clamp(0, 1)


def main():
    detr = DetrForObjectDetection.from_pretrained(REPOSITORY, revision=REVISION)
    frame = torch.zeros(360, 640, 3, dtype=torch.uint8)
    any_size = {"pixels": {0: "height", 1: "width"}}
    program = torch.onnx.export(Detector(detr).eval(), (frame,), dynamic_shapes=any_size)

    labels = [label for _, label in sorted(detr.config.id2label.items())]
    program.model.metadata_props["labels"] = json.dumps(labels)
    program.save(MODEL, external_data=False)
    print(f"wrote {MODEL}")


if __name__ == "__main__":
    main()
