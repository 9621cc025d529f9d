"""Uses the client that guide.test.ts has generated from openapi.json, and prints what it sees."""

import json
import sys

import requests
from vp_client import AuthenticatedClient
from vp_client.api.jobs import get_job, list_jobs, read_job_rows, share_job
from vp_client.api.uploads import complete_upload, create_upload
from vp_client.models import ListJobsState, Metadata, NewLink, NewUpload
from vp_client.types import UNSET

url, token, rows_job, rows_name = sys.argv[1:]
client = AuthenticatedClient(url, token)


def upload(name: str) -> str:
    body = NewUpload(name=name, bytes_=5, metadata=Metadata.from_dict({"course": "7"}))
    created = create_upload.sync(client=client, body=body, idempotency_key=name)
    requests.put(created.url, data=b"video").raise_for_status()
    return str(complete_upload.sync(created.upload, client=client).job)


def list_pages() -> list[list[str]]:
    conditions = {"state": ListJobsState.OPEN, "name": "lesson", "metadata": ["course=7"]}
    pages = []
    after = UNSET
    while after is not None:
        page = list_jobs.sync(client=client, limit=2, after=after, **conditions)
        pages.append([job.file for job in page.jobs])
        after = page.next_
    return pages


jobs = [upload(f"lesson-{number}.mp4") for number in range(5)]
links = [share_job.sync(jobs[0], client=client, body=NewLink()) for _ in range(2)]
rows = read_job_rows.sync(rows_job, rows_name, client=client, after="0").rows
error = get_job.sync("0" * 20, client=client)

seen = {
    "pages": list_pages(),
    "is_link_repeated": links[0].player_url == links[1].player_url,
    "cars": [row["cars"] for row in rows],
    "error": [error.code, error.is_retryable],
}
print(json.dumps(seen))
