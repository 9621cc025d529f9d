# The targets for people and CI. `make` lists them, from the comments behind them.
# Cargo writes to target/. The programs are copied to bin/, and all else is made in build/.

SHELL := bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help
.DELETE_ON_ERROR:
.PHONY: help demo build image programs release pins clean
MAKEFLAGS += --no-print-directory

export PATH := $(CURDIR)/build/tools/bin:$(CURDIR)/build/uv/bin:$(PATH)
export PATH := $(CURDIR)/build/components/node/bin:$(PATH)
# Without the flags Cargo uses all cores, instead of make's jobs.
CARGO := MAKEFLAGS= cargo
CARGO_TARGET_DIR ?= target
PROGRAMS := vpctl vp-agent vp-coordinator vp-localcloud vp-ingest vp-publish vp-convert vp-live

MICROMAMBA := $(shell command -v micromamba)
# Set if instances can be machines with Kubernetes. Otherwise they are groups of processes.
MACHINES := $(and $(MICROMAMBA),$(filter 0,$(shell id -u)))

# $(call ensure,TARGETS,PURPOSE): checks the prerequisites, then makes the targets in parallel.
# Roles, pods and Lambdas have other users, and must be able to read the results.
ensure = ami/prerequisites $(2) $(if $(MACHINES),machines) && umask 022 && mkdir -p build && \
	flock build $(MAKE) --silent --jobs=3 $(1)

include ami/components.mk ami/image.mk ami/release.mk tests/tests.mk

help: ## list the targets
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "  make %-10s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)
	@echo
	@echo "After make image: bin/vpctl dev up && bin/vpctl submit VIDEO --wait"

demo: image ## start a region, convert videos, add workers and terminate an instance
	@tests/demo/run

build: ## compile the programs into bin/, and get Kafka, Spark and the other components
	@$(call ensure,programs $(COMPONENTS),build)

image: ## the same, and as root the file system that machines boot, with Kubernetes
	@$(call ensure,programs $(COMPONENTS) $(if $(MACHINES),$(IMAGE)),build)
	@$(if $(MACHINES),,echo "Left out: machines and Kubernetes. They need root and micromamba" \
		"(https://mamba.readthedocs.io). All other roles run as processes.")
	@$(if $(MICROMAMBA),,echo "Left out: live streams. They need micromamba.")

# Replaces only programs that changed, by rename, because a running region uses the old files.
programs:
	$(CARGO) build --workspace --locked
	mkdir -p bin; chmod --recursive go+rX pipeline/recipes
	for name in $(PROGRAMS); do \
		cmp -s "$(CARGO_TARGET_DIR)/debug/$$name" "bin/$$name" && continue; \
		install "$(CARGO_TARGET_DIR)/debug/$$name" bin/.new; mv bin/.new "bin/$$name"; \
	done

pins: ## update the committed hashes after a change of a *.in file or a pom.xml
	@$(call ensure,build/uv,build)
	ami/pins

clean: ## remove everything that was downloaded into the clone or built
	@! pgrep --full '^$(CURDIR)/bin/vp-localcloud' >/dev/null || \
		{ echo "A region uses these files. Remove it first, for example that of the demo:" \
		"bin/vpctl --region-name demo dev down"; exit 1; }
	rm -rf bin build target web/node_modules
