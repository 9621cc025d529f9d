"""Runs uploads, batches and a broadcast under random faults, and checks that nothing is lost.

The exit code is 1 after a violation. build/nemesis/SEED/ gets report.json and the region's logs.
"""

import argparse
import contextlib
import dataclasses
import json
import random
import signal
import subprocess
import sys
from pathlib import Path

import figures
from common import HERE, note, row, table
from faults import BRIEF_FAULTS, LONG_FAULTS, PARTITIONS
from nemesis import KINDS, Nemesis
from operations import OPERATIONS
from pauses import summarize
from region import Region, start
from schedule import OVERLAP_SHARE, plan_steps
from target import Target

# A deck has each long fault and each operation once, and each of the others this often.
BRIEF_COPIES = 3


def parse_kinds(text: str) -> list[str]:
    kinds = text.split(",")
    if unknown := set(kinds) - set(KINDS):
        raise argparse.ArgumentTypeError(f"unknown: {', '.join(unknown)}; --help lists the kinds")
    return kinds


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        "tests/nemesis/run", description=__doc__, epilog=f"The kinds are {', '.join(KINDS)}."
    )
    add = parser.add_argument
    add("--seed", type=int, default=random.randrange(1_000_000), help="default: a random one")
    add("--faults", type=int, default=120, help="inject so many (default: %(default)s)")
    add("--only", type=parse_kinds, metavar="KIND,...", help="only these; each needs a victim")
    add(
        "--overlap",
        type=float,
        default=OVERLAP_SHARE,
        metavar="SHARE",
        help="of the faults that hit a cluster which has not healed yet (default: %(default)s)",
    )
    add("--instances", choices=["processes", "machines"], default="processes")
    add("--nodes", type=int, default=3, help="of core; with 4, a drain can move a quorum's member")
    add("--workers", default="1..2", metavar="MIN[..MAX]", help="default: %(default)s")
    add("--state", type=Path, help="damage the running region with this state directory instead")
    add("--patch", type=Path, help="plant a bug in the region's copy of the driver or the roles")
    add("--bench", action="store_true", help="measure the cost of single gray faults instead")

    options = parser.parse_args()
    if options.patch and (options.state or options.instances == "machines"):
        parser.error("--patch needs a new region of processes")
    return options


def open_region(
    options: argparse.Namespace, output: Path
) -> contextlib.AbstractContextManager[Region]:
    if options.state:
        name = json.loads((options.state / "region.json").read_text())["name"]
        return contextlib.nullcontext(Region(HERE, name, options.state))

    def plant_bug(directory: Path) -> None:
        subprocess.run(["git", "apply", options.patch.resolve()], cwd=directory, check=True)

    return start(
        f"--instances={options.instances}",
        f"--nodes={options.nodes}",
        f"--workers={options.workers}",
        name=f"nemesis-{options.seed}",
        logs=output / "logs",
        change=plant_bug if options.patch else None,
    )


def build_deck(only: list[str] | None, has_machines: bool) -> list[str]:
    if only and not has_machines and PARTITIONS.keys() & only:
        sys.exit("nemesis: partitions need --instances machines")
    brief = BRIEF_FAULTS | PARTITIONS if has_machines else BRIEF_FAULTS
    return only or list(LONG_FAULTS | OPERATIONS) + list(brief) * BRIEF_COPIES


def report(nemesis: Nemesis, violations: list[str], path: Path) -> None:
    files = nemesis.files
    summaries = summarize(nemesis.episodes, [upload.span for upload in files.uploads])
    table("fault", "times", "longest pause", "slowest upload", "pause with overlap or delays")
    for kind, summary in summaries.items():
        times_s = (summary.pause_s, summary.upload_s, summary.combined_pause_s)
        cells = ("" if time_s is None else f"{time_s:.0f} s" for time_s in times_s)
        row(f"`{kind}`", summary.faults, *cells)

    totals = {
        "faults": nemesis.injected,
        "uploads": len(files.uploads),
        "items": sum(map(len, files.batches.values())),
        "broadcasts": len(nemesis.streams),
    }
    print("\n" + ", ".join(f"{count} {what}" for what, count in totals.items()))
    details = {"violations": violations, "kinds": summaries, "episodes": nemesis.episodes}
    path.write_text(json.dumps(totals | details, indent=2, default=dataclasses.asdict))


def save_events(region: Region, path: Path) -> None:
    path.write_text(region.run("events", "--after", "0"))


def main() -> int:
    options = parse()
    output = HERE / "build/nemesis" / str(options.seed)
    output.mkdir(parents=True, exist_ok=True)
    note(f"the seed is {options.seed}")
    # An exception resumes the paused processes and removes the region, unlike the default action.
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda *_: sys.exit("nemesis: terminated"))

    with open_region(options, output) as region, contextlib.ExitStack() as at_end:
        at_end.callback(save_events, region, output / "events.log")
        target = Target(region)
        if options.bench:
            violations = figures.measure(target, random.Random(options.seed))
        else:
            deck = build_deck(options.only, target.has_machines)
            steps = plan_steps(options.seed, deck, options.overlap)
            nemesis = Nemesis(target, steps, options.faults, required=options.only or [])
            violations = nemesis.run()
            report(nemesis, violations, output / "report.json")

    for violation in violations:
        print(f"VIOLATION: {violation}")
    note(f"seed {options.seed} has {len(violations)} violations; see {output}")
    return 1 if violations else 0


if __name__ == "__main__":
    sys.exit(main())
