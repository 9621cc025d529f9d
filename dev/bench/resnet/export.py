"""Downloads ResNet-18 from Hugging Face, and writes it as ONNX to the path in the argument.

It builds the graph itself, because PyTorch's exporter would be a download of 3 GB.
"""

import sys

import onnx
from huggingface_hub import hf_hub_download
from onnx import TensorProto, helper, numpy_helper
from safetensors.numpy import load_file

weights = load_file(hf_hub_download("timm/resnet18.a1_in1k", "model.safetensors"))
nodes: list[onnx.NodeProto] = []


def add_node(operator: str, *inputs: str, **attributes: object) -> str:
    """Returns the name of the node's output."""
    output = f"{operator}{len(nodes)}"
    nodes.append(helper.make_node(operator, inputs, [output], **attributes))
    return output


def convolve(features: str, convolution: str, norm: str, stride: int) -> str:
    """Adds a convolution and its batch normalization, given the names of their weights."""
    kernel = f"{convolution}.weight"
    padding = weights[kernel].shape[-1] // 2
    features = add_node("Conv", features, kernel, strides=[stride] * 2, pads=[padding] * 4)

    parameters = [f"{norm}.{name}" for name in ("weight", "bias", "running_mean", "running_var")]
    return add_node("BatchNormalization", features, *parameters)


def add_block(shortcut: str, name: str) -> str:
    stride = 2 if f"{name}.downsample.0.weight" in weights else 1
    features = add_node("Relu", convolve(shortcut, f"{name}.conv1", f"{name}.bn1", stride))
    features = convolve(features, f"{name}.conv2", f"{name}.bn2", 1)

    if stride > 1:
        shortcut = convolve(shortcut, f"{name}.downsample.0", f"{name}.downsample.1", stride)
    return add_node("Relu", add_node("Add", features, shortcut))


def build_graph() -> onnx.GraphProto:
    features = add_node("Relu", convolve("input", "conv1", "bn1", 2))
    features = add_node("MaxPool", features, kernel_shape=[3, 3], strides=[2, 2], pads=[1] * 4)
    for layer in range(1, 5):
        for block in range(2):
            features = add_block(features, f"layer{layer}.{block}")
    features = add_node("Flatten", add_node("GlobalAveragePool", features))
    logits = add_node("Gemm", features, "fc.weight", "fc.bias", transB=1)

    used_weights = [name for node in nodes for name in node.input if name in weights]
    return helper.make_graph(
        nodes,
        "resnet18",
        [helper.make_tensor_value_info("input", TensorProto.FLOAT, [1, 3, 224, 224])],
        [helper.make_tensor_value_info(logits, TensorProto.FLOAT, [1, 1000])],
        [numpy_helper.from_array(weights[name], name) for name in used_weights],
    )


# The newest versions of the format can be ahead of ONNX Runtime.
operator_sets = [helper.make_opsetid("", 17)]
onnx.save(helper.make_model(build_graph(), opset_imports=operator_sets, ir_version=8), sys.argv[1])
