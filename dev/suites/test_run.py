"""The runner as a process, with a tier of small suites."""

import json
import os
import signal
import subprocess
import sys
import time
from pathlib import Path

import pytest

from suite import Counts, count_libtest

DEADLINE_SECONDS = 120
PYTEST = "Suite('a', pytest('test_a.py', 'python'))"
NODE = "Suite('a', node('a'))"


@pytest.fixture(autouse=True)
def empty_clone(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("CI", raising=False)
    monkeypatch.setenv("PYTHONPATH", str(Path(__file__).parent))
    Path("python").symlink_to(sys.prefix)
    Path("web/tests").mkdir(parents=True)


def start(suites: str, *arguments: str, grace_seconds: int = 60) -> subprocess.Popen[str]:
    program = [
        "import execution, run",
        "from table import *",
        f"TIERS['test'] = [{suites}]",
        "run.NEEDS = {'met_': 'true', 'unmet_': 'false'}",
        "run.AT_ONCE = 2",
        f"execution.GRACE_SECONDS = {grace_seconds}",
        "exit(run.main())",
    ]
    command = [sys.executable, "-c", "\n".join(program), "test", *arguments]
    return subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)


def run(suites: str, *arguments: str, exit_code: int) -> str:
    runner = start(suites, *arguments)
    output, _ = runner.communicate(timeout=DEADLINE_SECONDS)
    assert runner.returncode == exit_code, output
    return output


def wait_for_file(name: str) -> None:
    deadline = time.monotonic() + DEADLINE_SECONDS
    while not Path(name).exists():
        assert time.monotonic() < deadline, f"{name} has not appeared"
        time.sleep(0.02)


@pytest.mark.parametrize(
    ("suite", "body", "counts", "exit_code"),
    [
        (PYTEST, "pass", "2 passed", 0),
        (PYTEST, "assert False", "1 passed, 1 failed", 1),
        (PYTEST, "pytest.skip()", "1 passed, 1 skipped", 1),
        (NODE, "{}", "2 passed", 0),
        (NODE, "t.assert.fail()", "1 passed, 1 failed", 1),
        (NODE, "t.skip()", "1 passed, 1 skipped", 1),
    ],
)
def test_the_summary_counts_tests(suite: str, body: str, counts: str, exit_code: int) -> None:
    Path("test_a.py").write_text(f"import pytest\ndef test_a(): pass\ndef test_b(): {body}")
    Path("web/tests/a.test.ts").write_text(
        f"import test from 'node:test'; test('a', () => {{}}); test('b', (t) => {body});"
    )

    assert f"Tests: {counts}\n" in run(suite, exit_code=exit_code)


@pytest.mark.parametrize("command", ["true", "echo '<testsuites/>' >$REPORT", "echo '<' >$REPORT"])
def test_a_suite_without_tests_fails_even_after_a_run_with_tests(command: str) -> None:
    run("""Suite('a', Tests("echo '<testcase/>' >$REPORT"))""", exit_code=0)

    assert "no tests" in run(f"Suite('a', Tests({command!r}))", exit_code=1)


def test_a_file_without_tests_fails_under_node() -> None:
    Path("web/tests/a.test.ts").touch()

    assert "Tests: 1 skipped" in run(NODE, exit_code=1)


@pytest.mark.parametrize(
    ("output", "counts"),
    [
        ("error: could not compile", Counts()),
        ("test result: FAILED. 3 passed; 2 failed; 1 ignored; 0 measured", Counts(3, 2, 1)),
        ("ℹ skipped 0\ntest result: ok. 3 passed; 0 failed; 0 ignored", Counts(3, 0, 0)),
        ("ℹ skipped 1\ntest result: ok. 3 passed; 0 failed; 0 ignored", Counts(3, 0, 1)),
    ],
)
def test_scenarios_are_counted(output: str, counts: Counts) -> None:
    assert count_libtest(output) == counts


def test_a_failure_shows_its_log_and_stops_no_other_suite() -> None:
    suites = "Suite('a', 'echo reason; false | true; true'), Suite('b', 'echo noise', alone=True)"

    output = run(suites, exit_code=1)

    assert "reason" in output and "noise" not in output
    assert "Suites: 1 of 2 passed" in output


def test_suites_run_side_by_side_before_those_that_run_alone() -> None:
    os.mkfifo("pipe")
    together = "Suite('b', 'echo hello >pipe'), Suite('c', 'cat pipe >received')"
    suites = f"Suite('a', 'grep hello received', alone=True), {together}"

    run(suites, exit_code=0)

    assert json.loads(run(suites, "--list", exit_code=0)) == ["b c", "a"]


def test_a_light_suite_leaves_its_processor_to_the_next() -> None:
    wait = f"timeout {DEADLINE_SECONDS // 2} sh -c 'until [ -e started ]; do sleep 0.1; done'"
    waiting = f"Suite('a', {wait!r}, is_light=True), Suite('b', {wait!r})"

    run(f"{waiting}, Suite('c', 'touch started')", exit_code=0)


def test_suites_are_chosen_by_name() -> None:
    suites = "Suite('a', 'true'), Suite('b', 'false')"

    run(suites, "a", exit_code=0)

    assert "no suite c. Choose from: a b" in run(suites, "a", "c", exit_code=1)


def test_what_cannot_run_is_named_and_fails_ci(monkeypatch: pytest.MonkeyPatch) -> None:
    suites = "Suite('a', 'echo $SKIP', needs='met_'), Suite('b', 'true', needs='unmet_')"

    assert "cannot run them: b unmet_*\n" in run(suites, exit_code=0)
    assert Path("build/logs/a.log").read_text() == "--skip unmet_\n"
    assert "0 of 0 passed" in run(suites, "b", exit_code=1)

    monkeypatch.setenv("CI", "true")
    assert "CI must leave out nothing" in run(suites, "a", exit_code=1)


@pytest.mark.parametrize("interrupt", [signal.SIGINT, signal.SIGTERM])
def test_an_interrupt_lets_suites_clean_up_and_ends_their_daemons(interrupt: int) -> None:
    command = """trap 'touch cleaned; exit' INT
        setsid --fork sh -c 'sleep 600 & echo $! >pid; touch started; wait'
        while true; do sleep 0.1; done"""
    runner = start(f"Suite('a', {command!r}), Suite('b', 'touch later', alone=True)")
    wait_for_file("started")

    runner.send_signal(interrupt)
    wait_for_file("cleaned")
    assert runner.stdout and any("Stopping" in line for line in runner.stdout)
    runner.send_signal(signal.SIGINT)

    assert runner.wait(DEADLINE_SECONDS) == 130
    assert not Path("/proc", Path("pid").read_text().strip()).exists()
    assert not Path("later").exists()


@pytest.mark.parametrize(("ending", "exit_code"), [("kill -INT $$", 1), ("true", 0)])
def test_no_daemon_outlives_a_suite_that_has_ended(ending: str, exit_code: int) -> None:
    command = f"setsid sleep 600 & echo $! >pid; {ending}"

    runner = start(f"Suite('a', {command!r})", grace_seconds=0)

    assert runner.wait(DEADLINE_SECONDS) == exit_code
    assert not Path("/proc", Path("pid").read_text().strip()).exists()
