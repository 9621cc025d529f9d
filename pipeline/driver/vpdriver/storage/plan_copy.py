"""Keeps a second copy of a plan that cannot be made again: a broadcast's, or one with `joined`."""

from vpdriver.common import events
from vpdriver.common.errors import Damaged

from . import keys, validation
from .objects import Store, to_json
from .records import Plan


def save(store: Store, plan: Plan) -> None:
    store.put(keys.plan_copy(plan["job"]), to_json(plan))


def read_either(store: Store, job_id: str) -> Plan | None:
    """Returns the job's plan, or else its copy."""
    plan = validation.read_or_discard(store, keys.plan(job_id), Plan)
    return plan or validation.read_or_discard(store, keys.plan_copy(job_id), Plan)


def restore(store: Store, job_id: str, damage: Damaged) -> bool:
    """Returns whether the damaged record is the job's plan, and was replaced by its copy."""
    if damage.key != keys.plan(job_id):
        return False
    plan = validation.read_or_discard(store, keys.plan_copy(job_id), Plan)
    if not plan or plan["job"] != job_id:
        return False

    store.put(damage.key, to_json(plan))
    events.record("damaged record restored", damage.key, damage.fault)
    return True
