"""The S3 client, against the local region's S3 server."""

import datetime
from collections.abc import Iterator
from pathlib import Path

import obstore
import pytest

from region import Region, wait_until
from vpdriver.common.errors import Damaged, Interrupted
from vpdriver.storage import objects
from vpdriver.storage.objects import Store


@pytest.fixture(autouse=True)
def credentials(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", "local")
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "local-secret")
    monkeypatch.setattr(objects, "_unanswered_since", None)


@pytest.fixture
def store(tmp_path: Path) -> Iterator[Store]:
    (tmp_path / "s3/results").mkdir(parents=True)
    region = Region(tmp_path)
    try:
        region.start_s3()
        wait_until("S3 listens", lambda: region.is_listening(2, 7070))
        yield Store(f"http://{region.net}.2:7070", "us-east-1", "results")
    finally:
        region.stop()


def test_a_missing_object_is_no_error(store: Store) -> None:
    assert store.get("missing") is None
    assert not store.exists("missing")
    store.delete("missing")
    assert objects.measure_outage_s() == 0


@pytest.mark.parametrize("body", [b"", b"ab", b"abcdef"])
def test_the_start_of_an_object_is_read_however_short_it_is(store: Store, body: bytes) -> None:
    assert store.get_start("segment", 4) is None
    store.put("segment", body)
    assert store.get_start("segment", 4) == body[:4]


def test_a_conditional_write_changes_nothing_unless_its_condition_holds(store: Store) -> None:
    assert store.swap("record", 0, '"missing"') is None
    first = store.swap("record", 1, None)
    assert store.swap("record", 2, None) is None
    store.put_if_absent("record", b"3")
    assert store.get_json("record") == (1, first)

    second = store.swap("record", 4, first)
    assert store.swap("record", 5, first) is None
    assert store.get_json("record") == (4, second)


def test_a_listing_has_all_pages_and_only_its_directory(store: Store, tmp_path: Path) -> None:
    store.put("open/batch/1", b"")
    store.put("opened", b"")
    names = {str(number) for number in range(1500)}
    for name in names:
        (tmp_path / "s3/results/open" / name).touch()

    assert store.list_names("open/") == names | {"batch/1"}
    assert store.list_directories("open/") == {"batch"}


def test_a_foreign_key_that_cannot_be_listed_is_named(store: Store, tmp_path: Path) -> None:
    store.put("work/job/report", b"")
    (tmp_path / "s3/results/work/job/with\ttab").touch()
    with pytest.raises(Damaged, match="work/job/with\ttab"):
        store.list_names("work/job/")


def test_an_outage_lasts_until_any_request_is_answered(store: Store) -> None:
    unreachable = Store(store.endpoint.replace(":7070", ":1"), store.region, store.bucket)
    with pytest.raises(Interrupted, match="s3 get record"):
        unreachable.get("record")
    assert objects.measure_outage_s() > 0

    store.list_names("open/")
    assert objects.measure_outage_s() == 0


def test_an_empty_endpoint_means_aws(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("AWS_ENDPOINT_URL_S3", "")
    client = objects._connect("", "eu-west-1", "results")
    url = obstore.sign(client, "GET", "key", datetime.timedelta(minutes=1))
    assert url.startswith("https://s3.eu-west-1.amazonaws.com/results/key?")
