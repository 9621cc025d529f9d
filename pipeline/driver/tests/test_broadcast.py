"""The driver's decisions about a broadcast, with the simulated workers of test_processor.py."""

import pytest

from test_processor import JOB, RUNS, SONG, TARGET_S, Scene, done, make_task
from vpdriver import keys, processor
from vpdriver.transcoder import fail
from vpdriver.intake import Block
from vpdriver.objects import to_json
from vpdriver.progress import Demand


class LiveScene(Scene):
    """Also plays the entrance. Segment N has block N, lasts 2 s and costs 1 s."""

    def __init__(self):
        super().__init__()
        self.add(ranges=0, live_sizes=3)
        self.count, self.dropped = 0, {}
        self.step()

    def start(self, work, attempt, request):
        super().start(work, attempt, request)
        self.dropped[attempt.task] = request["dropped"]

    def run(self, group, request):
        outcome = super().run(group, request)
        return outcome and outcome | {"spent_s": 1}

    def send(self, count=1, video_s=2.0, notes=(), has_arrived=True):
        for number in range(self.count, self.count + count):
            task = make_task(f"live-{number}", 2 * number, [number]) | {"cost_s": 1}
            durations = {"video_s": video_s, "audio_s": 2.0}
            segment = {"task": task, "durations": durations, "notes": list(notes)}
            self.store.objects[keys.segment(JOB, str(number))] = to_json(segment)
            if has_arrived:
                self.store.objects[keys.block(JOB, str(number))] = b"x"
                self.driver.deliver([Block(JOB, number)])
        self.count += count

    @property
    def shown(self):
        live = self.read()["live"]
        return range(live["first"], live["first"] + len(live["segments"]))


@pytest.fixture
def scene(monkeypatch):
    logged = []
    monkeypatch.setattr(processor, "log", lambda message, **_: logged.append(message))
    scene = LiveScene()
    scene.logged = logged
    return scene


def test_a_segment_is_shown_without_a_wait_and_only_after_those_before_it(scene):
    scene.send(notes=["The stream has no audio."])
    scene.step()
    scene.step()
    assert scene.shown == range(1) and scene.read()["live"]["notes"] == ["The stream has no audio."]
    scene.outcomes["live-1"] = RUNS
    scene.send(2)
    scene.wait(3)
    assert "live-2" in scene.tasks and scene.shown == range(1)
    del scene.outcomes["live-1"]
    scene.step()
    assert scene.shown == range(3) and scene.read()["live"]["notes"] == []


def test_the_claim_and_the_requests_do_not_grow_with_the_broadcast(scene):
    scene.store.requests.clear()
    for _ in range(100):
        scene.send()
        scene.wait(2)
    assert scene.shown == range(70, 100) and set(scene.dropped.values()) == {0}
    assert not [key for method, key in scene.store.requests if method == "list" and "work" in key]


def test_after_its_last_segment_it_ends_as_any_job_with_all_sizes(scene):
    scene.driver.jobs[JOB].dropped = 1
    scene.send(2)
    scene.send(video_s=0)
    again = [[make_task("live-0")], [make_task("finish")]]
    scene.outcomes = {"assemble": done(stages=again), "finish": scene.outcomes["assemble"]}
    assert scene.end()["state"] == "done" and "live" not in scene.read()
    assert scene.tasks == ["live-0", "live-1", "live-2", "assemble", "live-0", "finish"]
    assert (scene.dropped["live-1"], scene.dropped["live-0"]) == (1, 0)


@pytest.mark.parametrize("has_ended", [False, True])
def test_a_new_driver_continues_after_the_claim(scene, has_ended):
    scene.outcomes["assemble"] = RUNS
    scene.send(3)
    scene.send(video_s=0 if has_ended else 2)
    scene.until(lambda: len(scene.shown) == 4)
    scene.start_driver(6)
    scene.started.clear()
    scene.send(0 if has_ended else 1, has_arrived=False)
    scene.store.objects[keys.block(JOB, "4")] = b"x"
    scene.wait(2)
    assert scene.tasks == (["assemble"] if has_ended else ["live-4"])
    assert scene.shown == range(4 if has_ended else 5)


def test_live_tasks_go_first_and_files_leave_them_a_core(scene):
    scene.outcomes = dict.fromkeys(("r0", "r1", "r2"), RUNS)
    scene.add(SONG)
    scene.wait(2)
    assert scene.tasks == ["r0"]
    scene.send()
    scene.step()
    assert scene.tasks == ["r0", "live-0"]


def test_a_broadcast_asks_for_its_cores_also_between_segments(scene):
    assert scene.demand == Demand(TARGET_S, 1, "")
    scene.send()
    scene.wait(2)
    scene.driver.jobs[JOB].spent_s = 4  # for each 2 s, so two cores
    scene.step()
    assert scene.demand == Demand(3 * TARGET_S, 3, "")


def test_workers_that_fall_behind_drop_sizes_but_never_the_last(scene):
    scene.cores = 1
    seen = set()
    for _ in range(40):
        scene.send(3)
        scene.step(2)
        scene.step(2)
        seen.add(scene.read()["live"]["dropped"])
        assert scene.count - scene.shown.stop <= 15 + 3, "the delay is above 30 s"
    assert seen == {0, 1, 2} and "its largest 2 sizes" in scene.read()["live"]["notes"][0]
    assert "segments skipped" in scene.logged and max(scene.dropped.values()) == 2


def test_to_catch_up_after_a_failure_drops_no_size(scene):
    scene.cores = 0
    scene.send(14)
    scene.wait(5)
    scene.cores = 1
    scene.until(lambda: len(scene.shown) == 14)
    assert scene.read()["live"]["dropped"] == 0


@pytest.mark.parametrize("has_arrived", [True, False])
def test_a_segment_that_never_succeeds_is_skipped_and_drops_no_size(scene, has_arrived):
    scene.send()
    scene.outcomes["live-1"] = fail("exhausted", "no memory")
    scene.send(has_arrived=has_arrived)
    for _ in range(20):
        scene.wait(2)
        scene.send()
    scene.wait(2)
    assert scene.read()["state"] == "processing" and scene.shown == range(16, 22)
    assert scene.read()["live"]["dropped"] == 0


def test_a_segment_that_exhausts_the_workers_runs_without_its_input(scene):
    scene.outcomes["live-0"] = fail("exhausted", "no memory")
    scene.send()
    scene.until(lambda: len(scene.tasks) == 7)
    assert scene.running[0][2]["task"]["blocks"] == []


def test_a_lost_block_does_not_let_later_segments_start_without_theirs(scene):
    scene.send(has_arrived=False)
    scene.wait(1900, every_s=50)
    scene.send(has_arrived=False)
    scene.wait(10)
    assert scene.tasks == ["live-0"]


def test_a_broadcast_without_an_entrance_ends_with_its_recording(scene):
    scene.send()
    scene.wait(1750, every_s=50)
    assert scene.tasks == ["live-0"]
    assert scene.end()["state"] == "done"


def test_a_damaged_record_fails_the_job_and_not_the_driver(scene):
    scene.store.objects[keys.segment(JOB, "0")] = b'{"task": 1}'
    assert scene.end()["state"] == "failed"
