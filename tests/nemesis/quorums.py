"""Watches which members of the roles' quorums have a process, and when vp stops one."""

import json
import time
from collections.abc import Iterator

from checker import Census, Stop, check_stop
from processes import Process, list_processes
from target import Record, Target

CENSUS_EVERY_S = 2
STOP_EVENTS = ("slot_releasing", "slot_rebuilding", "slot_restarted")


class Quorums:
    def __init__(self, target: Target) -> None:
        self.target = target
        self.censuses: list[Census] = []
        self.events: list[Record] = []
        self.revision = 0

    def take_census(self) -> None:
        """Takes none while the leader or the emulator does not answer."""
        roles = self.target.ask("roles")
        instances = self.target.ask("dev", "status").get("instances")
        if not instances or "services" not in roles:
            return

        quorums = [service for service in roles["services"] if service["fencing"] == "quorum"]
        sizes = {service["role"]: service["wanted"] for service in quorums}
        healthy = {slot["slot"] for slot in roles["slots"] if slot["phase"] == "healthy"}

        # Another region on this computer has slots with the same names.
        inits = {Process.from_pid(entry["pid"]) for entry in instances if entry["alive"]}
        running = {
            slot
            for process in list_processes()
            if (slot := process.slot) and not inits.isdisjoint(process.walk_up())
        }
        self.censuses.append(Census(time.time(), sizes, running, healthy))

    def collect_events(self) -> None:
        """The cluster keeps only its latest events, so a long run must call this now and then."""
        lines = self.target.region.run("-o", "json", "events", "--after", str(self.revision))
        for event in map(json.loads, lines.splitlines()):
            self.events.append(event)
            self.revision = event.get("revision", self.revision)

    def check(self) -> Iterator[str]:
        self.collect_events()
        if not any(census.sizes and census.running for census in self.censuses):
            yield "The test has never seen the processes of a quorum."
        for event in self.events:
            if event.get("kind") in STOP_EVENTS:
                stop = Stop(event["unix_ms"] / 1000, event["subject"])
                yield from check_stop(stop, self.censuses)
