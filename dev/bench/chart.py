"""Draws the samples of the benchmark `scaling` as SVG."""

import math
from typing import NamedTuple

WIDTH, HEIGHT, LEFT, RIGHT, PANEL = 720, 380, 50, 700, 120
# The chart has its own background, so that it is readable on a dark page too.
STYLE = "text{font:13px sans-serif;fill:#333}path{fill:none;stroke-width:2}line{stroke:#ddd}"
WORK, WANTED, READY = "#666", "#d55e00", "#0072b2"


class Sample(NamedTuple):
    at_s: float
    # None while the signal is unknown.
    work_s: int | None
    wanted: int
    ready: int


def ticks(most: float) -> range:
    """At most seven round numbers, from 0 to at least `most`."""
    steps = (digit * 10**power for power in range(9) for digit in (1, 2, 5))
    step = next(step for step in steps if most <= 6 * step)
    return range(0, max(1, math.ceil(most / step)) * step + 1, step)


def text(x: float, y: float, words: object, anchor: str = "start", colour: str = "") -> str:
    style = f' style="fill:{colour}"' if colour else ""
    return f'<text x="{x:.0f}" y="{y:.0f}" text-anchor="{anchor}"{style}>{words}</text>'


def begin(title: str) -> list[str]:
    return [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {HEIGHT}" role="img">',
        f"<title>{title}</title>",
        f"<style>{STYLE}</style>",
        f'<rect width="{WIDTH}" height="{HEIGHT}" fill="#fff"/>',
    ]


def panel(top: int, end_s: float, lines: list[tuple[str, str, str, list]]) -> list[str]:
    """`lines`: the name, colour, dash pattern and points of each line."""
    marks = ticks(max(value for *_, points in lines for _, value in points))

    def y_of(value: float) -> float:
        return top + PANEL * (1 - value / marks[-1])

    parts = []
    for mark in marks:
        y = round(y_of(mark))
        parts.append(f'<line x1="{LEFT}" x2="{RIGHT}" y1="{y}" y2="{y}"/>')
        parts.append(text(LEFT - 8, y + 4, mark, "end"))
    for number, (name, colour, dashes, points) in enumerate(lines):
        path, last = f"M{LEFT} {y_of(points[0][1]):.1f}", points[0][1]
        for at_s, value in points:
            if value != last:
                path += f"H{LEFT + (RIGHT - LEFT) * at_s / end_s:.1f}V{y_of(value):.1f}"
                last = value
        parts.append(f'<path d="{path}H{RIGHT}" stroke="{colour}" stroke-dasharray="{dashes}"/>')
        parts.append(text(LEFT + 190 * number, top - 12, name, colour=colour))
    return parts


def draw_chart(samples: list[Sample]) -> str:
    end_s = samples[-1].at_s
    work = [(one.at_s, one.work_s) for one in samples if one.work_s is not None]
    wanted = [(one.at_s, one.wanted) for one in samples]
    ready = [(one.at_s, one.ready) for one in samples]
    workers = [("ready workers", READY, "none", ready)]
    workers.append(("wanted workers (dashed)", WANTED, "6 4", wanted))
    parts = [
        *begin("Waiting work, wanted workers and ready workers during a burst of videos"),
        *panel(35, end_s, [("waiting work, CPU seconds", WORK, "none", work)]),
        *panel(210, end_s, workers),
    ]
    for mark in (mark for mark in ticks(end_s) if mark <= end_s):
        parts.append(text(LEFT + (RIGHT - LEFT) * mark / end_s, 350, mark, "middle"))
    parts.append(text((LEFT + RIGHT) / 2, 370, "seconds since the first upload", "middle"))
    return "\n".join([*parts, "</svg>\n"])
