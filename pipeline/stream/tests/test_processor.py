"""The processor's decisions, with tasks that run in place of Spark jobs; Spark itself is in
test_end_to_end.py.
"""

import contextlib
import json
import threading
import time
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from cutting import LIMITS, OUTPUTS, MemoryStore
from vpstream import processor
from vpstream.demand import Demand
from vpstream.errors import BadVideo, Cancelled, Crashed, Exhausted, Fenced, Interrupted
from vpstream.work import SOUND, out_key

JOB, SONG = "0123456789abcdef0123", "e" * 20
TIMEOUT_S = 100


def run_at_once(values, _):
    """In place of `SparkContext.parallelize`: the tasks run in the calling thread."""
    return SimpleNamespace(
        map=lambda work: SimpleNamespace(collect=lambda: [work(value) for value in values])
    )


def plan_of(segments, job=JOB, duration_s=10.0):
    parts = [
        {
            "index": i,
            "sha256": "x",
            "bytes": 1,
            "parts": 1,
            "frames": 10,
            "first_pts": 10 * i,
            "last_pts": 10 * i + 9,
            "end_pts": 10 * i + 10,
        }
        for i in range(segments)
    ]
    stream = {"index": 0, "codec_name": "h264", "width": 64, "height": 64, "pix_fmt": "yuv420p"}
    video = {
        "frames": 10 * segments,
        "time_base": "1/10",
        "start_pts": 0,
        "delay_s": 0.0,
        "duration_s": duration_s,
        "average_frame_rate": "10/1",
        "variable": False,
    }
    video["stream"] = stream
    recipe = {"name": "test", "summary": "", "outputs": OUTPUTS}
    plan = {"version": 1, "job": job, "bucket": "b", "key": "k", "etag": "e", "recipe": recipe}
    plan |= {"format": "mov", "video": video, "whole": None, "segments": parts}
    return plan | {"warning": None, "limits": LIMITS}


def stored(job, plan):
    objects = {f"jobs/{job}/plan.json": json.dumps(plan).encode()}
    return objects | {f"work/{job}/in/{part['index']:05d}": b"x" for part in plan["segments"]}


@pytest.fixture
def scene(monkeypatch):
    """A store with one job of three segments, all there, and a processor whose tasks write their
    outputs.
    """
    store = MemoryStore(stored(JOB, plan_of(3)))

    def segment(store, raw, job, name):
        for output in raw["recipe"]["outputs"]:
            store.put_if_absent(out_key(job, name, output["name"]), b"out")
        return {"ffmpeg_s": 0.0, "total_s": 0.0}

    def sound(store, raw, job):
        store.put_if_absent(out_key(job, SOUND, "made.json"), b"[]")
        return {"ffmpeg_s": 0.0, "total_s": 0.0}

    monkeypatch.setattr(processor, "process_segment", segment)
    monkeypatch.setattr(processor, "process_sound", sound)
    monkeypatch.setattr(
        processor,
        "join_job",
        lambda store, raw, job, generation: {"outputs": [{"name": "360p.mp4"}]},
    )
    monkeypatch.setattr(
        processor,
        "convert_whole",
        lambda store, raw, job, generation: {"outputs": [{"name": "whole.mp4"}]},
    )
    lines = []

    def log(message, **fields):
        lines.append((message, fields))

    made = processor.Processor(Mock(parallelize=run_at_once), store, 5, lambda: 2, log, TIMEOUT_S)
    made.lines = lines
    return made, store


def run_until(made, condition, start=1):
    """Returns the time."""
    for now in range(start, start + 400):
        with contextlib.suppress(Interrupted):
            made.step(float(now))
        if condition():
            return now
        made.wake.wait(0.05)
        made.wake.clear()
    raise AssertionError(f"it never happened: {made.lines}")


def result(store, job=JOB):
    return store.get_json(f"jobs/{job}/result.json")[0] or {}


def test_a_job_goes_from_plan_to_result(scene):
    made, store = scene
    run_until(made, lambda: result(store).get("state") == "done")
    assert result(store)["generation"] == 5 and result(store)["outputs"]
    assert [line for line, _ in made.lines].count("segment done") == 3 and made.jobs == {}


def test_no_task_runs_for_a_segment_that_is_incomplete(scene):
    made, store = scene
    kept = store.objects.pop(f"work/{JOB}/in/00001")
    run_until(made, lambda: [line for line, _ in made.lines].count("segment done") == 2)
    for _ in range(10):
        made.step(made.checked_at + 1)
    assert result(store)["state"] == "processing" and not any(
        line == "task failed" for line, _ in made.lines
    )
    store.objects[f"work/{JOB}/in/00001"] = kept
    made.hint([])
    run_until(made, lambda: result(store).get("state") == "done")


def test_without_workers_an_upload_and_its_plan_are_seen_within_a_second(scene):
    made, store = scene
    made.cores, store.objects = lambda: 0, {"jobs/deleted/cancel.json": b"{}"}
    assert made.demand(0.0) is None, "it has not read the open jobs yet"
    made.step(0.0)
    assert made.demand(0.0) == Demand(0, 0, "")
    store.objects[f"jobs/{JOB}/submitted.json"] = b"{}"
    made.step(1.0)
    assert made.demand(1.0) == Demand(1, 1, "")
    store.objects |= stored(JOB, plan_of(3))
    made.step(2.0)
    assert made.demand(2.0) == Demand(4, 4, "")
    made.step(1000.0)
    assert made.demand(1000.0) == Demand(4, 4, ""), "a job without workers is not stuck"


def test_a_batch_of_uploads_is_asked_for_its_plans_in_turns(scene, monkeypatch):
    made, store = scene
    store.objects = {f"jobs/{number:020}/submitted.json": b"{}" for number in range(30)}
    made.step(0.0)
    asked, real = [], store.get_json
    monkeypatch.setattr(store, "get_json", lambda key: asked.append(key) or real(key))
    for now in (1.0, 2.0, 3.0):
        made.step(now)
    assert len(asked) == len(set(asked)) == 30
    # An `end` record is a hint that the plan is there.
    last = f"{29:020}"
    store.objects |= stored(last, plan_of(1, last))
    made.hint([last])
    made.step(3.1)
    assert last in made.jobs


def test_the_work_is_unknown_until_all_jobs_are_read_after_a_failure_of_s3(scene, monkeypatch):
    made, store = scene
    made.cores = lambda: 0
    store.objects |= stored(SONG, plan_of(0, SONG))
    with monkeypatch.context() as broken:
        broken.setattr(store, "get_json", failing(Interrupted("away"), []))
        with pytest.raises(Interrupted):
            made.step(0.0)
    assert made.demand(0.0) is None
    made.step(0.1)
    assert made.demand(0.1).tasks == 5


def test_the_estimate_follows_the_measured_segments_and_limits_each_task(scene):
    made, store = scene
    made.cores = lambda: 0
    made.step(0.0)
    job = made.jobs[JOB]
    made._settle(job, "00000", ("done", {"total_s": 20.0}), 21.0, 1.0)
    assert made.demand(1.0) == Demand(1 + 2 * 20, 3, "")
    made._settle(job, "00001", ("done", {"total_s": 9000.0}), 9001.0, 2.0)
    assert made.demand(2.0) == Demand(1 + 300, 2, "")


def test_a_job_whose_tasks_always_fail_counts_as_one_task(scene, monkeypatch):
    made, _ = scene
    for task in ("process_sound", "process_segment"):
        monkeypatch.setattr(processor, task, failing(Interrupted("away"), []))
    now = run_until(made, lambda: made.jobs[JOB].failures_in_a_row > 3)
    assert made.demand(now) == Demand(4, 4, "")
    assert made.demand(now + TIMEOUT_S) == Demand(1, 1, JOB)


def test_every_core_gets_a_task_as_soon_as_it_is_there(scene, monkeypatch):
    made, store = scene
    store.objects |= stored(JOB, plan_of(150))
    finish, begun = threading.Event(), []

    def work(given, *arguments):
        if given is store:  # not a late task of another test
            begun.append(arguments)
            finish.wait(20)

    for task in ("process_sound", "process_segment"):
        monkeypatch.setattr(processor, task, work)
    run_until(made, lambda: len(begun) == 2)
    made.cores = lambda: 128
    run_until(made, lambda: len(begun) == 128)
    finish.set()


def test_a_result_is_published_after_s3_was_unreachable(scene, monkeypatch):
    made, store = scene
    real, failures = processor.fence.publish, []

    def publish(*arguments):
        if len(failures) < 3:
            failures.append(1)
            raise Interrupted("away")
        return real(*arguments)

    monkeypatch.setattr(processor.fence, "publish", publish)
    run_until(made, lambda: result(store).get("state") == "done")
    assert len(failures) == 3


def failing(error, calls):
    def work(*arguments):
        calls.append(arguments)
        raise error

    return work


@pytest.mark.parametrize("task", ["process_segment", "process_sound", "join_job"])
def test_a_video_whose_segments_fail_is_converted_as_a_whole(scene, monkeypatch, task):
    made, store = scene
    monkeypatch.setattr(
        processor, task, failing(BadVideo("Segment 00001 gives 3 frames instead of 10."), [])
    )
    run_until(made, lambda: result(store).get("state") == "done")
    assert result(store)["outputs"] == [{"name": "whole.mp4"}]
    assert store.exists(f"work/{JOB}/whole.json"), (
        "a driver that takes over does not try the segments again"
    )


def test_a_driver_that_takes_over_goes_on_with_the_whole_file(scene, monkeypatch):
    made, store = scene
    store.objects[f"work/{JOB}/whole.json"] = b"{}"
    monkeypatch.setattr(processor, "process_segment", failing(AssertionError("not again"), []))
    run_until(made, lambda: result(store).get("state") == "done")


@pytest.mark.parametrize(
    ("error", "tries", "reason"),
    [
        (
            BadVideo("No picture of the video can be decoded."),
            1,
            "No picture of the video can be decoded.",
        ),
        (
            Crashed("ffmpeg crashes on this file (signal 11)."),
            2,
            "ffmpeg crashes on this file (signal 11).",
        ),
        (Exhausted("ffmpeg ended with code -9"), 6, "too little memory or disk space"),
        (KeyError("x"), 3, "please report it: KeyError('x') in test_processor.py:"),
    ],
)
def test_a_whole_file_fails_after_so_many_tries_with_a_sentence(
    scene, monkeypatch, error, tries, reason
):
    made, store = scene
    store.objects |= stored(JOB, plan_of(0))
    calls = []
    monkeypatch.setattr(processor, "convert_whole", failing(error, calls))
    run_until(made, lambda: result(store).get("state") == "failed")
    assert len(calls) == tries and reason in result(store)["reason"]


def test_long_whole_files_leave_a_worker_to_others_and_say_how_far_they_are(scene, monkeypatch):
    made, store = scene
    films, finish = ["a" * 20, "b" * 20], threading.Event()
    for film in films:
        store.objects |= stored(film, plan_of(0, film, 7200.0))
        store.objects[f"work/{film}/progress.json"] = b'{"position_s": 1800, "duration_s": 7200}'
    store.objects |= stored(SONG, plan_of(0, SONG, 20.0))
    monkeypatch.setattr(
        processor,
        "convert_whole",
        lambda store, raw, job, _: (
            {"outputs": []} if job == SONG else finish.wait(20) and {"outputs": []}
        ),
    )
    run_until(
        made, lambda: result(store).get("state") == result(store, SONG).get("state") == "done"
    )
    assert [result(store, film).get("progress") for film in films] in ([0.25, None], [None, 0.25])
    finish.set()
    run_until(made, lambda: all(result(store, film).get("state") == "done" for film in films))


def test_a_clip_does_not_wait_for_the_backlog_of_another_owner(scene):
    made, store = scene
    backlog, clip = [f"{number:020}" for number in range(20)], "b" * 20
    for job in [*backlog, clip]:
        key = "bob/clip.mp4" if job == clip else "ada/clip.mp4"
        store.objects |= stored(job, plan_of(1, job) | {"key": key})
    run_until(made, lambda: result(store, clip).get("state") == "done")
    assert sum(result(store, job).get("state") == "done" for job in backlog) < 5


def test_a_cancelled_job_ends(scene):
    made, store = scene
    store.objects[f"jobs/{JOB}/cancel.json"] = b"{}"
    run_until(made, lambda: result(store).get("state") == "cancelled")
    assert not any(key.startswith(f"work/{JOB}/out") for key in store.objects)


def test_a_job_that_is_cancelled_while_its_whole_file_is_converted_ends(scene, monkeypatch):
    made, store = scene

    def convert(store, raw, job, generation):
        store.objects[f"jobs/{job}/cancel.json"] = b"{}"
        while not made.jobs[job].failure:
            time.sleep(0.01)
        return {"outputs": [{"name": "whole.mp4"}]}

    monkeypatch.setattr(processor, "convert_whole", convert)
    store.objects[f"work/{JOB}/whole.json"] = b"{}"
    run_until(made, lambda: result(store).get("state") == "cancelled")


def test_a_broken_plan_ends_as_a_failed_job_and_closed_jobs_are_left_alone(scene):
    made, store = scene
    store.objects[f"jobs/{JOB}/plan.json"] = b'{"version": 9}'
    store.objects["jobs/closed/plan.json"] = b"{}"
    store.objects["jobs/closed/closed.json"] = b"{}"
    run_until(made, lambda: result(store).get("state") == "failed")
    assert "jobs/closed/result.json" not in store.objects


def test_a_higher_generation_stops_the_processor(scene):
    made, store = scene
    store.objects[f"jobs/{JOB}/result.json"] = json.dumps(
        {"generation": 6, "state": "processing"}
    ).encode()
    with pytest.raises(Fenced):
        made.step(1.0)
    assert not any("/out/" in key for key in store.objects)


def test_segments_that_never_arrive_are_cut_from_the_original(scene, monkeypatch):
    made, store = scene
    lost = {key: store.objects.pop(key) for key in store.keys(f"work/{JOB}/in/")}
    monkeypatch.setattr(processor, "cut_again", lambda *_: store.objects.update(lost) or {})
    now = run_until(made, lambda: result(store).get("state") == "done")
    assert result(store)["outputs"] == [{"name": "360p.mp4"}] and now > processor.SEGMENT_WAIT_S


def test_a_job_without_workers_says_so_and_is_an_alarm_until_they_are_back(scene, monkeypatch):
    made, store = scene
    made.cores = lambda: 0
    now = run_until(made, lambda: result(store).get("reason"))
    assert (result(store)["reason"], made.alarm()) == ("Waiting for a worker to start.", "")
    now = run_until(made, made.alarm, now)
    assert made.alarm() == f"no progress of job {JOB}: Waiting for a worker to start."
    assert now > TIMEOUT_S
    finish = threading.Event()
    monkeypatch.setattr(processor, "join_job", lambda *_: finish.wait(20) and {})
    made.cores = lambda: 2
    now = run_until(made, lambda: not result(store)["reason"], now)
    assert (result(store)["state"], made.alarm()) == ("processing", "")
    finish.set()
    run_until(made, lambda: result(store)["state"] == "done", now)


def test_a_task_that_always_fails_is_an_alarm(scene, monkeypatch):
    made, store = scene
    monkeypatch.setattr(processor, "process_sound", failing(Interrupted("away"), []))
    run_until(made, made.alarm)
    assert "fails again and again" in made.alarm() and result(store)["reason"] in made.alarm()


def test_waiting_behind_other_jobs_is_said_but_is_no_alarm(scene, monkeypatch):
    made, store = scene
    finish, made.cores = threading.Event(), lambda: 1
    store.objects = stored(JOB, plan_of(0)) | stored(SONG, plan_of(0, SONG))
    monkeypatch.setattr(processor, "convert_whole", lambda *_: finish.wait(20) and {})
    for now in range(0, 600, 5):
        made.step(float(now))
    reasons = {result(store, job)["reason"] for job in (JOB, SONG)}
    assert (reasons, made.alarm()) == ({None, "The workers are busy with other jobs."}, "")
    assert made.demand(600.0).stuck == JOB and not made._is_stuck(made.jobs[SONG], 600.0)
    finish.set()


@pytest.mark.parametrize("end", ["failed", "cancelled", "done"])
def test_an_upload_that_gets_no_plan_does_not_stay_open_for_ever(scene, end):
    made, store = scene
    store.objects = {f"jobs/{JOB}/submitted.json": b"{}"}
    for now in (0, 60):
        made.step(float(now))
    assert (result(store)["reason"], made.alarm()) == ("The upload has not been examined yet.", "")
    made.step(900.0)
    assert JOB in made.alarm()
    late = {"cancelled": {f"jobs/{JOB}/cancel.json": b"{}"}, "done": stored(JOB, plan_of(1))}
    store.objects |= late.get(end, {})
    start = processor.UNPLANNED_LIMIT_S if end == "failed" else 960
    run_until(made, lambda: result(store)["state"] == end, start)
    assert made.alarm() == "" and bool(result(store)["reason"]) == (end != "done")


def test_a_task_that_sees_the_cancellation_first_ends_the_job(scene, monkeypatch):
    made, store = scene
    monkeypatch.setattr(processor, "process_sound", failing(Cancelled(), []))
    run_until(made, lambda: result(store).get("state") == "cancelled")


def test_the_warning_of_the_plan_is_the_reason_of_the_result(scene):
    made, store = scene
    store.objects |= stored(JOB, plan_of(0) | {"warning": "The file is cut off."})
    run_until(made, lambda: result(store).get("state") == "done")
    assert result(store)["reason"] == "The file is cut off."


def test_a_deleted_job_can_be_submitted_again(scene):
    made, store = scene
    now = run_until(made, lambda: result(store).get("state") == "done")
    store.objects = stored(JOB, plan_of(3))
    made.hint([JOB])
    run_until(made, lambda: result(store).get("state") == "done", now)
