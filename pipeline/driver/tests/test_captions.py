"""A job whose video is ready before its captions."""

import pytest

from test_processor import FINISHED, JOB, OUTPUT, RUNS, Scene, done, make_task
from vpdriver import keys
from vpdriver.transcoder import fail

VIDEO, CAPTIONS = FINISHED["outputs"], [OUTPUT | {"name": "captions.vtt"}]


@pytest.fixture
def ready():
    """One of two pieces is recognized."""
    scene = Scene()
    scene.add()
    scene.outcomes = {
        "assemble": done(finished=FINISHED, stages=[[make_task("split")]]),
        "split": done(stages=[[make_task("c0"), make_task("c1")], [make_task("join")]]),
        "c1": RUNS,
        "join": done(finished={"outputs": CAPTIONS}),
    }
    scene.until(lambda: scene.read().get("progress") == 0.5)
    return scene


def test_the_video_is_published_before_the_captions(ready):
    assert ready.read()["outputs"] == VIDEO and "playable_s" not in ready.read()
    assert ready.read()["reason"] == FINISHED["reason"]
    del ready.outcomes["c1"]
    result = ready.end()
    assert (result["outputs"], result["reason"]) == (VIDEO + CAPTIONS, FINISHED["reason"])


@pytest.mark.parametrize("state", ["failed", "crashed", "exhausted", "broken", "cancelled"])
def test_no_end_of_the_captions_costs_the_video(ready, state):
    ready.outcomes["c1"] = fail(state, "why")
    result = ready.end()
    assert (result["state"], result["outputs"]) == ("done", VIDEO)
    assert result["reason"].startswith(FINISHED["reason"]) and "captions" in result["reason"]


@pytest.mark.parametrize("is_cancelled", [False, True])
def test_a_new_driver_keeps_the_video(ready, is_cancelled):
    ready.store.objects |= {keys.report(JOB, it): b"{}" for it in ("r0", "r1", "r2", "assemble")}
    if is_cancelled:
        ready.store.objects[keys.cancel(JOB)] = b"{}"
    ready.start_driver(6)
    del ready.outcomes["c1"]
    while ready.read()["state"] == "processing":
        ready.step(1)
        assert ready.read()["outputs"][0] == VIDEO[0]
    assert ready.read()["reason"].startswith(FINISHED["reason"])
    assert ready.read()["outputs"] == VIDEO + ([] if is_cancelled else CAPTIONS)


def test_captions_leave_a_core_to_videos_and_are_not_copied_after_a_quick_split():
    scene = Scene()
    scene.add()
    pieces = [make_task(name) | {"cost_s": 30} for name in ("c0", "c1")]
    scene.outcomes["assemble"] = done(finished=FINISHED, stages=[[make_task("split")]])
    scene.outcomes |= {"split": done(stages=[pieces], spent_s=0.1), "c0": RUNS}
    scene.wait(30)
    assert scene.tasks[-2:] == ["split", "c0"] and scene.demand.work_s == 60


def test_a_job_with_only_captions_fails_with_them():
    scene = Scene()
    scene.add()
    stages = [[make_task("split")]]
    scene.outcomes["assemble"] = done(finished={"outputs": []}, stages=stages)
    scene.outcomes["split"] = fail("failed", "Captions are off.")
    assert (scene.end()["state"], scene.read()["reason"]) == ("failed", "Captions are off.")
