"""Evaluates identity policies of IAM, as far as the template uses them.

Anything else raises an error, so that no part of a policy is ignored.
"""

import operator
from collections.abc import Iterable
from fnmatch import fnmatchcase

ELEMENTS = {"Effect", "Action", "Resource", "Condition"}
OPERATORS = {"StringEquals": operator.eq, "StringLike": fnmatchcase}


def allows(statements: Iterable[dict], action: str, resource: str, context: dict[str, str]) -> bool:
    """`resource` is an ARN, or `*` for an action without resources. `context` has the request's
    condition keys.
    """
    matching = (
        statement for statement in statements if _matches(statement, action, resource, context)
    )
    return {statement["Effect"] for statement in matching} == {"Allow"}


def _matches(statement: dict, action: str, resource: str, context: dict[str, str]) -> bool:
    condition = statement.get("Condition", {})
    is_known = statement.keys() <= ELEMENTS and condition.keys() <= OPERATORS.keys()
    if not is_known or statement["Effect"] not in ("Allow", "Deny"):
        raise NotImplementedError(f"A local region cannot evaluate {statement}")
    return (
        any(fnmatchcase(action.lower(), one.lower()) for one in _list(statement["Action"]))
        and any(fnmatchcase(resource, one) for one in _list(statement["Resource"]))
        and all(_holds(name, wanted, context) for name, wanted in condition.items())
    )


def _holds(operator_name: str, wanted: dict, context: dict[str, str]) -> bool:
    compare = OPERATORS[operator_name]
    return all(
        key in context and any(compare(context[key], value) for value in _list(values))
        for key, values in wanted.items()
    )


def _list(value: str | list[str]) -> list[str]:
    return value if isinstance(value, list) else [value]
