"""What runs on an executor: the S3 client, and the exchange with `vp-worker`."""

import os
import signal
import subprocess
import sys
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
from botocore.exceptions import NoCredentialsError

from vpdriver import objects, transcoder
from vpdriver.errors import Interrupted


def test_a_client_that_found_no_credentials_is_replaced(monkeypatch: pytest.MonkeyPatch) -> None:
    client = Mock(head_object=Mock(side_effect=[NoCredentialsError(), {}]))
    create_client = Mock(return_value=client)
    monkeypatch.setattr("boto3.session.Session.client", create_client)
    store = objects.Store("http://nowhere", "r", "results")
    with pytest.raises(Interrupted):
        store.exists("key")
    assert store.exists("key")
    assert create_client.call_count == 2


# In place of an outcome, it reports its process id and its environment.
FAKE_WORKER = """#!/bin/sh
while read -r request; do
    [ "$request" != die ] || exit 9
    [ "$request" != slow ] || for _ in $(seq 40); do echo; sleep 0.1; done
    echo "[$$, \\"$TMPDIR $VP_RESULTS_BUCKET\\"]"
done
"""


@pytest.fixture
def fake_worker(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    binary = tmp_path / "vp-worker"
    binary.write_text(FAKE_WORKER)
    binary.chmod(0o755)
    monkeypatch.setenv("VP_TRANSCODER", str(binary))
    monkeypatch.setenv("SPARK_LOCAL_DIRS", f"{tmp_path},/second")
    monkeypatch.setattr(transcoder, "_transcoder", None)


def send(request: str) -> Any:
    return transcoder.transcode(request, {"VP_RESULTS_BUCKET": "results"}, beat=lambda: None)


@pytest.mark.usefixtures("fake_worker")
def test_the_transcoder_is_reused_and_replaced_when_it_dies(tmp_path: Path) -> None:
    orphan = tmp_path / "python-worker-0"
    orphan.mkdir()
    pid, environment = send("{}")
    assert environment == f"{tmp_path}/python-worker-{os.getpid()} results"
    assert not orphan.exists()

    assert send("x" * 100_000)[0] == pid
    assert send("die")["state"] == "exhausted"
    assert send("{}")[0] != pid


@pytest.mark.usefixtures("fake_worker")
def test_a_hung_transcoder_does_not_outlive_its_python_worker(tmp_path: Path) -> None:
    directory = tmp_path / "python-worker-0"
    directory.mkdir()
    environment = os.environ | {"TMPDIR": str(directory)}
    pipe = subprocess.PIPE
    orphan = subprocess.Popen(tmp_path / "vp-worker", stdin=pipe, stdout=pipe, env=environment)
    try:
        # Its environment is visible only once it runs.
        assert orphan.stdin and orphan.stdout
        os.write(orphan.stdin.fileno(), b"{}\n")
        orphan.stdout.readline()

        orphan.send_signal(signal.SIGSTOP)
        send("{}")
        assert orphan.wait(timeout=60) == -signal.SIGKILL
    finally:
        orphan.kill()


@pytest.mark.usefixtures("fake_worker")
def test_the_transcoder_is_replaced_when_it_hangs_but_not_when_it_is_slow(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(transcoder, "POLL_S", 0.15)
    pid, environment = send("slow")
    leftover = Path(environment.removesuffix(" results"), "chunk")
    leftover.touch()

    os.kill(pid, signal.SIGSTOP)
    assert send("x" * 100_000)["state"] == "hung"
    assert not leftover.exists()
    assert send("{}")[0] != pid


def test_a_task_does_not_import_boto3() -> None:
    script = """
import sys, unittest.mock
sys.modules.update(pyspark=unittest.mock.Mock(), boto3=None)
sys.modules["pyspark.serializers"] = unittest.mock.Mock(FramedSerializer=object)
import vpdriver.serialization, vpdriver.spark_task
"""
    subprocess.run(
        [sys.executable, "-c", script], cwd=f"{os.path.dirname(__file__)}/..", check=True
    )
