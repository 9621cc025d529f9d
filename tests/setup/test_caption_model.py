"""The download of the model for captions."""

import re
import runpy
import sys
from pathlib import Path
from unittest.mock import Mock

import pytest

ROOT = Path(__file__).resolve().parents[2]


def test_the_default_model_is_downloaded_at_a_fixed_commit(monkeypatch, tmp_path):
    source = (ROOT / "pipeline/transcode/src/archives/pack.rs").read_text()
    [default_model] = re.findall(r'DEFAULT_SPEECH_MODEL: &str = "(.+?)"', source)

    download = Mock(side_effect=OSError("offline"))
    monkeypatch.setitem(sys.modules, "huggingface_hub", Mock(snapshot_download=download))
    for module in ["numpy", "ctranslate2.specs", "safetensors.numpy", "tokenizers"]:
        monkeypatch.setitem(sys.modules, module, Mock())

    script = runpy.run_path(str(ROOT / "pipeline/python/captions/convert_model.py"))
    with pytest.raises(SystemExit, match="offline"):
        script["main"](default_model, tmp_path / "model")
    assert re.fullmatch("[0-9a-f]{40}", download.call_args.kwargs["revision"])
