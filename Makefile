# The targets for people and CI. `make` lists them, from the comments behind them.
# Cargo writes to target/. The binaries are copied to bin/, and all else is made in build/.

SHELL := bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help
.DELETE_ON_ERROR:
.PHONY: help demo demo-full transcode build image crates binaries transcoder release pins clean
.PHONY: check-video first-video
MAKEFLAGS += --no-print-directory
# The goals that a person names run in turn, even with -j. They start parallel makes themselves.
ifeq ($(MAKELEVEL),0)
.NOTPARALLEL:
endif

# What the set-up has installed comes before the binaries of this computer.
INSTALLED := components/node components/python tools nextest uv toolchains/micromamba
export PATH := $(shell printf '%s:' $(INSTALLED:%='$(CURDIR)/build/%/bin'))$(PATH)

# `trimmed` compiles only the AWS operations that vp calls, and `complete` the published crates.
ifneq ($(filter release test-all,$(MAKECMDGOALS)),)
VP_AWS_SDK := complete
endif
VP_AWS_SDK ?= trimmed
export VP_AWS_SDK
ifeq ($(filter trimmed complete,$(VP_AWS_SDK)),)
$(error Set VP_AWS_SDK to trimmed or complete)
endif

JOBS := $(shell dev/setup/host jobs $(VP_AWS_SDK))
export CARGO_BUILD_JOBS ?= $(JOBS)
# Without make's flags, Cargo does not share make's jobs.
CARGO := MAKEFLAGS= cargo
CARGO_TARGET_DIR ?= target
# With only some crates, Cargo would choose other features and compile the dependencies again.
WORKSPACE = --workspace --locked $(FEATURES)
# What is deployed lacks vpctl's default feature `dev`, and with it the emulator.
RELEASE_FEATURES := --no-default-features --features vpctl/iam
BINARIES := vpctl vp-agent vp-coordinator vp-localcloud vp-ingest vp-publish vp-worker vp-live \
	vp-receiver vp-transcode

# Set once dev/setup/toolchains has reached conda-forge. So it is reliable only in a make that
# starts after the set-up.
CONDA := $(wildcard build/conda-forge)

# $(call set-up,PURPOSES,STEPS): installs the packages, tools and crates for these purposes,
# and runs further steps. Roles, pods and Lambdas have other users, and must be able to read it all.
define set-up
@dev/setup/prerequisites --ask $(1)
@umask 022; exec dev/setup/steps build/logs/set-up.log \
	'Installing Debian packages' 'dev/setup/prerequisites $(1)' \
	'Preparing toolchains' 'dev/setup/toolchains $(1)' \
	$(call step,Downloading Rust crates,crates) $(2)
@[ -e build/conda-forge ] || [ "$(1)" = transcode ] || \
	echo "Left out, because conda-forge cannot be reached:" \
	"lychee, mdBook, shellcheck, actionlint and cargo-deny."
endef
# $(call step,TITLE,TARGETS): a step that makes targets, in parallel if the memory allows it.
step = '$(1)' '$(MAKE) --silent --jobs=$(if $(filter 1,$(JOBS)),1,4) $(2)'
# The downloads are in the same step as the compilers, so that no core waits for the network.
BUILD_STEPS = $(call step,Building vp and its components,binaries components)
IMAGE_STEP = $(call step,Building the machine image,machine-image)
has-running-region = pgrep --full '^$(CURDIR)/bin/vp-localcloud' &>/dev/null

include ami/components.mk dev/setup/tools.mk ami/image.mk deploy/release/release.mk
include deploy/release/package.mk docs/docs.mk dev/suites/tests.mk

help: ## list the targets
	@awk -F ':.*## ' '/^[a-z0-9-]+:.*## / { printf "  make %-10s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)
	@echo
	@echo "After make build: bin/vpctl dev up && bin/vpctl submit VIDEO --wait"

# The shell gets the paths as variables, so that spaces, quotes and dollar signs stay as they are.
demo demo-full transcode: override export VIDEO := $(value VIDEO)
transcode: override export RECIPE := $(value RECIPE)
transcode: override export OUTPUT := $(value OUTPUT)
demo demo-full: export DEMO_RESULTS := demo-results/$(shell date +%F-%H%M%S)

TRANSCODER_STEP = $(call step,Building vp-transcode,transcoder $(if $(VIDEO),,$C/footage))
VIDEO_OR_SAMPLE = "$${VIDEO:-$C/footage/bigbuckbunny.mp4}"
# vp's own sample is harmless, so only a user's file needs the user's opt-in.
TRANSCODE = $(if $(VIDEO),,VP_ALLOW_NO_LANDLOCK=1) bin/vp-transcode run

demo: first-video build ## transcode on a cluster that grows and loses an instance; VIDEO=mine.mp4
	@dev/demo/run processes

demo-full: check-video image ## as root: the same on machines with the image, systemd and Kubernetes
	@dev/demo/run machines

# It first checks and asks for all that the demo needs, because people then leave it alone.
first-video: check-video
	@dev/setup/host check >/dev/null
	@dev/setup/host check-inputs
	@dev/setup/prerequisites --ask region
	$(call set-up,transcode,$(TRANSCODER_STEP))
	@printf '\n== Transcoding a first video, without a cluster\n'
	@$(TRANSCODE) --output="$$DEMO_RESULTS/without-cluster" -- $(VIDEO_OR_SAMPLE)
	@printf '\n== Building the cluster. Meanwhile you can watch the video in\n%s\n\n' \
		"$$PWD/$$DEMO_RESULTS/without-cluster"

transcode: check-video ## transcode a sample without a cluster; VIDEO=mine.mp4 RECIPE=hls OUTPUT=out
	@dev/setup/host check-platform
	@dev/setup/host check-inputs
	$(call set-up,transcode,$(TRANSCODER_STEP))
	@$(TRANSCODE) $${RECIPE:+"--recipe=$$RECIPE"} $${OUTPUT:+"--output=$$OUTPUT"} \
		-- $(VIDEO_OR_SAMPLE)

check-video:
	@[ -z "$$VIDEO" ] || [ -f "$$VIDEO" ] || { echo "$$VIDEO is not a file." \
		"Correct VIDEO, or leave it out to use a sample." >&2; exit 1; }

build: ## compile the binaries into bin/, and get Kafka, Spark and the other components
	@dev/setup/host check
	$(call set-up,region,$(BUILD_STEPS))

image: ## as root: the same, and the file system that machines boot
	@dev/setup/host check machines
	$(call set-up,region machines kubernetes,$(BUILD_STEPS) $(IMAGE_STEP))

crates:
	$(CARGO) fetch --locked --target host-tuple
	dev/setup/trim-sdk $(VP_AWS_SDK)

# $(call install-binaries,NAMES): replaces only those that changed, and by rename, because a running
# region uses the old files.
install-binaries = mkdir -p bin; for name in $(1); do \
		cmp -s "$(CARGO_TARGET_DIR)/debug/$$name" "bin/$$name" && continue; \
		install "$(CARGO_TARGET_DIR)/debug/$$name" bin/.new; mv bin/.new "bin/$$name"; \
	done

transcoder: BINARIES := vp-transcode
binaries transcoder:
	$(CARGO) build $(WORKSPACE) $(addprefix --bin ,$(BINARIES))
	$(call install-binaries,$(BINARIES))

pins: ## update the committed hashes after a change of a *.in file or a pom.xml
	$(call set-up,region,$(call step,Downloading uv,build/uv))
	dev/setup/pins

clean: ## remove everything that was downloaded into the clone or built
	@! $(has-running-region) || \
		{ echo "A region uses these files. Stop it first, for example that of the demo:" \
		"bin/vpctl --region-name demo dev stop"; exit 1; }
	rm -rf bin build target web/node_modules
