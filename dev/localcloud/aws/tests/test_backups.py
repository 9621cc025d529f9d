"""Damages the buckets with the rights of the cluster's roles, and follows the runbook."""

import json
import os
import re
import subprocess
import time

import pytest
from botocore.exceptions import ClientError

from test_stacks import BINARIES, REPOSITORY
from test_strict import OPERATOR_KEYS, cluster, until  # noqa: F401  `cluster` is a fixture

RUNBOOK = (REPOSITORY / "docs/operating/backups.md").read_text()
PREVIEW, RESTORE, DISCARD_OVERWRITES, FETCH = re.findall(r"```sh\n(.*?)```", RUNBOOK, re.DOTALL)
PURPOSES = ("cluster", "uploads", "results")
DONE_JOB = "d" * 20
OPEN_JOB = "0" * 20


class Buckets:
    """The buckets as one identity sees them. A place is `PURPOSE/KEY`."""

    def __init__(self, deployed, s3):
        self.deployed = deployed
        self.s3 = s3

    def locate(self, place: str) -> dict[str, str]:
        purpose, _, key = place.partition("/")
        return {"Bucket": self.deployed.bucket(purpose), "Key": key}

    def write(self, place: str, content) -> None:
        self.s3.put_object(**self.locate(place), Body=json.dumps(content))

    def read(self, place: str):
        return json.load(self.s3.get_object(**self.locate(place))["Body"])

    def list_etags(self, *places: str) -> dict[str, str]:
        etags = {}
        for place in places:
            purpose, _, prefix = place.partition("/")
            page = self.s3.list_objects_v2(Bucket=self.deployed.bucket(purpose), Prefix=prefix)
            etags |= {f"{purpose}/{item['Key']}": item["ETag"] for item in page.get("Contents", [])}
        return etags

    def wipe(self, *places: str) -> None:
        for place in self.list_etags(*places):
            self.s3.delete_object(**self.locate(place))


class Operator(Buckets):
    def __init__(self, deployed, directory):
        super().__init__(deployed, deployed.region.client("s3", OPERATOR_KEYS, url=deployed.s3_url))
        self.directory = directory
        self.environment = {
            "PATH": f"{BINARIES}:{os.defpath}",
            "HOME": str(directory),
            "AWS_ENDPOINT_URL_S3": deployed.s3_url,
            "AWS_REGION": "us-east-1",
            "AWS_ACCESS_KEY_ID": OPERATOR_KEYS["AccessKeyId"],
            "AWS_SECRET_ACCESS_KEY": OPERATOR_KEYS["SecretAccessKey"],
        } | {f"VP_{purpose.upper()}_BUCKET": deployed.bucket(purpose) for purpose in PURPOSES}

    def run(self, script: str, answer: str = "yes", code: int = 0) -> str:
        """Runs each line, and returns all output. `code` is the highest exit code."""
        options = {"env": self.environment, "cwd": self.directory, "input": answer, "text": True}
        results = [
            subprocess.run(["sh", "-c", line], capture_output=True, check=False, **options)
            for line in script.strip().splitlines()
        ]
        output = "".join(result.stderr + result.stdout for result in results)
        print(output)
        assert max(result.returncode for result in results) == code
        return output

    def note_time(self) -> None:
        """Sets the runbook's `TIME` between the earlier writes and the later ones."""
        next_second = int(time.time()) + 1
        # The kernel dates files by a clock that lags by some milliseconds.
        until("the next second begins", lambda: time.time() > next_second + 0.1)
        self.environment["TIME"] = time.strftime("%F %T", time.gmtime(next_second))


@pytest.fixture
def operator(cluster, tmp_path):  # noqa: F811
    operator = Operator(cluster, tmp_path)
    # The tests share the buckets, and `user add` refuses an existing name.
    operator.wipe("cluster/web/users/ada.json")
    operator.run("vpctl user add ada --admin")
    return operator


@pytest.fixture
def intruder(operator):
    return Buckets(operator.deployed, operator.deployed.client("core-1", "s3"))


def test_wiped_accounts_return_without_revoked_or_planted_credentials(operator, intruder):
    operator.run("vpctl user add bob\nvpctl user add carl\nvpctl user token ada")
    operator.run("vpctl user token carl\nvpctl user password carl --keep-links")
    operator.write("cluster/web/settings.json", {"limits": {"streams": 1}})
    stream = {"name": "talk", "key_sha256": "", "srt_passphrase": "", "created_unix_ms": 1}
    operator.write("cluster/web/streams/shared/1", stream | {"grant": {"epoch": 0}})
    users = {place: operator.read(place) for place in operator.list_etags("cluster/web/users/")}
    operator.note_time()
    operator.run("vpctl user password bob\nvpctl user remove carl --yes")

    intruder.wipe("cluster/web/")
    # The old record hides that Carl was removed.
    intruder.write("cluster/web/users/carl.json", users["cluster/web/users/carl.json"])
    intruder.write("cluster/web/users/eve.json", {"password": "known", "admin": True})
    planted = ["session-key", "api-tokens/ada/1", "identities/1.json", "streams/ada/1"]
    for key in [*planted, "settings.json"]:
        intruder.write(f"cluster/web/{key}", {"user": "ada"})

    damaged = operator.list_etags("cluster/web/")
    undone = re.findall(r"web/users/(\w+).json +UNDOES: (.*)", operator.run(PREVIEW))
    assert dict(undone) == {"bob": "password", "carl": "removed"}
    assert "UNDOES: password" in operator.run(RESTORE, answer="no", code=1)
    assert operator.list_etags("cluster/web/") == damaged

    operator.run(RESTORE)
    for place, user in users.items():
        restored = operator.read(place)
        assert restored["epoch"] > user.get("epoch", 0) + 1
        revoked = {key: value for key, value in user.items() if not key.startswith("kept_")}
        assert restored == revoked | {"epoch": restored["epoch"]}
    assert operator.read("cluster/web/users/eve.json").keys() == {"removed", "epoch"}
    assert operator.read("cluster/web/settings.json") == {"limits": {"streams": 1}}
    assert operator.read("cluster/web/streams/shared/1")["grant"]["epoch"] != 0
    assert not operator.list_etags(*(f"cluster/web/{key}" for key in [*planted, "api-tokens/"]))
    # This is how the web app creates its next session key.
    operator.s3.put_object(**operator.locate("cluster/web/session-key"), IfNoneMatch="*")


def test_a_restore_keeps_the_address_of_live_ingest_and_reports_damaged_records(operator):
    operator.write("cluster/web/users/bob.json", {"epoch": "damaged"})
    operator.write("cluster/web/identities/1.json", {})
    operator.write("cluster/web/streams/ada/1", {"name": "x" * 5_000_000})
    operator.note_time()
    operator.write("cluster/web/identities/1.json", {"user": "ada"})
    operator.write("cluster/web/users/ada.json", {"removed": {}, "epoch": "damaged"})
    ingest = {"rtmp": "rtmp://host:1935", "srt": "srt://host:8890"}
    operator.write("cluster/web/live-ingest.json", ingest)

    output = operator.run(RESTORE)
    for key in ["users/bob.json", "identities/1.json", "streams/ada/1"]:
        assert f"web/{key} is damaged" in output
    assert re.search(r"ada.json +UNDOES: .*removed", output)
    assert operator.read("cluster/web/live-ingest.json") == ingest
    assert operator.read("cluster/web/users/bob.json").keys() == {"removed", "epoch"}


def test_damaged_settings_are_not_restored(operator):
    operator.write("cluster/web/settings.json", {"limits": "damaged"})
    operator.note_time()
    operator.write("cluster/web/settings.json", {})
    assert "already damaged" in operator.run(PREVIEW, code=1)


def test_wiped_videos_return_and_overwritten_ones_only_on_request(operator, intruder):
    # A copy of this upload would get another ETag, and so another job id.
    upload = operator.locate("uploads/ada/1/Jörg's clip & 100%25 + more.mp4")
    upload["UploadId"] = operator.s3.create_multipart_upload(**upload)["UploadId"]
    etag = operator.s3.upload_part(**upload, PartNumber=1, Body=b"video")["ETag"]
    parts = {"Parts": [{"PartNumber": 1, "ETag": etag}]}
    operator.s3.complete_multipart_upload(**upload, MultipartUpload=parts)
    output = f"results/results/{DONE_JOB}/360p.mp4"
    records = [f"{DONE_JOB}/submitted", f"{DONE_JOB}/closed", f"{OPEN_JOB}/submitted"]
    for place in [output, "uploads/deleted", *(f"results/jobs/{name}.json" for name in records)]:
        operator.write(place, "genuine")
    for marker in (f"open/{OPEN_JOB}", f"owners/ada/1-{DONE_JOB}-5", f"newest/1-{DONE_JOB}"):
        operator.s3.put_object(**operator.locate(f"results/{marker}"))
    operator.wipe("uploads/deleted")
    operator.note_time()
    operator.write("uploads/ada/2/newer.mp4", "genuine")
    intact = operator.list_etags("uploads/", "results/")

    intruder.wipe("uploads/", "results/")
    # The genuine version ends up on a later page of the listing. The operator's writes are faster.
    for _ in range(1000):
        operator.write(output, "encrypted")

    operator.run(RESTORE, code=2)
    assert operator.list_etags("uploads/", "results/").keys() == intact.keys()
    assert operator.read(output) == "encrypted"
    operator.run(DISCARD_OVERWRITES)
    assert operator.list_etags("uploads/", "results/") == intact
    assert "no video was deleted" in operator.run(DISCARD_OVERWRITES)


def test_an_overwritten_snapshot_is_fetched(operator):
    coordinator = Buckets(operator.deployed, operator.deployed.client("coordinator-1", "s3"))
    coordinator.write("cluster/coordinators/latest.snapshot", "genuine")
    operator.note_time()
    coordinator.write("cluster/coordinators/latest.snapshot", "forged")

    operator.run(FETCH)
    assert json.loads((operator.directory / "cluster.snapshot").read_text()) == "genuine"


def test_a_core_node_cannot_touch_the_versions(operator, intruder):
    user = operator.locate("cluster/web/users/ada.json")
    user["VersionId"] = operator.s3.head_object(**user)["VersionId"]
    with pytest.raises(ClientError, match="AccessDenied"):
        intruder.s3.delete_object(**user)
    with pytest.raises(ClientError, match="AccessDenied"):
        intruder.s3.put_bucket_versioning(
            Bucket=user["Bucket"], VersioningConfiguration={"Status": "Suspended"}
        )


def test_a_time_that_would_remove_all_users_is_refused(operator):
    assert "no user yet" in operator.run("vpctl backup restore-accounts --to 29d", code=1)
    assert "only 30 days" in operator.run("vpctl backup restore-accounts --to 31d", code=64)


def test_buckets_are_deleted_with_all_versions_and_delete_markers(operator):
    s3 = operator.s3
    bucket = "removed-results-123456789012-us-east-1"
    s3.create_bucket(Bucket=bucket)
    s3.put_object(Bucket=bucket, Key="from before versioning")
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    # Spark's checkpoints have directory objects.
    for key in ["driver/", "driver/1/", "driver/1/a", "driver/1/a", "from before versioning", "b"]:
        s3.put_object(Bucket=bucket, Key=key)
    s3.delete_object(Bucket=bucket, Key="driver/1/a")
    s3.delete_objects(Bucket=bucket, Delete={"Objects": [{"Key": "b"}] * 1000})

    (operator.directory / "config.yaml").write_text("name: removed\nregion: us-east-1\n")
    operator.environment["AWS_ENDPOINT_URL"] = operator.deployed.region.url
    operator.run("vpctl cloud down --delete-buckets", answer="removed")
    with pytest.raises(ClientError, match="404"):
        s3.head_bucket(Bucket=bucket)


def test_a_core_node_cannot_change_the_code_that_workers_run(operator, intruder):
    for place in ["results/functions/1", "results/captions/1", "cluster/recipes/catalog.json"]:
        operator.write(place, "original")
        with pytest.raises(ClientError, match="AccessDenied"):
            intruder.write(place, "planted")
        with pytest.raises(ClientError, match="AccessDenied"):
            intruder.wipe(place)
        operator.wipe(place)
