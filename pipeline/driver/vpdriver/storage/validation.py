"""Checks records from S3 against their types, so that damage is found where it is read.

Any other exception about a record is therefore a bug of the driver.
"""

import functools
from types import UnionType
from typing import (
    Any,
    Literal,
    NotRequired,
    Union,
    cast,
    get_args,
    get_origin,
    get_type_hints,
    is_typeddict,
)

from vpdriver.common import events
from vpdriver.common.errors import Damaged

from .objects import Store

# The integers of all records are unsigned, and have at most 64 bits.
NUMBER_LIMIT = 2**64


def read[T](store: Store, key: str, record_type: type[T]) -> T | None:
    """Returns a record, or None if it does not exist. Raises Damaged or Interrupted."""
    value, etag = store.get_json(key)
    if etag is None:
        return None
    if fault := find_fault(value, record_type):
        raise Damaged(key, fault)
    return cast(T, value)


def read_or_discard[T](store: Store, key: str, record_type: type[T]) -> T | None:
    """Reads a record that the driver can do without, so a damaged one counts as missing."""
    try:
        return read(store, key, record_type)
    except Damaged as damage:
        report_discarded(damage.key, damage.fault)
        return None


def report_discarded(key: str, fault: str) -> None:
    events.record("damaged record discarded", key, fault)


def find_fault(value: object, expected: Any, path: str = "record") -> str | None:
    """Says where a JSON value differs from a type of records.py. Unknown fields are allowed."""
    origin = get_origin(expected)
    arguments = get_args(expected)

    if is_typeddict(expected) and isinstance(value, dict):
        return _find_fault_in_fields(value, expected, path)
    if origin is list and isinstance(value, list):
        item_faults = (find_fault(item, arguments[0], f"{path}[]") for item in value)
        return next(filter(None, item_faults), None)
    if origin in (Union, UnionType, NotRequired):
        faults = [find_fault(value, choice, path) for choice in arguments]
        return faults[0] if all(faults) else None

    if origin is Literal:
        is_valid = value in arguments
    elif expected is int:
        is_valid = type(value) is int and 0 <= value < NUMBER_LIMIT
    elif expected is float:
        # The comparison also refuses NaN, which Python's parser accepts.
        is_valid = (type(value) is float or type(value) is int) and abs(value) < NUMBER_LIMIT
    else:
        is_valid = expected in (object, type(value))
    return None if is_valid else f"{path} is not valid"


def _find_fault_in_fields(record: dict[str, object], record_type: type, path: str) -> str | None:
    for name, expected in _get_fields(record_type).items():
        if name in record:
            if fault := find_fault(record[name], expected, f"{path}.{name}"):
                return fault
        elif get_origin(expected) is not NotRequired:
            return f"{path}.{name} is missing"
    return None


@functools.cache
def _get_fields(record_type: type) -> dict[str, Any]:
    return get_type_hints(record_type, include_extras=True)
