"""The kinds of fault.

Each is a context manager that injects the fault, yields the condition on which it is over, and then
undoes what is left of it. A gray fault of an instance is over only when vp has dealt with it.
"""

import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from functools import partial
from random import Random
from signal import SIGKILL, SIGSEGV, SIGSTOP, Signals
from urllib.error import HTTPError

from common import note
from processes import (
    Matcher,
    Process,
    is_agent,
    is_executor,
    is_ffmpeg,
    is_python,
    is_vp_worker,
    pause,
    send_all,
    signal_each,
    watch,
)
from target import REQUEST_LIMIT_S, Condition, Instance, Slot, Target, wait_until

Fault = Callable[[Target, Random], AbstractContextManager[Condition]]

# A fault has missed if no matching process has appeared within this time.
STRIKE_WITHIN_S = 45


class Missed(Exception):
    """The fault has found no victim, or would have cost the coordinators their quorum."""


def after(duration_s: float) -> Condition:
    end = time.monotonic() + duration_s
    return lambda: time.monotonic() >= end


def once_struck(victims: list[Process], condition: Condition) -> Condition:
    """Keeps a fault that has harmed no process from counting as survived."""
    is_too_late = after(STRIKE_WITHIN_S)

    def is_over() -> bool:
        if not victims and is_too_late():
            raise Missed
        return bool(victims) and condition()

    return is_over


# Victims


def pick[T](dice: Random, candidates: list[T]) -> T:
    if not candidates:
        raise Missed
    return dice.choice(candidates)


def pick_slot(target: Target, dice: Random, role: str, mode: str = "") -> Slot:
    slots = [slot for slot in target.list_slots(role) if mode in ("", slot.facts.get("mode"))]
    slot = pick(dice, slots)
    note(f"  the victim is {slot.name} on {slot.holder.id}")
    return slot


def pick_worker(target: Target, dice: Random) -> Instance:
    return pick_slot(target, dice, "spark-worker").holder


def find_expendable_leader(target: Target) -> Instance:
    running = {instance.id: instance for instance in target.list_instances()}
    voters = [
        member
        for member in target.ask("status").get("coordinators", [])
        if member["reachable"] and member["state"] == "voter" and member["instance"] in running
    ]
    leaders = [voter["instance"] for voter in voters if voter["leader"]]
    if len(voters) < 3 or not leaders:
        raise Missed
    return running[leaders[0]]


# Instances end


def terminate(target: Target, instances: list[Instance]) -> None:
    ids = [instance.id for instance in instances]
    note(f"  terminating {', '.join(ids)}")
    target.ec2.terminate_instances(InstanceIds=ids)


def all_ended(instances: list[Instance]) -> Condition:
    return lambda: not any(instance.init.is_alive() for instance in instances)


@contextmanager
def terminate_nodes(group: str, count: int, target: Target, dice: Random) -> Iterator[Condition]:
    nodes = target.list_instances(group)
    if len(nodes) < count:
        raise Missed
    victims = dice.sample(nodes, count)
    terminate(target, victims)
    yield all_ended(victims)


@contextmanager
def terminate_leader_and_worker(target: Target, dice: Random) -> Iterator[Condition]:
    victims = [find_expendable_leader(target), pick_worker(target, dice)]
    terminate(target, victims)
    yield all_ended(victims)


@contextmanager
def lose_zone(target: Target, dice: Random) -> Iterator[Condition]:
    find_expendable_leader(target)
    node = pick(dice, target.list_instances("-core"))
    note(f"  losing {node.zone}")
    target.inject(f"zones/{node.zone}", 15)
    yield all_ended([node])


@contextmanager
def give_spot_notices(target: Target, dice: Random) -> Iterator[Condition]:
    notice_s = dice.choice([5, 20])
    workers = target.list_instances("-workers")
    if not workers:
        raise Missed
    for worker in workers:
        # It may have left since it was listed.
        with suppress(HTTPError):
            target.inject(f"instances/{worker.id}/spot", notice_s)
    yield all_ended(workers)


# Processes die or pause

Finder = Callable[[Target, Random], list[Process]]


def of_role(role: str, mode: str = "") -> Finder:
    return lambda target, dice: pick_slot(target, dice, role, mode).list_processes()


def of_node(target: Target, dice: Random) -> list[Process]:
    node = pick(dice, target.list_nodes())
    note(f"  the victim is {node.id}")
    return node.init.list_tree()


def of_leader(target: Target, _: Random) -> list[Process]:
    return find_expendable_leader(target).init.list_tree()


def of_service(name: str) -> Finder:
    return lambda target, _: target.find_service(name).list_tree()


def of_lambdas(target: Target, _: Random) -> list[Process]:
    service = target.find_service("lambda")
    return [process for process in service.list_tree() if process != service]


def only(matches: Matcher, find: Finder) -> Finder:
    return lambda target, dice: list(filter(matches, find(target, dice)))


@contextmanager
def kill(find: Finder, target: Target, dice: Random) -> Iterator[Condition]:
    victims = find(target, dice)
    if not victims:
        raise Missed
    send_all(victims, SIGKILL)
    yield lambda: True


@contextmanager
def freeze(find: Finder, longest_s: int, target: Target, dice: Random) -> Iterator[Condition]:
    duration_s = dice.uniform(longest_s / 4, longest_s)
    victims = find(target, dice)
    if not victims:
        raise Missed
    with pause(victims):
        yield after(duration_s)


@contextmanager
def revive_old_driver(target: Target, dice: Random) -> Iterator[Condition]:
    """The driver's instance freezes, and runs again before a slow EC2 has terminated it."""
    processes = pick_slot(target, dice, "driver").holder.init.list_tree()
    with pause([target.find_service("control-api")]):
        with pause(processes):
            time.sleep(20)
        yield after(4)


# Gray faults


def has_stopped_replacing(target: Target) -> bool:
    """After several similar faults in quick succession, vp rightly suspects a bad image."""
    gates = target.ask("plan").get("gates", [])
    has_stopped = any(gate["reason"] == "replacements_fail" for gate in gates)
    if has_stopped:
        note("  vp has stopped replacing nodes")
    return has_stopped


def replaced(target: Target, instance: Instance) -> Condition:
    return lambda: not instance.init.is_alive() or has_stopped_replacing(target)


@contextmanager
def break_worker(
    matches: Matcher, signal: Signals, target: Target, dice: Random
) -> Iterator[Condition]:
    worker = pick_worker(target, dice)
    with signal_each(worker.init, matches, signal) as victims:
        yield once_struck(victims, replaced(target, worker))


@contextmanager
def hang_once(matches: Matcher, target: Target, dice: Random) -> Iterator[Condition]:
    """Stops the next ffmpeg or one of its ancestors, so the victim is in the middle of a task."""
    worker = pick_worker(target, dice)
    victims: list[Process] = []

    def strike(ffmpeg: Process) -> None:
        victim = next(filter(matches, ffmpeg.walk_up()), None)
        if victim and not victims and worker.init in victim.walk_up():
            victim.send(SIGSTOP)
            victims.append(victim)

    with pause(victims), watch(worker.init, is_ffmpeg, strike):
        yield once_struck(victims, lambda: not victims[0].is_alive())


def keep_killing(slot: Slot) -> AbstractContextManager[list[Process]]:
    def is_its_jvm(process: Process) -> bool:
        return process.name == "java" and process.slot == slot.name

    return signal_each(slot.holder.init, is_its_jvm, SIGKILL)


@contextmanager
def crash_repeatedly(role: str, target: Target, dice: Random) -> Iterator[Condition]:
    slot = pick_slot(target, dice, role)

    def has_left() -> bool:
        slots = target.ask("roles").get("slots", [])
        places = [(other["slot"], other["instance"]) for other in slots]
        return bool(places) and (slot.name, slot.holder.id) not in places

    with keep_killing(slot) as victims:
        yield once_struck(victims, lambda: has_left() or has_stopped_replacing(target))


@contextmanager
def keep_broker_down(target: Target, dice: Random) -> Iterator[Condition]:
    with keep_killing(pick_slot(target, dice, "kafka")) as victims:
        yield once_struck(victims, after(20))


# Partitions, which need machines


@contextmanager
def change_network(machine: Instance, command: list[str], rule: list[str]) -> Iterator[None]:
    """Adds a rule with tc or ip, and deletes it afterwards unless it has gone with its machine."""

    def apply(verb: str) -> None:
        if not machine.init.is_alive():
            return
        ended = subprocess.run([*command, verb, *rule], timeout=REQUEST_LIMIT_S)
        # A machine that is being terminated loses its network before its last process.
        if ended.returncode != 0 and not wait_until(all_ended([machine]), 30):
            ended.check_returncode()

    note(f"  partitioning {machine.id}: {' '.join(rule)}")
    apply("add")
    try:
        yield
    finally:
        apply("delete")


def enter_network(machine: Instance) -> list[str]:
    return ["nsenter", "--target", str(machine.init.pid), "--net", "--"]


def drop_sent(machine: Instance) -> AbstractContextManager[None]:
    command = [*enter_network(machine), "tc", "qdisc"]
    return change_network(machine, command, ["dev", "eth0", "root", "blackhole"])


def drop_received(machine: Instance) -> AbstractContextManager[None]:
    """The host's end of the link drops what the machine should receive."""
    link = "vp" + "-".join(machine.address.split(".")[1:])
    return change_network(machine, ["tc", "qdisc"], ["dev", link, "root", "blackhole"])


@contextmanager
def partition_one_way(target: Target, dice: Random) -> Iterator[Condition]:
    drop = dice.choice([drop_sent, drop_received])
    duration_s = dice.choice([2, 10])
    with drop(pick(dice, target.list_nodes())):
        yield after(duration_s)


@contextmanager
def partition_driver(target: Target, dice: Random) -> Iterator[Condition]:
    machine = pick_slot(target, dice, "driver").holder
    with drop_sent(machine), drop_received(machine):
        yield after(dice.choice([2, 10]))


@contextmanager
def partition_leader(target: Target, dice: Random) -> Iterator[Condition]:
    machine = find_expendable_leader(target)
    with drop_sent(machine), drop_received(machine):
        yield after(dice.choice([2, 10]))


@contextmanager
def partition_two_nodes(target: Target, dice: Random) -> Iterator[Condition]:
    """Both still reach the coordinators, so neither is fenced."""
    nodes = target.list_nodes()
    machine = pick(dice, nodes)
    peer = pick(dice, [node for node in nodes if node != machine])
    command = [*enter_network(machine), "ip", "route"]
    with change_network(machine, command, ["blackhole", peer.address]):
        yield after(dice.choice([10, 25]))


# These take only seconds, so a run has more of them.
BRIEF_FAULTS: dict[str, Fault] = {
    "role_killed": partial(kill, of_role("")),
    "driver_killed": partial(kill, of_role("driver")),
    "broker_killed": partial(kill, of_role("kafka")),
    "live_killed": partial(kill, of_role("live")),
    "zookeeper_leader_killed": partial(kill, of_role("zookeeper", "leader")),
    "agent_killed": partial(kill, only(is_agent, of_node)),
    "vp_workers_killed": partial(kill, only(is_vp_worker, of_role("spark-worker"))),
    "lambdas_killed": partial(kill, of_lambdas),
    "worker_terminated": partial(terminate_nodes, "-workers", 1),
    "node_paused": partial(freeze, of_node, 6),
    "leader_paused": partial(freeze, of_leader, 8),
    "driver_paused": partial(freeze, of_role("driver"), 16),
    "spark_master_paused": partial(freeze, of_role("spark-master", "ALIVE"), 14),
}
LONG_FAULTS: dict[str, Fault] = {
    "core_terminated": partial(terminate_nodes, "-core", 1),
    "two_core_terminated": partial(terminate_nodes, "-core", 2),
    "leader_and_worker_terminated": terminate_leader_and_worker,
    "zone_lost": lose_zone,
    "spot_notices": give_spot_notices,
    "old_driver_returns": revive_old_driver,
    "lambda_paused": partial(freeze, of_service("lambda"), 20),
    "s3_paused": partial(freeze, of_service("s3"), 40),
    "ffmpeg_crashes": partial(break_worker, is_ffmpeg, SIGSEGV),
    "ffmpeg_is_killed": partial(break_worker, is_ffmpeg, SIGKILL),
    "ffmpeg_hangs": partial(break_worker, is_ffmpeg, SIGSTOP),
    "one_ffmpeg_hangs": partial(hang_once, is_ffmpeg),
    "vp_worker_hangs": partial(hang_once, is_vp_worker),
    "python_worker_hangs": partial(hang_once, is_python),
    "executor_hangs": partial(hang_once, is_executor),
    "executor_crash_loop": partial(break_worker, is_executor, SIGKILL),
    "spark_worker_crash_loop": partial(crash_repeatedly, "spark-worker"),
    "driver_crash_loop": partial(crash_repeatedly, "driver"),
    "broker_stays_down": keep_broker_down,
    "broker_freezes": partial(freeze, of_role("kafka"), 40),
}
PARTITIONS: dict[str, Fault] = {
    "partition_one_way": partition_one_way,
    "partition_of_driver": partition_driver,
    "partition_of_leader": partition_leader,
    "partition_between_nodes": partition_two_nodes,
}
FAULTS = BRIEF_FAULTS | LONG_FAULTS | PARTITIONS
