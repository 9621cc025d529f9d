"""Turns a seed into a sequence of faults."""

from collections.abc import Iterator
from dataclasses import dataclass
from random import Random

OVERLAP_SHARE = 0.3
# So many steps have slow boots, and as many have slow terminations.
SLOW_SHARE = 0.1
SLOW_S = 120


@dataclass(frozen=True)
class Step:
    kind: str
    # Each fault has its own dice, because the number of throws depends on the state of the cluster.
    seed: int
    # The instances that are launched during this step take so much longer to boot.
    boot_delay_s: int
    # EC2 takes so much longer to confirm the terminations that begin during this step.
    termination_delay_s: int
    # If so, the next fault does not wait until the cluster has healed.
    overlaps: bool


def plan_steps(seed: int, deck: list[str], overlap_share: float = OVERLAP_SHARE) -> Iterator[Step]:
    """Deals the entire deck before it shuffles again, so that no kind is left out by chance."""
    dice = Random(seed)
    while True:
        for kind in dice.sample(deck, len(deck)):
            boot_delay_s = SLOW_S if dice.random() < SLOW_SHARE else 0
            termination_delay_s = SLOW_S if dice.random() < SLOW_SHARE else 0
            overlaps = dice.random() < overlap_share
            yield Step(kind, dice.getrandbits(32), boot_delay_s, termination_delay_s, overlaps)
