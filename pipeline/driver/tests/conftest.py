"""Puts the package, the tests' own modules and what all tests share on the path."""

import os
import signal
import sys

import pytest

HERE = os.path.dirname(__file__)
sys.path[:0] = [HERE, os.path.dirname(HERE), os.path.join(HERE, "../../../tests/helpers")]
os.environ["VP_TRANSCODER"] = os.path.abspath(os.path.join(HERE, "../../../bin/vp-worker"))
os.environ.setdefault(
    "VP_COMPONENTS", os.path.abspath(os.path.join(HERE, "../../../build/components"))
)

# As after Ctrl-C, pytest then ends its fixtures. Their servers have sessions of their own.
signal.signal(signal.SIGTERM, signal.default_int_handler)


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "slow: runs in make e2e instead of make test")


@pytest.fixture(autouse=True)
def forget_events(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("vpdriver.common.events._pending", {})
