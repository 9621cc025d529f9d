"""The region under test. Unlike a benchmark's, it may fail to answer at any time."""

import json
import subprocess
import time
import urllib.request
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import boto3
from botocore.config import Config

from processes import Process
from region import Region

# No fault keeps a service from answering for this long.
REQUEST_LIMIT_S = 120

Record = dict[str, Any]
Condition = Callable[[], bool]


def wait_until(condition: Condition, limit_s: float) -> bool:
    """Returns whether the condition was met in time."""
    deadline = time.monotonic() + limit_s
    while not condition():
        if time.monotonic() > deadline:
            return False
        time.sleep(0.5)
    return True


@dataclass(frozen=True)
class Instance:
    id: str
    zone: str
    address: str
    init: Process


@dataclass(frozen=True)
class Slot:
    name: str
    holder: Instance
    facts: dict[str, str]
    volume: str | None

    @property
    def role(self) -> str:
        return self.name.rpartition("-")[0]

    @property
    def is_active(self) -> bool:
        return self.facts.get("mode") != "STANDBY"

    def list_processes(self) -> list[Process]:
        processes = self.holder.init.list_tree()
        return [process for process in processes if process.slot == self.name]


class Target:
    def __init__(self, region: Region) -> None:
        self.region = region
        self.has_machines: bool = json.loads((region.state / "region.json").read_text())["machines"]
        self.s3 = self._connect("s3", "AWS_ENDPOINT_URL_S3")
        self.ec2 = self._connect("ec2", "AWS_ENDPOINT_URL")
        # These are the instances that the cells of the matrix have hit.
        self.victims: list[Instance] = []

    def _connect(self, service: str, endpoint_variable: str) -> Any:
        environment = self.region.environment
        config = Config(
            s3={"addressing_style": "path"},
            proxies={},
            read_timeout=REQUEST_LIMIT_S,
            request_checksum_calculation="when_required",
        )
        return boto3.client(
            service,
            endpoint_url=environment[endpoint_variable],
            region_name=environment["AWS_REGION"],
            aws_access_key_id=environment["AWS_ACCESS_KEY_ID"],
            aws_secret_access_key=environment["AWS_SECRET_ACCESS_KEY"],
            config=config,
        )

    def ask(self, *words: str) -> Record:
        """Returns the answer of vpctl, which is empty if there is none."""
        command = [*self.region.vpctl, "-o", "json", *words]
        try:
            ended = subprocess.run(command, capture_output=True, timeout=REQUEST_LIMIT_S)
        except subprocess.TimeoutExpired:
            return {}
        answer: Record = json.loads(ended.stdout or "{}")
        return answer

    def inject(self, path: str, seconds: int) -> None:
        """Injects an event into the emulator (docs/reference/local-region.md)."""
        endpoint = self.region.environment["AWS_ENDPOINT_URL"]
        url = f"{endpoint}/_instance_manager/{path}?seconds={seconds}"
        without_proxy = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        without_proxy.open(url, b"", REQUEST_LIMIT_S).close()

    def list_instances(self, group: str = "") -> list[Instance]:
        """Lists the running instances whose Auto Scaling group has `group` in its name."""
        instances = [
            Instance(entry["id"], entry["zone"], entry["address"], Process.from_pid(entry["pid"]))
            for entry in self.ask("dev", "status")["instances"]
            if entry["alive"] and entry["state"] == "running" and group in entry["group"]
        ]
        return sorted(instances, key=lambda instance: instance.zone)

    def list_nodes(self) -> list[Instance]:
        return self.list_instances("-core") + self.list_instances("-workers")

    def list_slots(self, role: str = "") -> list[Slot]:
        """Lists the healthy slots of one role, or of all."""
        instances = {instance.id: instance for instance in self.list_instances()}
        return [
            Slot(slot["slot"], instances[slot["instance"]], slot["facts"], slot["volume"])
            for slot in self.ask("roles").get("slots", [])
            if role in ("", slot["role"])
            and slot["phase"] == "healthy"
            and slot["instance"] in instances
        ]

    def find_service(self, name: str) -> Process:
        pids = {entry["name"]: entry["pid"] for entry in self.ask("dev", "status")["services"]}
        return Process.from_pid(pids[name])

    def is_healthy(self) -> bool:
        return self.ask("status").get("health") == "healthy"
