"""The suites of each tier. docs/internals/testing.md explains the tiers.

Bash runs each command in the root of the repository. $SKIP leaves out the Rust tests whose needs
are unmet, $REPORT is the path for a JUnit report, and the Makefile sets Cargo's $WORKSPACE.
"""

from dataclasses import replace
from pathlib import Path

from suite import LOGS, Suite, Tests

# A need is met if its command succeeds. A Rust test has its needs in its name.
NEEDS = {
    "as_root_": "dev/setup/host privileged",
    "with_machines_": (
        "dev/setup/host privileged && dev/setup/host landlock && test -e build/conda-forge"
    ),
    "with_namespaces_": "dev/setup/host namespaces",
    "with_landlock_": "dev/setup/host landlock",
    "with_conda_": "test -e build/conda-forge",
}
ROOT = "as_root_"
MACHINES = "with_machines_"
LANDLOCK = "with_landlock_"
CONDA = "with_conda_"


def nextest(profile: str, options: str = "--run-ignored all") -> Tests:
    command = f"cargo nextest run $WORKSPACE --profile {profile} {options} -- $SKIP"
    return Tests(command, report=LOGS / "nextest" / profile / "junit.xml")


def media(profile: str) -> Tests:
    """Once there is an image, media are tested with its ffmpeg, because that one ships."""
    runner = """--config 'target."cfg(unix)".runner="tests/helpers/in-image"'"""
    return nextest(profile, f"--run-ignored all ${{HAS_IMAGE:+{runner}}}")


def scenarios(binary: str, filters: str = "") -> Tests:
    """The scenarios of one process share a region, so they do not run under nextest."""
    options = f"--ignored --test-threads=1 --nocapture --skip bench_ $SKIP {filters}"
    return Tests(f"cargo test $WORKSPACE --test {binary} -- {options}", "libtest")


def pytest(arguments: str, environment: str = "build/python-tests") -> Tests:
    options = '--quiet -p no:cacheprovider --junit-xml="$REPORT"'
    return Tests(f"{environment}/bin/python -m pytest {options} {arguments}")


def node(*names: str, suffix: str = "test") -> Tests:
    log = "--test-reporter=spec --test-reporter-destination=stdout"
    report = '--test-reporter=junit --test-reporter-destination="$REPORT"'
    files = " ".join(f"tests/{name}.{suffix}.ts" for name in names)
    # Each file runs in a process of its own, which would compile the AWS SDK again.
    command = "NODE_COMPILE_CACHE=../build/node-cache node --test --test-concurrency=1"
    # Node ignores a missing file, but ls fails.
    return Tests(f"cd web; ls {files}; {command} {log} {report} {files}")


def after(preparation: str, tests: Tests) -> Tests:
    return replace(tests, command=f"{preparation}\n{tests.command}")


def alone(*suites: Suite) -> list[Suite]:
    return [replace(suite, alone=True) for suite in suites]


# ---- Tests

WEB_FILES = {path.name.removesuffix(".test.ts") for path in Path("web/tests").glob("*.test.ts")}
WEB_SLOW = ["cost", "guide", "pages", "playback", "players-slow"]
WEB_OF_SCENARIOS = ["application", "live", "region", "rolling-update", "upload"]
WEB_OTHERS = sorted(WEB_FILES - {"browser", "deadlines", "units", *WEB_SLOW, *WEB_OF_SCENARIOS})
DRIVER_REGION = "pipeline/driver/tests/test_end_to_end.py"
DRIVER_UNITS = f"pipeline/driver/tests --ignore={DRIVER_REGION}"
AWS_BACKUPS = "dev/localcloud/aws/tests/test_backups.py"
MOTO = "build/components/moto"
BUILD_RELEASE = "dev/setup/prerequisites test-release; tests/container/build"
DEMO = "DEMO_REGION=test-all DEMO_KEEP=0 dev/demo/run"
SIX_FAULTS = (
    "ffmpeg_crashes,vp_worker_hangs,driver_crash_loop,broker_stays_down,core_terminated,"
    "drain_beside_dead_node"
)
# With two workers, a healthy one must take over the tasks of the faulty one. The fourth core node
# gives the drain a target. This seed deals the drain first, and delays nothing else.
NEMESIS = f"tests/nemesis/run --seed 69 --faults 6 --only {SIX_FAULTS} --workers 2 --nodes 4"
STREAM_FAULTS = "worker_terminated,driver_killed,broker_killed,live_killed"
NEMESIS_STREAM = f"tests/nemesis/run --seed 1 --faults 4 --only {STREAM_FAULTS} --parts 100"
THREE_CELLS = "driver_lacks_s3,kafka_disk_hangs,only_worker_is_slow"
MATRIX = "tests/nemesis/run --matrix"
# The run must fail, and because of the bug.
NEMESIS_BUG = """{ ! tests/nemesis/run --seed 1 --faults 1 --only ffmpeg_crashes --workers 1 \
    --patch tests/nemesis/no-retry.patch; } | grep '^VIOLATION: .* is failed'"""
FIRST_RUN = "tests/container/first-run root; tests/container/first-run user"

# Suites start in this order, so the longest come first.
QUICK = [
    Suite("set-up", pytest("tests/setup")),
    Suite("driver", pytest(f"{DRIVER_UNITS} -m 'not slow'")),
    Suite("runner", pytest("dev/suites")),
    Suite("web-types", "web/node_modules/.bin/tsc --project web"),
    Suite("web-unit", node("units")),
    Suite("nemesis-unit", pytest("tests/nemesis")),
]
# The unit tests that need ffmpeg or root are marked as ignored.
CHECK = [Suite("unit", nextest("check", "--run-ignored default")), *QUICK]
TEST = [
    Suite("aws", pytest(f"dev/localcloud/aws/tests --ignore={AWS_BACKUPS}", MOTO), is_light=True),
    Suite("rust", nextest("test")),
    Suite("web", node(*WEB_OTHERS)),
    Suite("web-deadlines", node("deadlines"), is_light=True),
    Suite("browser", node("browser")),
    Suite("media", media("media")),
    *QUICK,
    Suite("smoke", scenarios("smoke"), alone=True),
    Suite("stores", pytest("tests/stores"), alone=True),
]
SLOW = [
    Suite("media-slow", media("media-slow")),
    Suite("driver-region", pytest(f"{DRIVER_REGION} -k 'not test_bench_'")),
    Suite("driver-slow", pytest(f"{DRIVER_UNITS} -m slow")),
    Suite("rust-slow", nextest("e2e")),
    Suite("web-slow", node(*WEB_SLOW)),
    Suite("backups", pytest(AWS_BACKUPS, MOTO)),
    Suite("nemesis", NEMESIS, alone=True),
    Suite("nemesis-stream", NEMESIS_STREAM, alone=True),
    Suite("cells", f"{MATRIX} --only {THREE_CELLS}", alone=True, needs=ROOT),
]
SHORT_SCENARIOS = alone(
    Suite("system", scenarios("system", "--skip long_")),
    Suite("machines", scenarios("machines", "--skip long_"), needs=MACHINES),
)
LONG = alone(
    Suite("system", scenarios("system")),
    Suite("machines", scenarios("machines"), needs=MACHINES),
    Suite("cloud", scenarios("cloud", "--skip the_container_ --skip upgrade::"), needs=LANDLOCK),
    Suite("upgrade", after("tests/upgrade/build", scenarios("cloud", "upgrade::"))),
    Suite("strict", scenarios("strict"), needs=MACHINES),
    Suite("disk", after(BUILD_RELEASE, pytest("tests/disk")), needs=MACHINES),
    Suite("container", after(BUILD_RELEASE, scenarios("cloud", "the_container_")), needs=MACHINES),
    Suite("package", "make package; tests/package/run", needs=MACHINES),
    Suite("install", "tests/install/run", needs=CONDA),
    Suite("first-run", FIRST_RUN, needs=MACHINES),
    Suite("demo", f"VIDEO=build/components/samples/bikes.mp4 {DEMO} processes"),
    Suite("demo-no-landlock", pytest("tests/landlock")),
    Suite("demo-full", f"{DEMO} machines", needs=MACHINES),
    Suite("sim", "tests/simulator/run --seeds 20000 --seconds 1200"),
    Suite("mutants", "tests/mutants/run"),
    Suite("chaos", "tests/chaos/run"),
    Suite("nemesis-long", "tests/nemesis/run --nodes 4"),
    Suite("nemesis-machines", "tests/nemesis/run --instances machines --faults 50", needs=MACHINES),
    Suite("nemesis-bug", NEMESIS_BUG),
)

RUST_LIMITS = """cargo test $WORKSPACE --no-fail-fast --tests --quiet -- \
    --ignored --test-threads=1 bench_ $SKIP"""
SPEED_LIMITS = alone(
    Suite("rust-speed", Tests(RUST_LIMITS, "libtest")),
    Suite("driver-speed", pytest(f"{DRIVER_REGION} -k test_bench_")),
    Suite("web-speed", node("speed", suffix="bench")),
    Suite("matrix", f"{MATRIX} --limits", needs=ROOT),
)

# ---- Lints

FILES = """dev/lint/files
    dev/lint/imports
    python3 -B dev/bench/page.py --check
    tests/mutants/run --check
    git apply --check tests/nemesis/no-retry.patch
    .github/release-notes >/dev/null"""
CHECK_LINKS = "xargs lychee --offline --include-fragments --no-progress"
# The links of 404.html work only on a web server.
BOOK = f"make book; find build/book -name '*.html' ! -name 404.html | {CHECK_LINKS}"
LIST_SCRIPTS = r"git grep --untracked -lIE '^#(!| shellcheck shell).*\b(ba)?sh$' -- ':!*.j2'"
CARGO_DENY = "cargo deny --locked --all-features check bans licenses sources"
CFN_LINT = f"""cargo build $WORKSPACE --bin vpctl
    "${{CARGO_TARGET_DIR:-target}}/debug/vpctl" cloud template >build/cluster.yaml
    {MOTO}/bin/cfn-lint --regions us-east-1 eu-west-1 -- build/cluster.yaml deploy/bootstrap.yaml"""
MYPY = "git ls-files '*/mypy.ini' | xargs --max-args=1 build/python-lint/bin/mypy --config-file"
# The two runs differ only in vpctl's own feature `dev`, so the second reuses all dependencies.
CLIPPY = """cargo clippy $WORKSPACE --features vpctl/iam --all-targets -- -D warnings
    cargo clippy $WORKSPACE $RELEASE_FEATURES --all-targets -- -D warnings"""
REFERENCE = """make man; "${CARGO_TARGET_DIR:-target}/debug/vp-docs" --check"""

LINT = alone(
    Suite("files", FILES),
    Suite("links", f"git ls-files '*.md' | {CHECK_LINKS}", needs=CONDA),
    Suite("shellcheck", f"{LIST_SCRIPTS} | xargs shellcheck", needs=CONDA),
    Suite("actionlint", "actionlint", needs=CONDA),
    Suite("cargo-deny", CARGO_DENY, needs=CONDA),
    Suite("cfn-lint", CFN_LINT),
    Suite("ruff", "build/python-lint/bin/ruff check --no-cache"),
    Suite("ruff-format", "build/python-lint/bin/ruff format --check --no-cache"),
    Suite("mypy", MYPY),
    Suite("prettier", "web/node_modules/.bin/prettier --check 'web/**/*.{ts,tsx}'"),
    Suite("rustfmt", "cargo fmt --all --check"),
    Suite("book", BOOK, needs=CONDA),
    Suite("clippy", CLIPPY),
    Suite("reference", REFERENCE),
    Suite("interface", "cargo build $WORKSPACE --bin vp-docs; dev/lint/interface/check.py"),
    Suite("interface-tests", pytest("dev/lint/interface")),
)

TIERS = {
    "check": CHECK,
    "test": TEST,
    "e2e": SLOW + SHORT_SCENARIOS,
    "test-all": TEST + SLOW + LONG,
    "bench": SPEED_LIMITS,
    "lint": LINT,
}
NOT_RUN = {
    "check": "make test, make e2e, make test-all",
    "test": "make e2e (slow tests, scenarios, machines), make test-all (chaos, deployment)",
    "e2e": "make test, make test-all",
}
