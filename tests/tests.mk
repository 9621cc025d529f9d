# The targets that test, lint and measure. The Makefile includes this file.

.PHONY: test test-all lint audit sim mutants fuzz chaos bench
SEEDS ?= 20000
SECONDS ?= 600
TOOLS := $(if $(MICROMAMBA),build/tools)

# The number of skipped tests in the summaries of nextest and pytest, and of node. That of
# `cargo test` counts only where it replaces nextest.
SKIPPED := \b[1-9]\d*(?= skipped)|skipped \K[1-9]\d*$$
SKIPPED := $(SKIPPED)$(if $(MICROMAMBA),,|^test result.* \K[1-9]\d*(?= filtered))
# A suite is one command. This rule runs `suite.NAME`, and adds its result to the summary.
suite-%:
	@$(if $(suite.$*),,$(error there is no suite $*; tests/tests.mk lists them))
	@log=build/logs/$*.log begun=$$SECONDS result=ok; \
	($(suite.$*)) </dev/null >$$log 2>&1 || result=FAILED; \
	skipped=$$(grep -aoP '$(SKIPPED)' $$log | \
		awk '{ sum += $$1 } END { print ", " sum " skipped" }') || skipped=; \
	[ -z "$$skipped" ] || [ -z "$${CI:-}" ] || result=FAILED skipped+=", which CI forbids"; \
	[ $$result = ok ] || cat $$log; \
	printf '%-7s %s, %d s%s\n' $$result $* $$((SECONDS - begun)) "$$skipped" | tee -a $(SUMMARY)

# $(call run,JOBS,NAMES): runs these suites, or those of them that SUITES names.
chosen = $(addprefix suite-,$(filter $(or $(SUITES),%),$(1)))
run = $(if $(call chosen,$(2)),$(MAKE) --jobs=$(1) --output-sync $(call chosen,$(2)))
begin-suites = mkdir -p build/logs; rm -f $(SUMMARY)
end-suites = [ -e $(SUMMARY) ] || { echo "tests/tests.mk has no such suite"; exit 1; }; \
	printf '\nSummary (the output is in build/logs/):\n'; sort -r $(SUMMARY); \
	! grep -q ^FAILED $(SUMMARY)
export SUMMARY ?= build/logs/summary-of-$(firstword $(MAKECMDGOALS))

RUST_TESTS := --workspace --locked --tests
# The name of a Rust test says if it needs root, machines or MediaMTX.
RUST_FILTER := -- --include-ignored $(if $(MACHINES),,--skip with_machines_) \
	$(if $(filter 0,$(shell id -u)),,--skip as_root_) $(if $(MICROMAMBA),,--skip with_mediamtx_)
# These test programs measure times.
TIMED := binary(=attacks) | binary(=machines) | binary(=system)
OF_TEST_ALL := binary(=cloud) | binary(=strict)
ifdef MICROMAMBA
suite.rust = $(CARGO) nextest run $(RUST_TESTS) \
	-E 'not ($(TIMED) | $(OF_TEST_ALL) | binary(=conversion))' $(RUST_FILTER)
# With an image, conversions are tested with its ffmpeg, because that one ships.
suite.conversion = $(CARGO) test --workspace --locked --test conversion \
	$(if $(MACHINES),--config 'target."cfg(unix)".runner="tests/helpers/in-image"') -- --ignored
suite.rust-alone = $(CARGO) nextest run $(RUST_TESTS) -E '$(TIMED)' $(RUST_FILTER)
else
suite.rust-alone = $(CARGO) test $(RUST_TESTS) --no-fail-fast $(RUST_FILTER) \
	--skip a_cluster_is_deployed
endif

pytest = $(1)/bin/python -m pytest --quiet -p no:cacheprovider
STREAM_APART := pipeline/stream/tests/test_end_to_end.py
suite.stream-region = $(call pytest,build/python-tests) $(STREAM_APART)
suite.stream = $(call pytest,build/python-tests) pipeline/stream/tests --ignore=$(STREAM_APART)
suite.aws = $(call pytest,build/components/moto) localcloud/aws/tests

node-test = cd web && node --test --test-concurrency=1 --test-reporter=spec $(1:web/%=%)
# The Rust tests with a region run all but the first on it.
WEB_APART := $(patsubst %,web/tests/%.test.ts,browser live region rolling-update upload)
suite.browser = $(call node-test,$(firstword $(WEB_APART)))
suite.web = $(call node-test,$(filter-out $(WEB_APART),$(wildcard web/tests/*.test.ts)))
suite.web-types = web/node_modules/.bin/tsc --project web

region-test = $(CARGO) test --workspace --locked --test $(1) -- --ignored
# These suites need root, and further packages.
of-release = $(if $(MACHINES),ami/prerequisites test-release machines && $(1),echo "1 skipped")
suite.cloud = $(call region-test,cloud) --skip with_machines_
suite.strict = $(if $(MACHINES),$(call region-test,strict),echo "1 skipped")
suite.disk = $(call of-release,$(call pytest,build/python-tests) tests/disk)
suite.container = $(call of-release,tests/container/build && \
	$(call region-test,cloud) with_machines_)
suite.demo = DEMO_REGION=test-all DEMO_KEEP=0 tests/demo/run
suite.sim = tests/simulator/run --seeds 20000 --seconds 1200
suite.mutants = tests/mutants/run
suite.chaos = tests/chaos/run

# For the Python of the image, if there is one. It has no pip, so a test cannot do this there.
prepare-captions = python3 pipeline/captions/prepare.py openai/whisper-tiny \
	$(if $(MACHINES),$(subst python,,$(shell readlink build/image/usr/bin/python3)))

# With more suites than processors, servers have missed their deadlines to start.
AT_ONCE := $(shell n=$$(nproc); echo $$((n < 4 ? n : 4)))
# The longest come first.
TOGETHER := $(if $(MICROMAMBA),rust conversion) browser stream-region stream web aws web-types
ALONE := rust-alone
test-all: ALONE += cloud strict disk container demo sim mutants chaos
test-all: export VP_TEST_FULL := 1
test test-all: export VP_BIN := $(CURDIR)/bin
test: ## run the tests that decide whether a change is good; SUITES='web aws': only these
test-all: ## run all tests, for hours: longer loops, more failures, and the deployment
# No suite runs beside the compiler, which would make it miss its deadlines.
test test-all: image
	@$(call ensure,$(TOOLS) build/python-tests web/node_modules,test)
	@$(if $(call chosen,rust conversion rust-alone),$(CARGO) test $(RUST_TESTS) --no-run --quiet)
	@$(if $(call chosen,conversion rust-alone),$(prepare-captions) >/dev/null)
	@$(begin-suites)
	@$(call run,$(AT_ONCE),$(TOGETHER))
	@$(call run,1,$(ALONE))
	@$(end-suites)

TEMPLATE := deploy/cluster.yaml
from-conda = $(if $(MICROMAMBA),$(1),echo "1 skipped: this lint needs micromamba")
suite.files = tests/lint/files && tests/mutants/run --check
suite.links = $(call from-conda,git ls-files '*.md' | \
	xargs lychee --offline --include-fragments --no-progress)
suite.shellcheck = $(call from-conda,git grep --untracked -lIE '^#!.*\b(ba)?sh$$' -- ':!*.j2' | \
	xargs shellcheck)
suite.cargo-deny = $(call from-conda,$(CARGO) deny --locked check bans licenses sources)
suite.ruff = build/python-lint/bin/ruff check --no-cache
suite.ruff-format = build/python-lint/bin/ruff format --check --no-cache
suite.mypy = build/python-lint/bin/mypy --config-file pipeline/stream/mypy.ini
suite.cfn-lint = build/components/moto/bin/cfn-lint --regions us-east-1 eu-west-1 -- $(TEMPLATE)
suite.prettier = web/node_modules/.bin/prettier --check 'web/**/*.{ts,tsx}'
suite.rustfmt = $(CARGO) fmt --all --check
suite.clippy = $(CARGO) clippy --workspace --all-targets --locked -- -D warnings

LINTS := files links shellcheck cargo-deny cfn-lint ruff ruff-format mypy prettier rustfmt clippy
lint: ## check formats, code style, links and licenses; SUITES=clippy: only this
	@$(call ensure,$(TOOLS) build/python-lint $C/moto $C/spark web/node_modules,lint)
	@$(if $(MICROMAMBA),,echo "Left out: lychee, shellcheck and cargo-deny. They need micromamba.")
	@$(begin-suites)
	@$(call run,1,$(LINTS))
	@$(end-suites)

# Not in build/tools, because it is large and only this target uses it.
build/grype: $(PINS)/conda/grype.txt
	$(begin); $(conda); $(finish)

audit: image ## look for security advisories about all dependencies; needs the internet
	@$(if $(MICROMAMBA),$(call ensure,$(TOOLS) build/grype,lint))
	@PATH="$(CURDIR)/build/grype/bin:$$PATH" tests/lint/audit

sim: ## simulate clusters with random failures; SEEDS=20000 SECONDS=600
	@tests/simulator/run --seeds $(SEEDS) --seconds $(SECONDS)
	@tests/simulator/run --seed 1 --workers 200

mutants: ## insert known bugs into a copy of the code; fails if no test notices one of them
	@tests/mutants/run

# With optimisation and all run-time checks. tests/system/tests/fuzz/main.rs lists the variables.
fuzz: ## give ten million random inputs to each parser
	@VP_FUZZ_INPUTS=$${VP_FUZZ_INPUTS:-10000000} \
		$(CARGO) test --workspace --locked --quiet --profile fuzz --test fuzz -- --nocapture

chaos: ## inject faults into real coordinators and agents, up to an hour; CHAOS='--seconds 60'
	@tests/chaos/run $(CHAOS)

bench: image ## measure recovery, the agent, video conversion and scaling
	@$(CARGO) build --locked --quiet --release -p vp-agent
	@tests/bench/run
	@tests/simulator/run --seed 1 --workers 200
