"""The matrix of gray faults: each victim meets each fault that makes sense for it."""

import contextlib
import os
from collections.abc import Iterator
from dataclasses import dataclass
from enum import StrEnum, auto
from pathlib import Path
from random import Random
from signal import SIGKILL, SIGTERM
from urllib.parse import urlsplit

import kernel
from faults import Missed, after, find_expendable_leader, pick_slot, replaced
from processes import Process, pause, repeat, send_all
from target import REQUEST_LIMIT_S, Condition, Instance, Slot, Target, wait_until

KAFKA_PORT = 9092
SLOW_SHARE = 0.1
LIFETIME_S = 25
# A fault that vp may simply endure lasts this long.
ENDURED_S = 80
MAX_ELECTIONS = 20


class Victim(StrEnum):
    ONLY_WORKER = auto()
    ONE_OF_TWO_WORKERS = auto()
    DRIVER = auto()
    LIVE = auto()
    SPARK_MASTER = auto()
    WEB = auto()
    KAFKA = auto()
    ZOOKEEPER = auto()
    LEADER = auto()

    @property
    def is_worker(self) -> bool:
        return self in (Victim.ONLY_WORKER, Victim.ONE_OF_TWO_WORKERS)

    @property
    def role(self) -> str:
        return "spark-worker" if self.is_worker else self.value.replace("_", "-")


class Harm(StrEnum):
    DISK_HANGS = auto()
    LACKS_S3 = auto()
    LACKS_KAFKA = auto()
    IS_SLOW = auto()
    KEEPS_DYING = auto()

    @property
    def hits_node(self) -> bool:
        """Whether all roles of the victim's node suffer alike."""
        return self not in (Harm.DISK_HANGS, Harm.KEEPS_DYING)


@dataclass(frozen=True)
class Cell:
    victim: Victim
    harm: Harm

    @property
    def name(self) -> str:
        return f"{self.victim}_{self.harm}"

    def is_possible(self, has_machines: bool) -> bool:
        """systemd owns the control groups and mounts of a machine."""
        return self.harm is Harm.KEEPS_DYING or (os.geteuid() == 0 and not has_machines)

    @contextlib.contextmanager
    def inject(self, target: Target, dice: Random) -> Iterator[Condition]:
        if self.victim is Victim.LEADER:
            slot = None
            instance = find_expendable_leader(target)
        else:
            mode = "ALIVE" if self.victim is Victim.SPARK_MASTER else ""
            slot = pick_slot(target, dice, self.victim.role, mode)
            instance = slot.holder
        target.victims.append(instance)

        # Work goes on beside a slow or restarting service, so vp need not replace its instance.
        is_endured = self.harm is Harm.KEEPS_DYING or (
            self.harm is Harm.IS_SLOW and not self.victim.is_worker
        )
        is_replaced = replaced(target, instance)

        def is_repaired() -> bool:
            # A volume may be at fault itself, so its slot moves if it can, and the node stays.
            is_disk_fault = self.harm is Harm.DISK_HANGS
            return is_replaced() or (is_disk_fault and _has_volume_moved(target, slot))

        with self._harm(target, instance, slot):
            yield after(ENDURED_S) if is_endured else is_repaired

    def _harm(
        self, target: Target, instance: Instance, slot: Slot | None
    ) -> contextlib.AbstractContextManager[None]:
        match self.harm:
            case Harm.DISK_HANGS:
                return _hang_disk(target, instance, slot)
            case Harm.LACKS_S3:
                port = urlsplit(target.region.environment["AWS_ENDPOINT_URL_S3"]).port
                return kernel.drop_packets(instance.init, port or 80)
            case Harm.LACKS_KAFKA:
                return kernel.drop_packets(instance.init, KAFKA_PORT)
            case Harm.IS_SLOW:
                return kernel.slow_down(instance.init, SLOW_SHARE)
            case Harm.KEEPS_DYING:
                return repeat(lambda: send_all(_list_own(instance, slot), SIGKILL), LIFETIME_S)


CELLS = [
    Cell(victim, harm)
    for harm in Harm
    for victim in Victim
    # A coordinator never calls a broker.
    if (victim, harm) != (Victim.LEADER, Harm.LACKS_KAFKA)
]


def _list_own(instance: Instance, slot: Slot | None) -> list[Process]:
    """Lists the processes of a slot, or else that of the instance's coordinator."""
    if slot:
        return slot.list_processes()
    return [process for process in instance.init.list_tree() if process.name == "vp-coordinator"]


def _list_directories(target: Target, instance: Instance, slot: Slot | None) -> list[Path]:
    """A role without a volume shares the root disk with its agent."""
    values = (process.read_variable("VP_INSTANCE_ROOT") for process in instance.init.list_tree())
    root = Path(next(filter(None, values)))
    if not slot:
        return [root / "coordinator"]
    if slot.volume:
        return [target.region.state / "volumes" / slot.volume]
    return [root / "agent", root / "slots" / slot.name]


def _has_volume_moved(target: Target, slot: Slot | None) -> bool:
    """Whether the slot has a volume, and is healthy on another instance now."""
    if not slot or not slot.volume:
        return False
    peers = target.list_slots(slot.role)
    return any(peer.name == slot.name and peer.holder.id != slot.holder.id for peer in peers)


@contextlib.contextmanager
def _hang_disk(target: Target, instance: Instance, slot: Slot | None) -> Iterator[None]:
    directories = [path.resolve() for path in _list_directories(target, instance, slot)]
    with contextlib.ExitStack() as stack:
        processes = _list_own(instance, slot)
        with pause(instance.init.list_tree()):
            file_systems = [
                stack.enter_context(kernel.own_file_system(instance.init, directory))
                for directory in directories
            ]
            send_all(processes, SIGKILL)

        _wait_for_restart(target)
        if not slot:
            _make_leader(target, instance)

        for file_system in file_systems:
            stack.enter_context(kernel.hang_writes(instance.init, file_system))
        yield

    # If the slot ever returned to this instance, it would find the outdated copy of its volume.
    if _has_volume_moved(target, slot):
        kernel.unmount(instance.init, directories[0])


def _wait_for_restart(target: Target) -> None:
    """A quick restart may never show in the status."""
    wait_until(lambda: not target.is_healthy(), 3)
    if not wait_until(target.is_healthy, REQUEST_LIMIT_S):
        raise Missed


def _make_leader(target: Target, instance: Instance) -> None:
    """A leader that is asked to stop hands over to one of the others."""
    for _ in range(MAX_ELECTIONS):
        leader = find_expendable_leader(target)
        if leader == instance:
            return
        send_all(_list_own(leader, None), SIGTERM)
        _wait_for_restart(target)
    raise Missed
