"""The processor's decisions, with a simulated clock and simulated workers. Spark itself is in
test_end_to_end.py.
"""

import contextlib
import json
import threading
from types import SimpleNamespace

import pytest

from fakes import MemoryStore
from vpdriver import keys, processor
from vpdriver.transcoder import fail
from vpdriver.errors import Fenced, Interrupted
from vpdriver.intake import Block
from vpdriver.objects import to_json
from vpdriver.progress import Demand

JOB, SONG = "0123456789abcdef0123", "e" * 20
TIMEOUT_S, TARGET_S = 100, 60
OUTPUT = {"name": "360p.mp4", "key": "k", "bytes": 1, "sha256": "0", "content_type": "video/mp4"}
# The fields of a plan that the driver only passes on.
PLAN = {
    "bucket": "b",
    "key": "k",
    "etag": "e",
    "size": 1,
    "block_bytes": 1,
    "block_sha256": [],
    "outputs": [],
    "spec": {},
}
FINISHED = {"outputs": [OUTPUT], "reason": "The file is cut off."}
# In place of an outcome: the task keeps running.
RUNS = None


def make_task(name, start_s=0, blocks=()):
    return {"name": name, "start_s": start_s, "cost_s": 4, "blocks": list(blocks), "work": {}}


def done(**fields):
    return {"state": "done", "spent_s": 4, "upload_bytes": 0, "stages": []} | fields


class Scene:
    """Plays the workers: a task ends in the pass after its start, as `outcomes` says for its name
    or its job group.
    """

    def __init__(self):
        self.store, self.cores, self.now = MemoryStore(), 2, 0.0
        self.outcomes = {"assemble": done(finished=FINISHED)}
        self.started, self.cancelled, self.logged = [], [], []
        self.start_driver(5)

    def start_driver(self, generation):
        self.running = []
        self.driver = processor.Processor(self, self.store, generation, TIMEOUT_S, TARGET_S)
        self.driver.pool = SimpleNamespace(submit=self.start)

    def start(self, work, attempt, request):
        self.started.append(attempt)
        self.running.append((work, attempt, request))

    def run(self, group, request):
        return self.outcomes.get(group, self.outcomes.get(request["task"]["name"], done()))

    def cancel(self, group):
        self.cancelled.append(group)
        self.outcomes[group] = fail("interrupted", "cancelled through Spark")

    def add(self, job=JOB, ranges=3, has_preview=True, measurements=(), **plan):
        """Adds a planned job. Range N reads block N, and all blocks have arrived."""
        tasks = {
            "ranges": [make_task(f"r{n}", 10 * n, [n]) for n in range(ranges)],
            "measurements": measurements,
            "whole": make_task("whole", 0, range(ranges)),
            "assemble": make_task("assemble"),
            "has_preview": has_preview,
        }
        plan = PLAN | {"job": job, "owner": "ada", "duration_s": 30} | plan
        self.submit(job)
        self.store.objects |= {keys.plan(job): to_json(plan), keys.tasks(job): to_json(tasks)}
        self.store.objects |= {keys.block(job, str(n)): b"x" for n in range(ranges)}

    def submit(self, job=JOB):
        self.store.objects |= {keys.submitted(job): b"{}", keys.open(job): b""}

    def step(self, seconds=0.0):
        self.now += seconds
        for entry in list(self.running):
            work, attempt, request = entry
            if self.run(attempt.group, request) is not RUNS:
                self.running.remove(entry)
                work(attempt, request)
        with contextlib.suppress(Interrupted):
            self.driver.step(self.now)
            while self.driver.unread:
                self.driver.step(self.now)

    def wait(self, seconds, every_s=1.0):
        for _ in range(round(seconds / every_s)):
            self.step(every_s)

    def until(self, condition):
        deadline = self.now + 400
        while not condition():
            assert self.now < deadline, f"it never happened: {self.logged}"
            self.step(1)

    def end(self, job=JOB):
        self.until(lambda: self.read(job).get("state", "processing") != "processing")
        return self.read(job)

    def read(self, job=JOB):
        return json.loads(self.store.objects.get(keys.result(job), b"{}"))

    @property
    def tasks(self):
        return [attempt.task for attempt in self.started]

    @property
    def demand(self):
        return self.driver.estimate_demand(self.now)

    @property
    def alarm(self):
        return self.driver.describe_alarm()


@pytest.fixture
def scene(monkeypatch):
    scene = Scene()
    monkeypatch.setattr(processor, "log", lambda message, **_: scene.logged.append(message))
    return scene


def test_a_job_goes_through_its_stages_to_the_result(scene):
    scene.add()
    stages = [[make_task("p0"), make_task("p1")], [], [make_task("last")]]
    scene.outcomes = {"assemble": done(stages=stages), "p1": RUNS, "last": done(finished=FINISHED)}
    scene.wait(4)
    assert scene.tasks == ["r0", "r1", "r2", "assemble", "p0", "p1"]
    del scene.outcomes["p1"]
    ours = {"job": JOB, "state": "done", "generation": 5, "video": None, "audio": None}
    assert scene.end() == FINISHED | ours
    assert scene.logged == ["job opened", *["task done"] * 7, "job ended"]
    scene.wait(20)
    assert len(scene.tasks) == 7 and scene.demand == Demand(0, 0, "")


@pytest.mark.parametrize(("gain", "rest"), [("done", ["r0", "r1", "r2"]), ("failed", ["whole"])])
def test_the_ranges_wait_for_the_measurements_but_count_as_demand(scene, gain, rest):
    scene.add(measurements=[[make_task("m0"), make_task("m1")], [make_task("gain")]])
    scene.store.objects[keys.report(JOB, "m0")] = b"{}"
    scene.outcomes["gain"] = RUNS
    scene.wait(5)
    assert scene.tasks == ["m1", "gain"] and scene.demand.tasks == 4
    assert scene.read()["segments"] == "000" and "playable_s" not in scene.read()
    scene.outcomes["gain"] = done(state=gain)
    assert scene.end()["state"] == "done" and scene.tasks[2:] == [*rest, "assemble"]


def test_a_job_whose_last_task_has_no_result_fails(scene):
    scene.add()
    scene.outcomes = {}
    assert "please report it" in scene.end()["reason"]


def test_a_task_starts_when_a_batch_delivers_its_block(scene):
    scene.add()
    del scene.store.objects[keys.block(JOB, "1")]
    scene.wait(60)
    assert scene.tasks == ["r0", "r2"] and scene.read()["reason"] is None
    scene.driver.deliver([Block(JOB, 1)])
    scene.step()
    assert scene.tasks[2:] == ["r1"]


def test_blocks_that_never_arrive_are_waited_for_only_while_there_are_workers(scene):
    scene.add()
    for block in "12":
        del scene.store.objects[keys.block(JOB, block)]
    scene.cores = 0
    scene.wait(300)
    scene.cores = 2
    scene.wait(100)
    scene.store.objects[keys.block(JOB, "1")] = b"x"
    scene.wait(110)
    assert scene.tasks == ["r0", "r1"]
    assert scene.end()["state"] == "done"
    assert "blocks are missing, starting without them" in scene.logged


def test_without_workers_a_batch_shows_a_new_job_at_once(scene):
    scene.cores = 0
    assert scene.demand is None, "it has not read the open jobs yet"
    scene.step()
    assert scene.demand == Demand(0, 0, "")
    for change, demand in ((scene.submit, Demand(1, 1, "")), (scene.add, Demand(12, 3, ""))):
        change()
        scene.driver.announce()
        scene.step(0.01)
        assert scene.demand == demand
    scene.step(1000)
    assert scene.demand == Demand(12, 3, ""), "a job without workers is not stuck"
    scene.submit(SONG)
    scene.step(1)
    assert scene.demand.tasks == 4, "with an open job it lists once a second"


def test_an_idle_driver_makes_ten_requests_a_minute_and_still_finds_jobs(scene):
    scene.wait(600, 0.25)
    assert len(scene.store.requests) <= 100
    scene.add()
    scene.wait(processor.IDLE_LIST_EVERY_S)
    assert scene.tasks


def test_finished_jobs_cost_nothing():
    new, old = Scene(), Scene()
    old.store.objects = {keys.closed(f"{number:020}"): b"{}" for number in range(100_000)}
    for scene in (new, old):
        scene.add()
        scene.end()
    assert old.store.requests == new.store.requests


def test_tasks_cause_no_requests_and_the_claim_is_written_once_a_second(scene):
    scene.add(ranges=510, has_preview=False)
    scene.step()
    scene.store.requests.clear()
    scene.wait(2, 1 / 64)
    assert len(scene.tasks) > 250 and len(scene.store.requests) <= 5
    assert scene.store.requests.count(("put", keys.result(JOB))) == 2


def test_the_first_task_starts_before_the_other_new_jobs_are_read(scene):
    for number in range(30):
        scene.add(f"{number:020}")
    scene.driver.step(0)
    assert scene.tasks and scene.logged == ["job opened"] and scene.demand is None


def test_a_batch_of_uploads_is_asked_for_its_plans_in_turns(scene):
    uploads = [f"{number:020}" for number in range(30)]
    for job in uploads:
        scene.submit(job)
    scene.step()
    scene.store.requests.clear()
    scene.wait(3)
    asked = [key for _, key in scene.store.requests if key.startswith(keys.JOBS)]
    assert asked == [keys.records(job) for job in uploads]
    scene.add(uploads[-1])
    scene.driver.deliver([Block(uploads[-1], 0)])
    scene.step()
    assert scene.tasks


def test_the_work_is_unknown_until_all_jobs_are_read_after_a_failure_of_s3(scene):
    scene.cores = 0
    scene.step()
    scene.add()
    scene.add(SONG, 0)
    scene.store.fails = lambda _, key: key == keys.plan(SONG)
    scene.step(10)
    assert scene.demand is None
    scene.store.fails = lambda *_: False
    scene.step(0.1)
    assert scene.demand.tasks == 4


def test_the_estimate_follows_the_measured_tasks_and_limits_each_one(scene):
    scene.add()
    scene.outcomes = {"r0": done(spent_s=20), "r1": RUNS, "r2": RUNS}
    scene.wait(2)
    assert scene.demand == Demand(40, 2, "")
    scene.outcomes["r1"] = done(spent_s=9000)
    scene.step()
    assert scene.demand == Demand(300, 1, "")


def test_a_job_whose_tasks_always_fail_is_an_alarm_and_counts_as_one_task(scene):
    scene.add(ranges=2)
    scene.outcomes = dict.fromkeys(("r0", "r1"), fail("interrupted", "away"))
    scene.until(lambda: scene.alarm)
    assert "fails again and again" in scene.alarm and scene.read()["reason"] in scene.alarm
    assert scene.demand == Demand(8, 2, "") and "task failed" in scene.logged
    scene.wait(TIMEOUT_S)
    assert scene.demand == Demand(1, 1, JOB)


def test_every_core_gets_a_task_in_a_thread_as_soon_as_it_is_there(scene):
    scene.add(ranges=150)
    together = threading.Barrier(128 + 1, timeout=120)
    workers = SimpleNamespace(cores=2, run=lambda *_: together.wait())
    driver = processor.Processor(workers, scene.store, 5, TIMEOUT_S, TARGET_S)
    driver.step(0)
    workers.cores = 128
    driver.step(0)
    together.wait()
    assert driver.jobs[JOB].busy_cores == 128


def test_a_job_near_its_end_is_less_nice(scene):
    scene.add(ranges=13)
    scene.step()
    assert scene.running[0][2]["nice"] == 15
    scene.step()
    assert scene.running[0][2]["nice"] == 10


@pytest.mark.parametrize("winner", [0, 1])
def test_a_straggler_gets_one_copy_and_the_first_outcome_counts(scene, winner):
    scene.add()
    scene.cores, scene.outcomes["r1"] = 4, RUNS
    scene.wait(9)
    assert scene.tasks.count("r1") == 1, "twice the expected time is not over"
    scene.wait(30)
    attempts = [attempt.group for attempt in scene.started if attempt.task == "r1"]
    assert len(attempts) == 2
    scene.cancel = scene.cancelled.append  # the loser never answers
    scene.outcomes[attempts.pop(winner)] = done()
    assert scene.end()["state"] == "done" and scene.cancelled == attempts


def test_a_copy_on_a_bad_machine_does_not_stop_the_original(scene):
    scene.add()
    scene.cores, scene.outcomes["r1"] = 4, RUNS
    scene.until(lambda: scene.tasks.count("r1") == 2)
    scene.outcomes[scene.started[-1].group] = fail("exhausted", "no disk space")
    scene.wait(30)
    del scene.outcomes["r1"]
    assert scene.end()["state"] == "done" and scene.tasks.count("r1") == 2 and not scene.cancelled


def test_no_copy_runs_while_other_tasks_wait_or_before_a_task_is_measured(scene):
    scene.add(ranges=40)
    scene.outcomes["r1"] = RUNS
    scene.wait(30)
    assert scene.tasks.count("r1") == 1
    scene.add(SONG, 1)
    scene.cores, scene.outcomes["r0"] = 8, RUNS
    scene.wait(60)
    assert [attempt.task for attempt in scene.started if attempt.job == SONG] == ["r0"]


def test_the_claim_says_what_can_be_played_and_a_new_driver_keeps_it(scene):
    def read():
        return scene.read()["segments"], scene.read().get("playable_s")

    scene.add()
    scene.outcomes = dict.fromkeys(("r0", "r1", "assemble"), RUNS)
    scene.cores = 3
    scene.wait(2)
    assert read() == ("001", None)
    del scene.outcomes["r0"]
    scene.step(0.01)
    assert read() == ("101", 10)
    scene.store.objects |= {keys.report(JOB, task): b"{}" for task in ("r0", "r2", "assemble")}
    scene.start_driver(6)
    scene.step()
    assert read() == ("101", 10) and scene.read()["generation"] == 6
    del scene.outcomes["r1"]
    scene.step(1)
    assert read() == ("111", 31) and scene.tasks[3:] == ["r1", "assemble"]


def test_nothing_is_playable_without_a_preview(scene):
    scene.add(has_preview=False)
    scene.wait(2)
    assert scene.read()["segments"] == "110" and "playable_s" not in scene.read()


@pytest.mark.parametrize("key", [keys.result(JOB), keys.fallback(JOB)])
def test_a_write_is_repeated_after_s3_was_unreachable(scene, key):
    scene.add()
    scene.outcomes["r2"] = fail("failed", "no")
    scene.step()
    scene.store.fails = lambda *request: request == ("put", key)
    scene.wait(20)
    scene.store.fails = lambda *_: False
    assert scene.end()["state"] == "done" and keys.fallback(JOB) in scene.store.objects


@pytest.mark.parametrize(("state", "tries"), [("failed", 1), ("crashed", 2), ("broken", 3)])
def test_a_video_whose_range_fails_is_transcoded_as_a_whole(scene, state, tries):
    scene.add()
    scene.outcomes |= {"r1": fail(state, "why"), "r2": RUNS, "whole": RUNS}
    scene.cores = 3
    scene.until(lambda: "whole" in scene.tasks)
    assert scene.tasks.count("r1") == tries and scene.cancelled == [scene.started[2].group]
    fallback = json.loads(scene.store.objects[keys.fallback(JOB)])
    assert fallback == {"task": "r1", "state": state, "cause": "why"}
    assert not {"segments", "playable_s"} & scene.read().keys()
    scene.start_driver(6)
    del scene.outcomes["whole"]
    assert scene.end()["state"] == "done" and scene.tasks[-3:] == ["whole", "whole", "assemble"]


def test_ranges_that_do_not_fit_are_replaced_by_the_whole_once(scene):
    scene.add()
    scene.outcomes["assemble"] = fail("failed", "It does not fit.")
    assert scene.end()["reason"] == "It does not fit."
    assert scene.tasks[3:] == ["assemble", "whole", "assemble"]


@pytest.mark.parametrize(
    ("ranges", "task", "state", "tries", "reason"),
    [
        (0, "whole", "failed", 1, "why"),
        (0, "whole", "crashed", 2, "why"),
        (0, "whole", "broken", 3, "please report it: why."),
        (3, "r1", "exhausted", 6, "too little memory or disk space for this video: why."),
        (3, "assemble", "crashed", 2, "why"),
    ],
)
def test_a_job_fails_after_so_many_tries_with_a_sentence(scene, ranges, task, state, tries, reason):
    scene.add(ranges=ranges)
    scene.outcomes[task] = fail(state, "why")
    assert scene.end()["state"] == "failed" and scene.read()["reason"].endswith(reason)
    assert scene.tasks.count(task) == tries and keys.fallback(JOB) not in scene.store.objects


def test_long_whole_files_leave_a_core_to_others_and_say_how_far_they_are(scene):
    films = ["a" * 20, "b" * 20]
    for film in films:
        scene.add(film, 0, duration_s=7200)
    scene.outcomes["whole"] = RUNS
    scene.step()
    scene.store.objects[keys.progress(films[0])] = b'{"progress": 0.25}'
    scene.add()
    assert scene.end()["state"] == "done" and scene.tasks.count("whole") == 1
    assert [scene.read(film).get("progress") for film in films] == [0.25, None]
    scene.start_driver(6)
    scene.step()
    assert scene.read(films[0])["progress"] == 0.25
    del scene.outcomes["whole"]
    assert [scene.end(film)["state"] for film in films] == ["done", "done"]


def test_a_clip_does_not_wait_for_the_backlog_of_another_owner(scene):
    backlog = [f"{number:020}" for number in range(20)]
    for job in backlog:
        scene.add(job, 1)
    scene.add(SONG, 1, owner="bob")
    scene.end(SONG)
    assert sum(scene.read(job)["state"] == "done" for job in backlog) < 5


def test_a_job_that_was_cancelled_before_runs_no_task(scene):
    scene.add()
    scene.store.objects[keys.cancel(JOB)] = b"{}"
    assert scene.end()["state"] == "cancelled" and not scene.tasks


@pytest.mark.parametrize("has_workers", [True, False])
def test_a_cancelled_job_ends_when_none_of_its_tasks_can_write(scene, has_workers):
    scene.add(ranges=0)
    scene.outcomes["assemble"] = RUNS
    scene.wait(2)
    scene.store.objects[keys.cancel(JOB)] = b"{}"
    scene.wait(10)
    assert scene.read()["state"] == "processing"
    if has_workers:
        scene.outcomes["assemble"] = done(finished=FINISHED)
    else:
        scene.cores = 0
    assert scene.end()["state"] == "cancelled" and bool(scene.cancelled) != has_workers


def test_a_task_that_sees_the_cancellation_first_ends_the_job(scene):
    scene.add()
    scene.outcomes["r0"] = fail("cancelled", None)
    assert scene.end()["state"] == "cancelled"


def test_foreign_objects_among_the_intermediate_files_are_ignored(scene):
    scene.add()
    scene.store.objects |= {keys.block(JOB, "x"): b"", keys.progress(JOB): b'{"a": 1}'}
    scene.store.objects[keys.fallback(JOB)] = b"{}"
    assert scene.end()["state"] == "done"


def test_a_job_that_is_never_closed_is_an_alarm(scene):
    scene.add()
    scene.end()
    scene.wait(910, every_s=5)
    assert "has not closed it" in scene.alarm


def test_the_marker_of_a_closed_or_deleted_job_is_deleted(scene):
    scene.add()
    scene.end()
    scene.store.objects |= {keys.closed(JOB): b"{}", keys.open(SONG): b""}
    scene.wait(6)
    assert not scene.store.list_names(keys.OPEN) and not scene.read(SONG)


def test_a_deleted_job_can_be_submitted_again(scene):
    for _ in range(2):
        scene.store.objects.clear()
        scene.add()
        assert scene.end()["state"] == "done"


@pytest.mark.parametrize("is_noticed_by_claim", [True, False])
def test_a_higher_generation_stops_the_processor(scene, is_noticed_by_claim, monkeypatch):
    scene.add()
    scene.store.objects["driver/checkpoints/6/owner.json"] = b"{}"
    if is_noticed_by_claim:
        monkeypatch.setattr("vpdriver.fence.check", lambda *_: None)
        scene.store.objects[keys.result(JOB)] = b'{"generation": 6, "state": "processing"}'
    with pytest.raises(Fenced):
        scene.step()
    assert not scene.tasks


def test_a_job_without_workers_says_so_and_is_an_alarm_until_they_are_back(scene):
    scene.add()
    scene.cores, scene.outcomes["assemble"] = 0, RUNS
    scene.wait(TIMEOUT_S - 1)
    assert (scene.read()["reason"], scene.alarm) == ("Waiting for a worker to start.", "")
    scene.wait(2)
    assert scene.alarm == f"no progress of job {JOB}: Waiting for a worker to start."
    scene.cores = 2
    scene.step(1)
    assert (scene.read()["reason"], scene.alarm) == (None, "")


def test_waiting_behind_other_jobs_is_said_but_is_no_alarm(scene):
    scene.add(JOB, 0)
    scene.add(SONG, 0)
    scene.cores, scene.outcomes["whole"] = 1, RUNS
    scene.wait(600, 5)
    reasons = [scene.read(job)["reason"] for job in (JOB, SONG)]
    assert (reasons, scene.alarm) == ([None, "The workers are busy with other jobs."], "")
    assert scene.demand == Demand(1 + 4, 2, JOB)


@pytest.mark.parametrize("end", ["failed", "cancelled", "done"])
def test_an_upload_that_gets_no_plan_does_not_stay_open_for_ever(scene, end):
    scene.submit()
    scene.wait(61)
    assert (scene.read()["reason"], scene.alarm) == ("The upload has not been probed yet.", "")
    scene.step(900)
    assert JOB in scene.alarm
    scene.step(13 * 24 * 3600)
    assert scene.read()["state"] == "processing", "SQS still has its event"
    if end == "failed":
        scene.now += processor.UNPLANNED_LIMIT_S
    elif end == "cancelled":
        scene.store.objects[keys.cancel(JOB)] = b"{}"
    else:
        scene.add()
    assert (scene.end()["state"], scene.alarm) == (end, "")
