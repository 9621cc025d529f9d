"""The kinds of fault that overlap with an operator's drain, resize or upgrade.

An operation has the form of a fault: it begins, and yields the condition on which it is over.
"""

import time
import uuid
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from random import Random

from checker import NOTICE_WITHIN_S
from common import note
from faults import FAULTS, Fault, Missed, after, all_ended, pick, terminate
from schedule import SLOW_S
from target import REQUEST_LIMIT_S, Condition, Instance, Record, Target, wait_until

# One of these hits an operation. Each is over within seconds, and leaves the repair to vp.
DISTURBANCES = [
    "core_terminated",
    "core_terminated",
    "leader_and_worker_terminated",
    "zookeeper_leader_killed",
    "node_paused",
]
LATEST_DISTURBANCE_S = 30
DRAIN_S = 60


def pick_node_to_drain(target: Target, dice: Random) -> Instance:
    """Prefers a ZooKeeper server that can move, which needs another node in its volume's zone."""
    holders = [slot.holder for slot in target.list_slots("zookeeper")]
    spare_zones = {node.zone for node in target.list_instances("-core") if node not in holders}
    movable = [holder for holder in holders if holder.zone in spare_zones]
    return pick(dice, movable or holders)


@contextmanager
def keep_drained(target: Target, node: Instance) -> Iterator[None]:
    def is_undone() -> bool:
        target.ask("drain", "--undo", node.id)
        nodes = target.ask("status").get("nodes", [])
        draining = [entry["instance"] for entry in nodes if entry["lifecycle"] == "draining"]
        return bool(nodes) and node.id not in draining

    note(f"  draining {node.id}")
    try:
        if "revision" not in target.ask("drain", node.id):
            raise Missed
        yield
    finally:
        # There may be no leader for a moment. A drain that stays keeps the cluster from healing.
        wait_until(is_undone, REQUEST_LIMIT_S)


@contextmanager
def drain(target: Target, dice: Random) -> Iterator[Condition]:
    with keep_drained(target, pick_node_to_drain(target, dice)):
        yield after(DRAIN_S)


def find_group(target: Target, name: str) -> Record:
    groups = target.ask("status").get("groups", [])
    return next((group for group in groups if group["name"] == name), {})


def start_resize(target: Target, group: str, *options: str) -> Condition:
    """Returns whether it is done. A resize halts at a failure, so the condition continues it."""
    command = ["resize", group, *options, "--no-wait"]
    note(f"  vpctl {' '.join(command)}")
    if "revision" not in target.ask(*command):
        raise Missed

    def is_done() -> bool:
        resize = find_group(target, group).get("resize") or {}
        if resize.get("phase") == "halted":
            target.ask(*command)
        return resize.get("phase") == "done"

    return is_done


@contextmanager
def resize_core(target: Target, _: Random) -> Iterator[Condition]:
    # Both types have room for all roles, also on machines.
    current_type = find_group(target, "core").get("instance_type")
    new_type = "r6i.large" if current_type == "t3.large" else "t3.large"
    yield start_resize(target, "core", "--type", new_type)


@contextmanager
def upgrade(target: Target, _: Random) -> Iterator[Condition]:
    """The emulator boots the same release from every image."""
    name = f"nemesis-{uuid.uuid4()}"
    image = target.ec2.register_image(Name=name, Architecture="x86_64")["ImageId"]
    resizes = [start_resize(target, group, "--image", image) for group in ("core", "workers")]
    yield lambda: all(is_done() for is_done in resizes)


def inject_disturbance(target: Target, dice: Random) -> None:
    for kind in dice.sample(DISTURBANCES, len(DISTURBANCES)):
        note(f"  meanwhile: {kind}")
        with suppress(Missed), FAULTS[kind](target, dice) as is_over:
            wait_until(is_over, REQUEST_LIMIT_S)
            return
    raise Missed


@contextmanager
def disturb(operation: Fault, target: Target, dice: Random) -> Iterator[Condition]:
    with operation(target, dice) as is_done:
        time.sleep(dice.uniform(0, LATEST_DISTURBANCE_S))
        inject_disturbance(target, dice)
        yield is_done


@contextmanager
def drain_beside_dead_node(target: Target, dice: Random) -> Iterator[Condition]:
    """A ZooKeeper server's node dies. Until EC2 confirms that, another one's node is drained."""
    drained = pick_node_to_drain(target, dice)
    holders = [slot.holder for slot in target.list_slots("zookeeper")]
    dead = pick(dice, [holder for holder in holders if holder != drained])

    def is_confirmed() -> bool:
        (reservation,) = target.ec2.describe_instances(InstanceIds=[dead.id])["Reservations"]
        return bool(reservation["Instances"][0]["State"]["Name"] == "terminated")

    target.inject("terminations", SLOW_S)
    terminate(target, [dead])
    wait_until(all_ended([dead]), REQUEST_LIMIT_S)
    target.inject("terminations", 0)

    # An earlier stop would be excused, because the leader might not know of the death yet.
    time.sleep(NOTICE_WITHIN_S + 5)
    with keep_drained(target, drained):
        yield is_confirmed


OPERATIONS: dict[str, Fault] = {
    "fault_during_drain": partial(disturb, drain),
    "fault_during_resize": partial(disturb, resize_core),
    "fault_during_upgrade": partial(disturb, upgrade),
    "drain_beside_dead_node": drain_beside_dead_node,
}
