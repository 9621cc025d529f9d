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
from collections.abc import Iterator
from pathlib import Path

import figures
import matrix
from cells import CELLS, Cell, Victim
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
    add("--parts", type=int, default=0, help="keep one stream, for at least so many short parts")
    add("--state", type=Path, help="damage the running region with this state directory instead")
    add("--patch", type=Path, help="plant a bug in the region's copy of the driver or the roles")
    add("--bench", action="store_true", help="measure the cost of single gray faults instead")
    add("--matrix", action="store_true", help="run each cell, or --only some, on its own region")
    add("--limits", action="store_true", help="with --matrix: a long pause is a violation too")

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
    # The number of workers varies by itself, so one kind of worker stands for both.
    cells = [cell for cell in CELLS if cell.victim is not Victim.ONLY_WORKER]
    possible = [cell.name for cell in cells if cell.is_possible(has_machines)]
    return only or [*LONG_FAULTS, *OPERATIONS, *possible] + list(brief) * BRIEF_COPIES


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


def run_matrix(options: argparse.Namespace, output: Path) -> list[str]:
    cells = [cell for cell in CELLS if not options.only or cell.name in options.only]
    if not cells or not all(cell.is_possible(has_machines=False) for cell in cells):
        sys.exit("nemesis: --matrix needs root, and takes only the names of cells")

    @contextlib.contextmanager
    def open_own_region(cell: Cell) -> Iterator[Region]:
        options.workers = 2 if cell.victim is Victim.ONE_OF_TWO_WORKERS else 1
        directory = output / cell.name
        directory.mkdir(exist_ok=True)
        with open_region(options, directory) as region, contextlib.ExitStack() as at_end:
            at_end.callback(save_events, region, directory / "events.log")
            yield region

    return matrix.run(cells, open_own_region, options.seed, options.limits)


def run_on_one_region(options: argparse.Namespace, output: Path) -> list[str]:
    with open_region(options, output) as region, contextlib.ExitStack() as at_end:
        at_end.callback(save_events, region, output / "events.log")
        target = Target(region)
        if options.bench:
            return figures.measure(target, random.Random(options.seed))

        deck = build_deck(options.only, target.has_machines)
        steps = plan_steps(options.seed, deck, options.overlap)
        nemesis = Nemesis(target, steps, options.faults, options.only or [], options.parts)
        violations = nemesis.run()
        report(nemesis, violations, output / "report.json")
        return violations


def main() -> int:
    options = parse()
    output = HERE / "build/nemesis" / str(options.seed)
    output.mkdir(parents=True, exist_ok=True)
    note(f"the seed is {options.seed}")
    # An exception resumes the paused processes and removes the region, unlike the default action.
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda *_: sys.exit("nemesis: terminated"))

    run = run_matrix if options.matrix else run_on_one_region
    violations = run(options, output)
    for violation in violations:
        print(f"VIOLATION: {violation}")
    note(f"seed {options.seed} has {len(violations)} violations; see {output}")
    return 1 if violations else 0


if __name__ == "__main__":
    sys.exit(main())
