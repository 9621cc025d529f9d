"""Runs each cell of the matrix on a region of its own, and measures what its fault costs."""

import itertools
import time
from collections.abc import Callable
from contextlib import AbstractContextManager

from cells import Cell, Victim
from common import note, row, table
from nemesis import Nemesis
from pauses import Cost, Sample, measure_cost
from processes import repeat
from region import Region
from schedule import Step
from target import Target

SAMPLE_EVERY_S = 1
MAX_CLIP_S = 120
MAX_BROADCAST_PAUSE_S = 45
MAX_UNNOTICED_S = 75


def run_cell(cell: Cell, target: Target, seed: int) -> tuple[Cost | None, list[str]]:
    """Returns the cost, unless the fault never began, and the violations."""
    step = Step(cell.name, seed, boot_delay_s=0, termination_delay_s=0, overlaps=False)
    nemesis = Nemesis(target, itertools.repeat(step), count=1, required=[cell.name])
    instances = target.list_instances()
    samples: list[Sample] = []

    def take_sample() -> None:
        if nemesis.first_clips and not any(episode.kinds for episode in nemesis.episodes):
            live_edge = nemesis.streams[-1].read_live_edge()
            samples.append(Sample(time.time(), target.is_healthy(), live_edge))

    with repeat(take_sample, SAMPLE_EVERY_S):
        violations = nemesis.run()

    for instance in instances:
        if not instance.init.is_alive() and instance not in target.victims:
            violations.append(f"vp has terminated {instance.id}, which had no fault.")
    if not samples:
        return None, violations

    uploads = [upload.span for upload in nemesis.files.uploads]
    return measure_cost(nemesis.first_clips[0].span, uploads, samples), violations


def check_limits(cell: Cell, cost: Cost) -> list[str]:
    figures = [
        ("A new clip has taken", cost.clip_s, MAX_CLIP_S),
        ("Work has stood still in a healthy cluster for", cost.unnoticed_s, MAX_UNNOTICED_S),
    ]
    # Nothing can take over from these two before they are replaced.
    if cell.victim not in (Victim.LIVE, Victim.ONLY_WORKER):
        pause_s = cost.broadcast_pause_s
        figures.append(("The broadcast has paused for", pause_s, MAX_BROADCAST_PAUSE_S))
    return [f"{what} {took_s:.0f} s." for what, took_s, limit_s in figures if took_s > limit_s]


def run(
    cells: list[Cell],
    open_region: Callable[[Cell], AbstractContextManager[Region]],
    seed: int,
    has_limits: bool,
) -> list[str]:
    """Prints a table of the costs, and returns the violations."""
    costs: dict[str, Cost] = {}
    violations = []
    covered: set[Cell] = set()
    for cell in cells:
        if cell in covered:
            note(f"{cell.name} is left out, because that fault has hit a node with this role")
            continue

        with open_region(cell) as region:
            target = Target(region)
            slots = target.list_slots()
            cost, own_violations = run_cell(cell, target, seed)

        if cell.harm.hits_node and not cell.victim.is_worker:
            roles = {
                slot.role for slot in slots if slot.is_active and slot.holder in target.victims
            }
            covered |= {Cell(victim, cell.harm) for victim in Victim if victim.role in roles}
        if cost:
            costs[cell.name] = cost
            own_violations += check_limits(cell, cost) if has_limits else []
        note(f"{cell.name} has {len(own_violations)} violations, and costs {cost}")
        violations += [f"{cell.name}: {violation}" for violation in own_violations]

    table("cell", "new clip", "broadcast's pause", "standstill under HEALTHY")
    for name, cost in costs.items():
        row(f"`{name}`", *(f"{time_s:.0f} s" for time_s in cost))
    return violations
