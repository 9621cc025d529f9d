from itertools import islice

from schedule import Step, plan_steps

DECK = list("abcdefgh")


def deal(seed: int, count: int) -> list[Step]:
    return list(islice(plan_steps(seed, DECK), count))


def test_the_seed_determines_the_steps() -> None:
    assert deal(1, 20) == deal(1, 20) != deal(2, 20)


def test_every_kind_comes_before_any_is_repeated() -> None:
    assert sorted(step.kind for step in deal(1, len(DECK))) == DECK


def test_only_some_steps_overlap_or_are_slow() -> None:
    steps = deal(1, 100)
    assert {step.overlaps for step in steps} == {False, True}
    assert {step.boot_delay_s for step in steps} == {0, 120}
    assert {step.termination_delay_s for step in steps} == {0, 120}
