"""Converts a Whisper model from the format of Transformers to that of CTranslate2, in 8 bits.

    convert_model.py MODEL DIRECTORY

CTranslate2's own converter needs PyTorch, which is larger than all other dependencies together.
"""

import json
import shutil
import sys
from pathlib import Path
from typing import Any

import numpy
from ctranslate2.specs import WhisperSpec
from huggingface_hub import snapshot_download
from safetensors.numpy import load_file
from tokenizers import Tokenizer

# These patterns leave out the copies of the weights in other precisions that some models have.
WEIGHT_FILES = ["model.safetensors", "model-*.safetensors"]
COPIED_FILES = ["tokenizer.json", "preprocessor_config.json"]
CONFIG_FILES = ["config.json", "generation_config.json"]
# The default model and that of the tests are pinned to commits, so that a change to their
# repositories cannot change what vp downloads. Other models come from their main branch.
REVISIONS = {
    "openai/whisper-small": "973afd24965f72e36ca33b3055d56a652f456b4d",
    "openai/whisper-tiny": "169d4a4341b33bc18d8881c4b69c2e104e1cc0af",
}


class Weights:
    """Copies weights into a CTranslate2 spec. Each `name` is that of a module in Transformers."""

    def __init__(self, files: list[Path]) -> None:
        self.arrays = {name: array for file in files for name, array in load_file(file).items()}

    def get(self, name: str) -> Any:
        return self.arrays[f"model.{name}"].astype(numpy.float32)

    def fill_linear(self, spec: Any, *names: str) -> None:
        """Fuses several linear layers into one. The key projection has no bias, so it gets 0."""
        weights = [self.get(f"{name}.weight") for name in names]
        biases = [
            numpy.zeros(len(weight), numpy.float32)
            if name.endswith("k_proj")
            else self.get(f"{name}.bias")
            for name, weight in zip(names, weights, strict=True)
        ]
        spec.weight = numpy.concatenate(weights)
        spec.bias = numpy.concatenate(biases)

    def fill_norm(self, spec: Any, name: str) -> None:
        spec.gamma = self.get(f"{name}.weight")
        spec.beta = self.get(f"{name}.bias")

    def fill_attention(self, spec: Any, name: str, *groups: list[str]) -> None:
        self.fill_norm(spec.layer_norm, f"{name}_layer_norm")
        for linear, group in zip(spec.linear, [*groups, ["out"]], strict=True):
            self.fill_linear(linear, *(f"{name}.{part}_proj" for part in group))

    def fill_stack(self, spec: Any, name: str) -> None:
        """Fills all layers of the encoder or of the decoder."""
        spec.position_encodings.encodings = self.get(f"{name}.embed_positions.weight")
        self.fill_norm(spec.layer_norm, f"{name}.layer_norm")
        for number, layer in enumerate(spec.layer):
            prefix = f"{name}.layers.{number}"
            self.fill_attention(layer.self_attention, f"{prefix}.self_attn", ["q", "k", "v"])
            if name == "decoder":
                self.fill_attention(layer.attention, f"{prefix}.encoder_attn", ["q"], ["k", "v"])
            self.fill_norm(layer.ffn.layer_norm, f"{prefix}.final_layer_norm")
            self.fill_linear(layer.ffn.linear_0, f"{prefix}.fc1")
            self.fill_linear(layer.ffn.linear_1, f"{prefix}.fc2")


def fill_tokens(spec: Any, source: Path, count: int, generation: dict[str, Any]) -> None:
    ids = Tokenizer.from_file(str(source / "tokenizer.json")).get_vocab()
    tokens = sorted(ids, key=ids.get)[:count]
    # Older tokenizers lack the timestamp tokens, which are 20 ms apart.
    timestamps = [f"<|{step / 50:.2f}|>" for step in range(count - len(tokens))]
    spec.register_vocabulary(tokens + timestamps)

    spec.config.suppress_ids = generation["suppress_tokens"]
    spec.config.suppress_ids_begin = generation["begin_suppress_tokens"]
    spec.config.alignment_heads = generation["alignment_heads"]
    spec.config.lang_ids = sorted(generation.get("lang_to_id", {}).values())


def convert(source: Path, target: Path) -> None:
    config = json.loads((source / "config.json").read_text())
    generation = json.loads((source / "generation_config.json").read_text())
    if config["model_type"] != "whisper":
        raise ValueError(f"its type is {config['model_type']}")

    spec = WhisperSpec(
        config["encoder_layers"],
        config["encoder_attention_heads"],
        config["decoder_layers"],
        config["decoder_attention_heads"],
    )
    weights = Weights([file for pattern in WEIGHT_FILES for file in source.glob(pattern)])
    weights.fill_stack(spec.encoder, "encoder")
    weights.fill_linear(spec.encoder.conv1, "encoder.conv1")
    weights.fill_linear(spec.encoder.conv2, "encoder.conv2")
    weights.fill_stack(spec.decoder, "decoder")

    embeddings = weights.get("decoder.embed_tokens.weight")
    spec.decoder.embeddings.weight = embeddings
    spec.decoder.projection.weight = embeddings.copy()
    fill_tokens(spec, source, len(embeddings), generation)

    spec.validate()
    spec.optimize(quantization="int8")
    target.mkdir()
    spec.save(str(target))
    for name in COPIED_FILES:
        shutil.copyfile(source / name, target / name)


def main(model: str, target: Path) -> None:
    source = Path(model)
    try:
        if not source.is_dir():
            patterns = WEIGHT_FILES + COPIED_FILES + CONFIG_FILES
            source = target.with_name("download")
            revision = REVISIONS.get(model)
            snapshot_download(model, revision=revision, allow_patterns=patterns, local_dir=source)
    except Exception as error:  # The client has many types of errors.
        sys.exit(f"{model} is no directory, and cannot be downloaded from Hugging Face: {error}")

    try:
        convert(source, target)
    except Exception as error:  # The files are untrusted, so anything can fail.
        files = ", ".join([WEIGHT_FILES[0], *CONFIG_FILES, *COPIED_FILES])
        sys.exit(f"{model} is no Whisper model with the files {files}: {error!r}")


if __name__ == "__main__":
    main(sys.argv[1], Path(sys.argv[2]))
