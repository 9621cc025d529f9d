"""Finds the imports of a function that would fail on the workers, without running its code.

It looks only at imports that always run, because a false refusal is worse than a failed job.
"""

import ast
import re
import sys
import tarfile
from collections.abc import Iterator
from pathlib import Path

ENTRY_POINTS = ("rows", "transform")
# With these, code can import from any place.
IMPORT_HOOKS = re.compile(rb"sys\.(path|meta_path|modules)|addsitedir|from sys import")
# These popular modules are not named like their packages.
PACKAGES = {
    "cv2": "opencv-python-headless",
    "PIL": "pillow",
    "skimage": "scikit-image",
    "sklearn": "scikit-learn",
    "yaml": "pyyaml",
}


def list_imports(source: bytes, is_main: bool) -> Iterator[tuple[ast.stmt, int, str]]:
    """Yields each unconditional import with its number of leading dots and a dotted name."""
    try:
        statements = ast.parse(source).body
    except SyntaxError, ValueError:
        # The function may never import this file.
        return

    for node in list(statements):
        if is_main and isinstance(node, ast.FunctionDef) and node.name in ENTRY_POINTS:
            statements += node.body
    for node in statements:
        if isinstance(node, ast.Import):
            yield from ((node, 0, alias.name) for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            prefix = f"{node.module}." if node.module else ""
            yield from ((node, node.level, prefix + alias.name) for alias in node.names)


def list_own_files(directory: Path, name: str) -> Iterator[Path]:
    """Yields the files below a directory that the import of a dotted name runs."""
    for part in name.split("."):
        directory /= part
        candidates = [directory / "__init__.py", directory.with_suffix(".py")]
        yield from filter(Path.is_file, candidates)


def find_foreign_imports(directory: Path) -> dict[str, str]:
    """Returns the modules that must come from packages, each with the place of an import."""
    own_modules = {path.name.partition(".")[0] for path in directory.iterdir() if is_module(path)}
    places: dict[str, str] = {}
    files = list(list_own_files(directory, "function"))
    for path in files:
        source = path.read_bytes()
        if IMPORT_HOOKS.search(source):
            return {}

        for node, dots, name in list_imports(source, is_main=path == files[0]):
            module = name.partition(".")[0]
            if not dots and module not in own_modules:
                places.setdefault(module, f"{path}:{node.lineno}")
            elif dots <= len(path.relative_to(directory).parts):
                base = path.parents[dots - 1] if dots else directory
                files += [file for file in list_own_files(base, name) if file not in files]
    return {module: place for module, place in places.items() if not is_standard(module)}


def is_module(path: Path) -> bool:
    return path.is_dir() or path.suffix in (".py", ".pyc", ".so")


def is_standard(module: str) -> bool:
    """Names such as `__main__` are in no list, and no package may be called so."""
    return module in sys.stdlib_module_names or module.startswith("_")


def require_imports(directory: Path, packages: Path) -> None:
    """Exits if a function imports a module that the archive of its packages lacks."""
    missing = find_foreign_imports(directory)
    with tarfile.open(packages) as tar:
        for entry in tar:
            if not missing:
                return
            missing.pop(re.split(r"[./]", entry.name.removeprefix("./"))[0], None)

    problems = [
        f"{place}: the workers would not find {module}; "
        f"add {PACKAGES.get(module, 'PACKAGE')}==VERSION to {directory / 'requirements.txt'}"
        for module, place in missing.items()
    ]
    if problems:
        sys.exit("\n".join(problems))
