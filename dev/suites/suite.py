"""What a suite is, and how the report of its tool is read."""

import re
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Literal
from xml.etree import ElementTree

LOGS = Path("build/logs")


@dataclass(frozen=True)
class Tests:
    """A command that runs tests and reports on them."""

    command: str
    format: Literal["junit", "libtest"] = "junit"
    # This is only for a tool that cannot write to $REPORT.
    report: Path | None = None


@dataclass(frozen=True)
class Suite:
    name: str
    # A plain command passes if it exits with 0.
    action: Tests | str
    # The suite waits for those that run side by side, and then has the computer to itself.
    alone: bool = False
    # The suite mostly waits for timers, so it does not keep the next one from starting.
    is_light: bool = False
    needs: str | None = None

    @property
    def command(self) -> str:
        return self.action if isinstance(self.action, str) else self.action.command

    @property
    def log(self) -> Path:
        return LOGS / f"{self.name}.log"

    @property
    def report(self) -> Path:
        if isinstance(self.action, Tests) and self.action.report:
            return self.action.report
        return LOGS / f"{self.name}.xml"


@dataclass(frozen=True)
class Counts:
    passed: int = 0
    failed: int = 0
    skipped: int = 0

    def __str__(self) -> str:
        parts = [f"{count} {outcome}" for outcome, count in vars(self).items() if count]
        return ", ".join(parts) or "no tests"


@dataclass(frozen=True)
class Result:
    name: str
    exit_code: int
    counts: Counts | None
    seconds: float

    @property
    def is_ok(self) -> bool:
        """Tools exit with 0 after skipping a test, and some after finding none."""
        if self.counts and (self.counts.failed or self.counts.skipped or not self.counts.passed):
            return False
        return self.exit_code == 0

    def __str__(self) -> str:
        verdict = "ok" if self.is_ok else "FAILED"
        return f"{verdict:7} {self.name:16} {self.seconds:5.0f} s  {self.counts or ''}".rstrip()


def add_counts(counts: Sequence[Counts]) -> Counts:
    return Counts(
        passed=sum(count.passed for count in counts),
        failed=sum(count.failed for count in counts),
        skipped=sum(count.skipped for count in counts),
    )


def count_tests(suite: Suite) -> Counts | None:
    if isinstance(suite.action, str):
        return None
    if suite.action.format == "libtest":
        return count_libtest(suite.log.read_text(errors="replace"))

    try:
        cases = ElementTree.parse(suite.report).iter("testcase")
    except OSError, ElementTree.ParseError:
        return Counts()
    return add_counts([count_junit_case(case) for case in cases])


def count_junit_case(case: ElementTree.Element) -> Counts:
    tags = {child.tag for child in case}
    if tags & {"failure", "error"}:
        return Counts(failed=1)

    # Node reports a file without tests as a test that has passed.
    is_empty_file = case.get("name", "").endswith(".test.ts")
    return Counts(skipped=1) if "skipped" in tags or is_empty_file else Counts(passed=1)


def count_libtest(output: str) -> Counts:
    """Reads the summary of `cargo test`, which has no structured report in stable Rust."""
    summaries = re.findall(r"test result: \w+\. (\d+) passed; (\d+) failed; (\d+) ignored", output)
    counts = [Counts(*map(int, summary)) for summary in summaries]

    # Scenarios run browser tests with Node, which prints into the same output.
    skipped_by_node = re.findall(r"(?m)skipped (\d+)$", output)
    return add_counts([*counts, Counts(skipped=sum(map(int, skipped_by_node)))])
