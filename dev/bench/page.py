"""Generates the tables of the benchmarks' page, and the chart, from the published results.

    python3 dev/bench/page.py [--check]

In the page, a table stands between `<!-- results: NAME ... -->` and `<!-- end -->`.
"""

import argparse
import collections
import re
import sys
from pathlib import Path

from chart import Sample, draw_chart
from common import HERE
from results import FOOTAGE, FOOTAGE_BENCHMARKS, PUBLISHED, Ceiling, Figure, Results

PAGE = HERE / "docs/reference/benchmarks.md"
CHART = HERE / "docs/images/scaling.svg"
BLOCK = re.compile(r"(?s)(<!-- results: (.*?) -->\n).*?(<!-- end -->)")
# These get a difference, because a ratio would mean nothing.
DIFFERENCE_UNITS = {"VMAF", "cores"}


def format_quantity(value: float, unit: str) -> str:
    decimals = 2 if value < 1 else 1 if value < 100 else 0
    return f"{value:,.{decimals}f}\N{NO-BREAK SPACE}{unit}"


def render_table(figures: list[Figure]) -> str:
    lines = ["| Measurement | vp | Baseline | What the baseline is | Ratio or difference |"]
    lines.append("|---|--:|--:|---|--:|")
    for title, unit, value, baseline_title, baseline in figures:
        if unit in DIFFERENCE_UNITS:
            relation = f"{value - baseline:+.1f}".replace("-", "−")
        else:
            relation = f"{value / baseline:.2f}×"
        quantities = [format_quantity(value, unit), format_quantity(baseline, unit)]
        lines.append(f"| {' | '.join([title, *quantities, baseline_title, relation])} |")
    return "\n".join(lines) + "\n"


def render_ceilings(ceilings: list[Ceiling]) -> str:
    """Each stage has one row, in which a slash separates its values for the delays."""
    rows = collections.defaultdict(list)
    for ceiling in ceilings:
        rows[ceiling.work, ceiling.stage].append(ceiling)

    lines = ["| Work | Stage | Time for one item | At once | Cores that it can feed |"]
    lines.append("|---|---|--:|--:|--:|")
    previous_work = ""
    for (work, stage), by_delay in rows.items():
        times = " / ".join(f"{entry.item_s * 1000:,.0f}" for entry in by_delay)
        cores = " / ".join(f"{float(f'{entry.cores:.2g}'):,.0f}" for entry in by_delay)
        heading = "" if work == previous_work else work
        cells = [heading, stage, f"{times}\N{NO-BREAK SPACE}ms", str(by_delay[0].at_once), cores]
        lines.append(f"| {' | '.join(cells)} |")
        previous_work = work
    return "\n".join(lines) + "\n"


def render_benchmarks(results: Results, *names: str) -> str:
    if names == ("ceilings",):
        return render_ceilings([Ceiling(**entry) for entry in results.benchmarks["ceilings"]])
    return render_table(results.list_figures(*names))


def describe_origin(subject: str, results: Results) -> str:
    origin = f"commit `{results.commit}` and {results.date}"
    return f"{subject} are from {origin}, on one computer with\n{results.computer}.\n"


def render_files() -> dict[Path, str]:
    results = Results.load(PUBLISHED)
    footage = Results.load(FOOTAGE)

    def render_block(block: re.Match[str]) -> str:
        beginning, names, end = block.groups()
        if names == "origin":
            body = describe_origin("The figures from here on", results)
        elif FOOTAGE_BENCHMARKS.issuperset(names.split()):
            body = render_benchmarks(footage, *names.split())
            body += "\n" + describe_origin("These figures", footage)
        else:
            body = render_benchmarks(results, *names.split())
        return f"{beginning}\n{body}\n{end}"

    samples = [Sample(**sample) for sample in results.benchmarks["scaling"]]
    return {PAGE: BLOCK.sub(render_block, PAGE.read_text()), CHART: draw_chart(samples)}


def write() -> None:
    for path, text in render_files().items():
        path.write_text(text)


def check() -> None:
    for path, text in render_files().items():
        if path.read_text() != text:
            sys.exit(f"{path.name} differs from {PUBLISHED.name}; run python3 dev/bench/page.py")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--check", action="store_true", help="only fail if a file would change")
    if parser.parse_args().check:
        check()
    else:
        write()
