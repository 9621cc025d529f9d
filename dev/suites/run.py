"""Runs the suites of a tier. Start it through make, which first builds what they need."""

import argparse
import json
import os
import subprocess
import sys

from execution import prepare_for_interrupts, run_suites
from suite import LOGS, Result, Suite, add_counts
from table import NEEDS, NOT_RUN, TIERS

# With more suites than processors, servers have missed their deadlines to start.
AT_ONCE = min(4, len(os.sched_getaffinity(0)))


def choose_suites(tier: str, names: list[str]) -> list[Suite]:
    known = [suite.name for suite in TIERS[tier]]
    for name in names:
        if name not in known:
            sys.exit(f"make {tier} has no suite {name}. Choose from: {' '.join(known)}")

    return [suite for suite in TIERS[tier] if suite.name in (names or known)]


def split_into_jobs(suites: list[Suite]) -> list[str]:
    together = " ".join(suite.name for suite in suites if not suite.alone)
    alone = [suite.name for suite in suites if suite.alone]
    return [together, *alone] if together else alone


def run_tier(tier: str, suites: list[Suite]) -> bool:
    unmet = [need for need, probe in NEEDS.items() if subprocess.call(["bash", "-c", probe]) != 0]
    os.environ["SKIP"] = " ".join(f"--skip {need}" for need in unmet)

    possible = [suite for suite in suites if suite.needs not in unmet]
    left_out = [suite.name for suite in suites if suite.needs in unmet]
    if any("$SKIP" in suite.command for suite in possible):
        left_out += [f"{need}*" for need in unmet]

    print("Running", *(suite.name for suite in possible), flush=True)
    results = run_suites([suite for suite in possible if not suite.alone], AT_ONCE)
    results += run_suites([suite for suite in possible if suite.alone], 1)
    print_summary(tier, results, left_out)

    if left_out and os.environ.get("CI"):
        print("CI must leave out nothing.")
        return False
    return bool(results) and all(result.is_ok for result in results)


def print_summary(tier: str, results: list[Result], left_out: list[str]) -> None:
    print(f"\nSummary (the output is in {LOGS}/):")
    for result in sorted(results, key=lambda result: (not result.is_ok, result.name)):
        print(result)

    print(f"Suites: {sum(result.is_ok for result in results)} of {len(results)} passed")
    if counts := [result.counts for result in results if result.counts]:
        print(f"Tests: {add_counts(counts)}")
    if tier in NOT_RUN:
        print(f"Tiers not run: {NOT_RUN[tier]}")
    if left_out:
        print("Left out, because this computer cannot run them:", *left_out)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--list", action="store_true", help="only print the jobs for CI, as JSON")
    parser.add_argument("tier", choices=TIERS)
    parser.add_argument("suites", nargs="*", help="run only these")
    arguments = parser.parse_args()

    suites = choose_suites(arguments.tier, arguments.suites)
    if arguments.list:
        print(json.dumps(split_into_jobs(suites)))
        return 0

    prepare_for_interrupts()
    try:
        return 0 if run_tier(arguments.tier, suites) else 1
    except KeyboardInterrupt:
        return 130


if __name__ == "__main__":
    sys.exit(main())
