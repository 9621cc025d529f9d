"""Compiles the EC2 SDK without the operations that vp does not use: trim.py RUSTC ARGUMENT...

The SDK has 800 operations and no features to choose among them. Its type check alone takes 6 GB
and three minutes, so no compiler setting helps. This script compiles a copy that has only the
operations in VP_EC2_OPERATIONS and what they refer to. It removes whole items and changes none, so
a mistake here is a compile error. `RUSTC_WRAPPER= cargo build` compiles the whole SDK.
"""

import os
import re
import shutil
import sys
from pathlib import Path

# Modules that are long lists of items, with an empty line after each item.
LISTS = ("client", "lens", "operation", "protocol_serde", "serde_util", "types", "types/builders")
ITEM_NAME = re.compile(
    r"^(?:pub\S* )?(?:mod |use crate::types::\w+::)(\w+);|^pub\(crate\) fn (\w+)", re.M
)
# The waiters and the enum of all errors refer to hundreds of operations.
UNUSED = re.compile(
    r"^(?:pub mod waiters|mod error_meta|pub use error_meta|pub trait Waiters|impl Waiters)", re.M
)
# With this line, cargo compiles the SDK again when the list changes.
DEPENDS_ON_LIST = '\nconst _: &str = env!("VP_EC2_OPERATIONS");\n'


def name_of(item: str) -> str | None:
    found = ITEM_NAME.search(item)
    return found and (found[1] or found[2])


def items_of(file: Path) -> list[str]:
    return [item for item in re.split(r"\n\n(?=\S)", file.read_text()) if not UNUSED.search(item)]


def references(code: str) -> set[str]:
    """All parts of the paths that begin with `crate`, outside of comments."""
    paths = re.findall(r"\bcrate::([\w:]+)", re.sub(r"^\s*//.*", "", code, flags=re.M))
    return {part for path in paths for part in path.split("::")}


def trimmed(source: Path, operations: list[str]) -> dict[Path, str]:
    """The content of each file that the operations need."""
    left_out = {*LISTS, "waiters", "error_meta"}
    files = {
        file: file.read_text()
        for file in source.rglob("*.rs")
        if file.relative_to(source).parts[0].removesuffix(".rs") not in left_out
    }
    lists = {
        module: [(name_of(item), item) for item in items_of(source / f"{module}.rs")]
        for module in LISTS
    }
    # Items without a name are always needed.
    needed, new = set(), {None, *operations}
    while new:
        needed |= new
        code = []
        for module, items in lists.items():
            for name, item in items:
                if name not in new:
                    continue
                code.append(item)
                # `types/builders` is a list itself.
                if name and f"{module}/{name}" not in LISTS:
                    for file in [
                        *source.glob(f"{module}/{name}.rs"),
                        *source.glob(f"{module}/{name}/**/*.rs"),
                    ]:
                        files[file] = file.read_text()
                        code.append(files[file])
        new = references("\n".join(code)) - needed
    for module, items in lists.items():
        files[source / f"{module}.rs"] = "\n\n".join(item for name, item in items if name in needed)
    files[source / "lib.rs"] = "\n\n".join(items_of(source / "lib.rs")) + DEPENDS_ON_LIST
    return files


def main() -> None:
    command = sys.argv[1:]
    (library,) = (argument for argument in command if argument.endswith("src/lib.rs"))
    source = Path(library).parent
    copy = Path(command[command.index("--out-dir") + 1]) / "aws-sdk-ec2-trimmed"
    shutil.rmtree(copy, ignore_errors=True)
    for file, content in trimmed(source, os.environ["VP_EC2_OPERATIONS"].split()).items():
        target = copy / file.relative_to(source)
        target.parent.mkdir(parents=True, exist_ok=True)
        target.write_text(content)
        # A source that is newer than the start of the build would make cargo compile it again.
        shutil.copystat(file, target)
    command[command.index(library)] = str(copy / "lib.rs")
    os.execvp(command[0], command)


if __name__ == "__main__":
    main()
