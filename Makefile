# People and CI use only these targets. `make` lists them, from the comments behind them.

export VP_CACHE ?= $(HOME)/.cache/vp
export VP_COMPONENTS := $(VP_CACHE)/components
export CARGO_TARGET_DIR := $(VP_CACHE)/target

PROGRAMS := vpctl vp-agent vp-coordinator vp-localcloud vp-ingest vp-publish vp-notify vp-sandbox
# `make setup` alone installs everything. The other targets install only what they need.
SETUP_FOR ?= $(if $(filter build programs image,$(MAKECMDGOALS)),demo,lint test)
TIERS ?= unit process region
SEEDS ?= 20000
SECONDS ?= 600

.DEFAULT_GOAL := help
.PHONY: help demo test test-all lint sim mutants fuzz chaos bench build programs image setup clean clean-cache pins

help: ## list the targets
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "  make %-12s %s\n", $$1, $$2 }' Makefile
	@echo
	@echo "After make build: bin/vpctl dev up && bin/vpctl submit VIDEO --wait && bin/vpctl status"
	@echo "Downloads and build output are in $(VP_CACHE); VP_CACHE=DIR selects another folder."
	@echo "Local regions are in ~/.local/state/vp."

demo: SETUP_FOR := demo
demo: image ## start a region, convert videos while workers come and go and an instance is terminated
	@tests/demo

test: SETUP_FOR := test
test: image ## run the tests that decide whether a change is good; TIERS=unit: only the quick ones
	@tests/run $(TIERS)

test-all: SETUP_FOR := test
test-all: image ## run all tests, for hours: also demo, sim, mutants and chaos
	@VP_TEST_FULL=1 tests/run

lint: SETUP_FOR := lint
lint: setup ## check formats, code style, links and dependencies
	@tests/lint/run

sim: SETUP_FOR := test
sim: setup ## simulate clusters with random failures; SEEDS=20000 SECONDS=600
	@tests/sim/run --seeds $(SEEDS) --seconds $(SECONDS)
	@tests/sim/run --seed 1 --workers 200

mutants: SETUP_FOR := test
mutants: setup ## insert known bugs into a copy of the code; fails if no test notices one of them
	@tests/mutants/run

# With optimisation and all run-time checks. tests/tests/fuzz/main.rs lists the variables.
fuzz: SETUP_FOR := test
fuzz: setup ## give ten million random inputs to each parser
	@VP_FUZZ_INPUTS=$${VP_FUZZ_INPUTS:-10000000} cargo test --workspace --locked --quiet --profile fuzz --test fuzz -- --nocapture

chaos: SETUP_FOR := chaos
chaos: setup ## inject faults into real coordinators and agents, for up to an hour; CHAOS='--seconds 60'
	@tests/core/chaos $(CHAOS)

bench: SETUP_FOR := test
bench: build ## measure recovery, the agent, video conversion and scaling
	@cargo build --locked --quiet --release -p vp-agent
	@tests/bench
	@tests/sim/run --seed 1 --workers 200

build: setup programs ## compile the programs into bin/

# Replaces only programs that changed, by rename, because a running region uses the old files.
programs:
	@cargo build --workspace --locked
	@mkdir -p bin
	@for program in $(PROGRAMS); do \
		cmp -s "$(CARGO_TARGET_DIR)/debug/$$program" "bin/$$program" && continue; \
		cp "$(CARGO_TARGET_DIR)/debug/$$program" "bin/.$$program.new" && mv "bin/.$$program.new" "bin/$$program" || exit 1; \
	done

# Does nothing for other users: their instances are groups of processes.
image: build ## as root: make the file system that instances boot, with Kubernetes
	@[ "$$(id -u)" != 0 ] || ami/image

# Clones share the build output. Cargo compares only file times, so it could use the crates of
# another clone. When the clone changes, only the compiled dependencies are kept.
setup: ## install what the other targets need; SETUP_FOR=demo, test, lint or chaos
	@if [ "$$(cat '$(CARGO_TARGET_DIR)/clone' 2>/dev/null)" != '$(CURDIR)' ]; then \
		rm -rf '$(CARGO_TARGET_DIR)'/*/.fingerprint/vp*; \
		mkdir -p '$(CARGO_TARGET_DIR)' && echo '$(CURDIR)' > '$(CARGO_TARGET_DIR)/clone' || exit 1; \
	fi
	@for purpose in $(SETUP_FOR); do ami/setup $$purpose || exit $$?; done

clean: ## remove bin/ and the build output
	rm -rf bin "$(VP_CACHE)/target-lint"
	cargo clean --quiet

clean-cache: clean ## also remove all downloads
	rm -rf "$(VP_CACHE)"

pins: ## update the committed hashes after a change of a requirements.in or pom.xml
	@ami/pins
