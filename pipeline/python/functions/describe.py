"""Prints as JSON what a function.py defines and asks for, without running it.

    describe.py FILE

The keys are those of `Interface` in pipeline/media/src/model/function.rs.
"""

import ast
import json
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

ENTRY_POINTS = ("rows", "transform")
ONLY_FOR_ROWS = ("HEIGHT", "EVERY_S")
# Each task decodes the neighbours of its frames, so they must not be much longer than a chunk.
MAX_NEIGHBOURS_S = 60


class Setting(NamedTuple):
    minimum: float
    maximum: float
    default: int | None
    types: tuple[type, ...] = (int,)


SETTINGS = {
    "HEIGHT": Setting(16, 4320, None),
    "EVERY_S": Setting(0.001, 60, None, (int, float)),
    "FRAMES_BEFORE": Setting(0, 10, 0),
    "FRAMES_AFTER": Setting(0, 10, 0),
    "TIMEOUT_S": Setting(1, 240, 60),
    "MEMORY_MB": Setting(128, 65536, 1024),
}


class Invalid(Exception):
    def __init__(self, message: str, line: int | None = None) -> None:
        self.msg = message
        self.lineno = line


def list_bindings(node: ast.AST) -> Iterator[str]:
    """Yields the global names that a statement defines, assigns or imports."""
    match node:
        case ast.FunctionDef(name) | ast.AsyncFunctionDef(name) | ast.ClassDef(name):
            yield name
        case ast.Name(name, ast.Store()):
            yield name
        case ast.alias(name, other_name):
            yield other_name or name
        case _:
            for child in ast.iter_child_nodes(node):
                yield from list_bindings(child)


def list_settings(module: ast.Module) -> Iterator[tuple[str, ast.expr]]:
    """Yields each setting with its value, and refuses what vp would otherwise overlook."""
    for statement in module.body:
        for name in list_bindings(statement):
            if name in ENTRY_POINTS and not isinstance(statement, ast.FunctionDef):
                advice = f"write `def {name}(frame):` at the top level, or use another name"
                raise Invalid(f"vp would not call this {name}; {advice}", statement.lineno)
            if name not in SETTINGS:
                continue
            if not isinstance(statement, ast.Assign | ast.AnnAssign) or not statement.value:
                raise Invalid(f"{name} must be assigned at the top level", statement.lineno)
            yield name, statement.value


def read_number(name: str, node: ast.expr) -> float:
    minimum, maximum, _, types = SETTINGS[name]
    number = node.value if isinstance(node, ast.Constant) else None
    if type(number) in types and minimum <= number <= maximum:
        return number

    kind = "number" if float in types else "whole number"
    allowed = f"a plain {kind} from {minimum} to {maximum}"
    raise Invalid(f"{name} is {ast.unparse(node)}; allowed: {allowed}", node.lineno)


def describe(module: ast.Module) -> dict[str, object]:
    functions = {node.name for node in module.body if isinstance(node, ast.FunctionDef)}
    if functions.isdisjoint(ENTRY_POINTS):
        raise Invalid("it needs `def rows(frame):` or `def transform(frame):`")

    settings = {name.lower(): setting.default for name, setting in SETTINGS.items()}
    for name, node in list_settings(module):
        if name in ONLY_FOR_ROWS and "rows" not in functions:
            reason = "transform() gets every frame at its full size"
            raise Invalid(f"{name} is only for rows(), because {reason}; remove it", node.lineno)
        settings[name.lower()] = read_number(name, node)

    if every_s := settings.pop("every_s"):
        settings["every_ms"] = round(every_s * 1000)
        if (settings["frames_before"] + settings["frames_after"]) * every_s > MAX_NEIGHBOURS_S:
            advice = "lower EVERY_S, FRAMES_BEFORE or FRAMES_AFTER"
            raise Invalid(f"the neighbours span more than {MAX_NEIGHBOURS_S} s; {advice}")
    return settings | {f"has_{name}": name in functions for name in ENTRY_POINTS}


def main(path: Path) -> None:
    try:
        print(json.dumps(describe(ast.parse(path.read_bytes()))))
    except OSError as error:
        sys.exit(f"{path}: {error.strerror}; a function is a directory with a function.py")
    except (Invalid, SyntaxError) as error:
        place = f"{path}:{error.lineno}" if error.lineno else path
        sys.exit(f"{place}: {error.msg}")


if __name__ == "__main__":
    main(Path(sys.argv[1]))
