"""Starts today's code over each store that a release has written."""

import json
from types import SimpleNamespace

import pytest

from client import prepare_region
from common import HERE
from questions import compare
from store import PINNED, open_store, read_answers


@pytest.fixture(scope="module", params=sorted(PINNED.iterdir()), ids=lambda store: store.name)
def opened(request):
    recorded = read_answers(request.param)
    with prepare_region(HERE) as client:
        kept, work = open_store(client, request.param, recorded)
        state = client.region.state
        logs = [*state.glob("logs/*.log"), *state.glob("instances/**/*.log")]
        yield SimpleNamespace(
            recorded=recorded,
            answers={"kept": kept, "work": work},
            status=client.region.json("status"),
            texts=[*client.notes, *(log.read_text(errors="replace") for log in logs)],
        )


def assert_same_answers(opened, section):
    differences = [
        f"{question}\n    {difference}"
        for question, recorded in opened.recorded[section].items()
        for difference in compare(recorded, opened.answers[section][question], "answer")
    ]
    if differences:
        pytest.fail("\n".join(differences), pytrace=False)


def test_all_is_listed_and_plays_or_downloads_with_the_same_bytes(opened):
    assert_same_answers(opened, "kept")


def test_open_jobs_finish_and_recipes_functions_archives_and_keys_still_work(opened):
    assert_same_answers(opened, "work")


def test_nothing_is_called_damaged(opened):
    texts = [*opened.texts, json.dumps([opened.answers, opened.status], indent=0)]
    lines = {line for text in texts for line in text.splitlines() if "damaged" in line}
    # A job has failed because its upload is damaged.
    assert lines - set(json.dumps(opened.recorded, indent=0).splitlines()) == set()
    assert opened.status["alarms"] == []


def page(rows, is_complete):
    return {"rows": rows, "is_complete": is_complete}


@pytest.mark.parametrize(
    ("recorded", "actual", "differences"),
    [
        ({"a": [{"b": 1}]}, {"a": [{"b": 1, "new": 2}], "new": 3}, []),
        ({"a": [{"b": 1}]}, {"a": [{"b": None}]}, [".a[0].b: was 1, is null"]),
        ({"a": None}, {}, [".a: was null, is missing"]),
        ([1], [1, 2], [": was [1], is [1, 2]"]),
        ({"reason": "Old words."}, {"reason": "New words."}, []),
        ({"reason": "Old words."}, {"reason": None}, ['.reason: was "Old words.", is null']),
        ({"reason": None}, {"reason": "Lost."}, ['.reason: was null, is "Lost."']),
        ({}, {"refused": 404}, [": refused with 404"]),
        ({"refused": 404}, {"a": 1}, [".refused: was 404, is missing"]),
        (page([1, 2], True), page([1], False), []),
        (page([1, 2], True), page([1], True), [".rows: was [1, 2], is [1]"]),
        (page([1, 2], False), page([], False), [".rows: was [1], is []"]),
    ],
)
def test_a_release_may_only_add_keys_and_reword_sentences(recorded, actual, differences):
    assert list(compare(recorded, actual)) == differences
