"""The trimming of the AWS SDK, with the real Cargo and a tiny crate in the SDK's layout.

Every build of vp also tests it with the real crates.
"""

import os
import shutil
import subprocess
from pathlib import Path

import pytest

CLONE = Path(__file__).resolve().parents[2]
SCRIPT = CLONE / "dev/setup/trim-sdk"
REGISTRY = Path("cargo-home/registry/src/index")
PUBLISHED = REGISTRY / "aws-sdk-zoo-1.0.0"
BINARY = "target/debug/caller"

SDK_SOURCES = {
    "lib": (
        "pub mod client;\nmod error_meta;\nmod lens;\npub mod operation;\nmod protocol_serde;\n"
        "mod schema_serde;\nmod type_registry;\npub mod types;\npub mod waiters;\n"
        "fn connect(client: client::Client) {\n    client.log_in();\n}\n"
    ),
    "client": (
        "pub struct Client;\nmod get_cat;\nmod get_dog;\nmod log_in;\n"
        "impl Client {\n    pub fn registry() { crate::type_registry::list() }\n}\n"
    ),
    "operation": "pub mod get_cat;\n/// Gets a dog.\npub mod get_dog;\npub mod log_in;\n",
    "operation/get_cat": (
        "// Unlike crate::operation::get_dog, it needs no lens.\n"
        "pub fn send() { crate::protocol_serde::shape_cat::parse(); }\n"
    ),
    "operation/get_dog": "pub fn send() { crate::lens::read_dog(); }\n",
    "operation/log_in": "pub fn send() {}\n",
    "protocol_serde": "pub(crate) mod shape_cat;\n",
    "protocol_serde/shape_cat": "pub fn parse() { crate::types::Cat::deserialize() }\n",
    "schema_serde": "pub(crate) mod shape_cat;\npub(crate) mod shape_dog;\n",
    "schema_serde/shape_cat": "impl crate::types::Cat { pub fn deserialize() { panic!() } }\n",
    "schema_serde/shape_dog": "impl crate::types::Dog { pub fn deserialize() {} }\n",
    "type_registry": "pub fn list() { crate::types::Dog::deserialize() }\n",
    "lens": "pub(crate) fn read_dog(\n) -> crate::types::Dog {\n    panic!()\n}\n",
    "error_meta": "fn convert() {\n    crate::operation::get_dog::send();\n}\n",
    "types": (
        "pub use crate::types::_cat::Cat;\npub use crate::types::_dog::Dog;\nmod _cat;\nmod _dog;\n"
    ),
    "types/_cat": "pub struct Cat;\n",
    "types/_dog": "pub struct Dog;\n",
    "waiters": "pub fn wait() { crate::operation::get_dog::send(); }\n",
}


def write(path: Path | str, text: str) -> None:
    Path(path).parent.mkdir(parents=True, exist_ok=True)
    Path(path).write_text(text)


def run(*command: Path | str) -> str:
    result = subprocess.run(command, capture_output=True, text=True)
    assert result.returncode == 0, result.stderr
    return result.stdout + result.stderr


def format_manifest(name: str, version: str) -> str:
    return f'[package]\nname = "{name}"\nversion = "{version}"\nedition = "2021"\n'


def publish_and_lock(version: str) -> None:
    crate = REGISTRY / f"aws-sdk-zoo-{version}"
    hints = "[hints]\nmostly-unused = true\n"
    write(crate / "Cargo.toml", format_manifest("aws-sdk-zoo", version) + hints)
    write(crate / ".cargo-checksum.json", '{"files": {}}')
    write(crate / ".cargo-ok", "")

    for module, source in SDK_SOURCES.items():
        write(crate / f"src/{module}.rs", source)
    for name in ["get_cat", "get_dog", "log_in"]:
        method = f"pub fn {name}(&self) {{ crate::operation::{name}::send() }}"
        write(crate / f"src/client/{name}.rs", f"impl super::Client {{ {method} }}\n")

    run("cargo", "generate-lockfile")


def write_caller(expression: str) -> None:
    write("lib/aws/src/main.rs", f"fn main() {{ let _ = aws_sdk_zoo::{expression}; }}\n")


def build() -> str:
    return run("cargo", "build", "--locked")


def is_binary_refused() -> bool:
    return subprocess.run([SCRIPT, "refuse", BINARY]).returncode != 0


def find_copy() -> Path:
    [copy] = Path("build/trimmed-sdk").glob("*/")
    return copy


@pytest.fixture(autouse=True)
def work_in_tiny_clone(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("CARGO_HOME", str(tmp_path / "cargo-home"))
    monkeypatch.setenv("CARGO_TERM_COLOR", "never")
    for name in ["CARGO_TARGET_DIR", "MAKEFLAGS", "VP_AWS_SDK"]:
        monkeypatch.delenv(name, raising=False)

    for name in [".cargo/config.toml", "rust-toolchain.toml"]:
        write(name, (CLONE / name).read_text())
    write(
        "cargo-home/config.toml",
        f'[source]\ncrates-io.replace-with = "local"\nlocal.directory = "{REGISTRY}"\n',
    )
    # The binary is stripped, like those of a release.
    write(
        "Cargo.toml",
        '[workspace]\nresolver = "2"\nmembers = ["lib/aws"]\n[profile.dev]\nstrip = true\n',
    )
    dependencies = '[dependencies]\naws-sdk-zoo = "1"\n'
    write("lib/aws/Cargo.toml", format_manifest("caller", "1.0.0") + dependencies)
    write_caller("client::Client.get_cat()")
    publish_and_lock("1.0.0")


def test_a_copy_lacks_what_is_unreachable_and_compiles_without_warnings():
    assert run(SCRIPT, "trimmed") == ""

    copy = find_copy()
    for path in copy.rglob("*.rs"):
        original = (PUBLISHED / path.relative_to(copy)).read_text()
        assert set(path.read_text().splitlines()) <= set(original.splitlines())
        assert "dog" not in path.name

    assert "warning" not in build()
    assert is_binary_refused()


@pytest.mark.parametrize("expression", ["client::Client.get_dog()", "types::Dog"])
def test_something_new_needs_only_another_run(expression: str):
    run(SCRIPT, "trimmed")
    build()
    write_caller(expression)

    run(SCRIPT, "trimmed")

    assert str(find_copy()) in build()


def test_the_copy_follows_the_lock_file():
    run(SCRIPT, "trimmed")
    publish_and_lock("1.1.0")

    run(SCRIPT, "trimmed")

    assert find_copy().name.startswith("aws-sdk-zoo-1.1.0-")
    assert str(find_copy()) in build()


def test_an_equal_copy_is_not_compiled_again():
    run(SCRIPT, "trimmed")
    build()

    write("lib/aws/src/other.rs", "fn unrelated() {}\n")
    run(SCRIPT, "trimmed")
    assert "Compiling" not in build()

    shutil.rmtree("build")
    run(SCRIPT, "trimmed")
    assert "Compiling" not in build()


@pytest.mark.parametrize("command", [[str(SCRIPT), "complete"], ["rm", "-r", "build"]])
def test_cargo_returns_to_the_published_crate(command: list[str]):
    run(SCRIPT, "trimmed")
    build()

    run(*command)

    build()
    assert not is_binary_refused()


@pytest.mark.parametrize(
    "change",
    [
        "mv src/types.rs src/types/mod.rs",
        "echo 'pub mod get_cat; pub mod get_dog; pub mod log_in;' >src/operation.rs",
        "sed -i 's|^}|} // The end.|; $a fn other() {}' src/lens.rs",
        "echo 'use crate::types::{Cat, Dog};' >>src/operation/get_cat.rs",
        "echo '[lints.rust]' >>Cargo.toml",
        "rm .cargo-ok",
    ],
)
def test_a_crate_with_an_unknown_layout_stays_complete(change: str):
    run("sh", "-c", f"cd {PUBLISHED} && {change}")

    assert "leaves aws-sdk-zoo-1.0.0 complete" in run(SCRIPT, "trimmed")

    build()
    assert not is_binary_refused()


@pytest.mark.parametrize(
    ("goal", "variables", "expected"),
    [
        ("build", {}, "trimmed"),
        ("build", {"VP_AWS_SDK": "complete"}, "complete"),
        ("release", {"VP_AWS_SDK": "trimmed"}, "complete"),
        ("test-all", {}, "complete"),
    ],
)
def test_make_chooses_the_crates(goal: str, variables: dict[str, str], expected: str):
    # With MAKE=true, the dry run starts no further makes.
    command = ["make", "--dry-run", "MAKE=true", "crates", goal]

    commands = subprocess.check_output(command, cwd=CLONE, env=os.environ | variables, text=True)

    assert f"trim-sdk {expected}\n" in commands
    assert ("trim-sdk refuse build/release/bin/*" in commands) == (goal == "release")
