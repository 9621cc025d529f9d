import pytest

from pauses import Cost, Episode, Sample, Span, Summary, find_pauses, measure_cost, summarize


@pytest.mark.parametrize(
    ("uploads", "pauses"),
    [
        ([], []),
        ([Span(1, 3), Span(10, 12)], [Span(1, 3), Span(10, 12)]),
        ([Span(1, 30), Span(10, 32)], [Span(1, 30), Span(30, 32)]),
        ([Span(1, 30), Span(10, 12)], [Span(1, 12), Span(12, 30)]),
    ],
)
def test_a_pause_lasts_while_uploads_wait_and_none_ends(
    uploads: list[Span], pauses: list[Span]
) -> None:
    assert list(find_pauses(uploads)) == pauses


def test_overlaps_and_slow_boots_are_reported_apart() -> None:
    episodes = [
        Episode(["hang"], False, Span(0, 40)),
        Episode(["hang", "kill"], False, Span(40, 100)),
        Episode(["kill"], True, Span(100, 200)),
    ]
    uploads = [Span(1, 30), Span(10, 12), Span(45, 95), Span(110, 180)]

    assert summarize(episodes, uploads) == {
        "hang": Summary(faults=2, pause_s=18, upload_s=29, combined_pause_s=50),
        "kill": Summary(faults=2, combined_pause_s=70),
    }


def test_a_standstill_is_unnoticed_only_while_the_cluster_says_that_it_is_healthy() -> None:
    clip = Span(0, 50)
    samples = [
        Sample(second, is_healthy=not 20 <= second < 45, live_edge=str(max(second, 30)))
        for second in range(60)
    ]
    assert measure_cost(clip, [clip], samples) == Cost(50, broadcast_pause_s=31, unnoticed_s=25)
