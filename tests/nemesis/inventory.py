"""Lists what could have leaked in a region."""

import contextlib
from collections.abc import Iterator

from checker import Inventory
from processes import is_ffmpeg
from region import Region
from target import Target


def list_intermediate_keys(region: Region) -> Iterator[str]:
    """Leaves out what a superseded task has written after its job had its result.

    Nothing can prevent that, so a lifecycle rule deletes it (docs/reference/storage.md).
    """
    for path in [*region.results.glob("open/*"), *region.results.glob("references/*")]:
        # Only the reference of a batch's item is deleted when its job ends.
        is_export = "export" in region.record(path.name, "submitted")
        if path.parent.name == "open" or not is_export:
            yield str(path.relative_to(region.results))

    # `publish` may be deleting these files.
    with contextlib.suppress(FileNotFoundError):
        for directory in region.results.glob("work/*"):
            result = region.results / "jobs" / directory.name / "result.json"
            for path in directory.rglob("*"):
                is_late = result.exists() and path.stat().st_mtime > result.stat().st_mtime
                if path.is_file() and not is_late:
                    yield str(path.relative_to(region.results))


def take_inventory(target: Target, kept_volumes: set[str]) -> Inventory:
    status = target.ask("status")
    members = status.get("nodes", []) + status.get("coordinators", [])
    reservations = target.ec2.describe_instances()["Reservations"]
    instances = [entry for reservation in reservations for entry in reservation["Instances"]]
    volumes = target.ec2.describe_volumes()["Volumes"]
    detached = {volume["VolumeId"] for volume in volumes if volume["State"] == "available"}
    unused = {volume["volume"] for volume in target.region.json("volumes", "list")}
    processes = [process for node in target.list_nodes() for process in node.init.list_tree()]

    return Inventory(
        instances={
            entry["InstanceId"] for entry in instances if entry["State"]["Name"] != "terminated"
        },
        members={member["instance"] for member in members},
        volumes=(detached | unused) - kept_volumes,
        volumes_of_slots={slot["volume"] for slot in status.get("slots", [])},
        intermediate_keys=set(list_intermediate_keys(target.region)),
        ffmpeg_pids={str(process.pid) for process in processes if is_ffmpeg(process)},
    )
