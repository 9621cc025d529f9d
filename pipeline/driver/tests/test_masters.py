"""The driver follows the Spark masters through failovers and moves."""

import json
from pathlib import Path

import pytest

from vpdriver import masters


def describe_master(status: str, *apps: str) -> bytes:
    listed = [{"id": app, "name": masters.APP_NAME} for app in apps]
    state = {"url": "spark://master:7077", "status": status, "activeapps": listed}
    return json.dumps(state).encode()


def test_the_driver_waits_until_the_standby_has_recovered(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    hosts_file = tmp_path / "hosts"
    hosts_file.write_text("dead spark-master\nstandby spark-master\n")
    statuses = ["STANDBY", "RECOVERING", "ALIVE"]

    def respond(address: str, _path: str) -> bytes:
        return b"" if address == "dead" else describe_master(statuses.pop(0))

    monkeypatch.setattr(masters, "_request", respond)
    masters.wait_for_active(str(hosts_file))
    assert not statuses


def test_the_driver_notices_that_a_master_at_a_new_address_has_dropped_it(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    hosts_file = tmp_path / "hosts"
    hosts_file.write_text("old spark-master\n")
    responses = {
        "old": [describe_master("ALIVE", "app-1")],
        "new": [describe_master("ALIVE")] * masters.MISSES_IN_A_ROW,
    }

    def respond_and_move(address: str, _path: str) -> bytes:
        hosts_file.write_text("broker kafka\nnew spark-master-1\nnew spark-master\n")
        return responses[address].pop()

    monkeypatch.setattr(masters, "_request", respond_and_move)
    monkeypatch.setattr(masters, "CHECK_EVERY_S", 0)
    with pytest.raises(RuntimeError, match="does not list this application"):
        masters.watch_registration(str(hosts_file), "app-1")
    assert responses == {"old": [], "new": []}
