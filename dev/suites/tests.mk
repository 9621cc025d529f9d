# The targets that test, lint and measure. The Makefile includes this file.
# They only build what a tier needs. Its suites are in dev/suites/table.py.

.PHONY: check test e2e test-all fixtures tools speech-model lint audit sim mutants fuzz chaos bench
.PHONY: nextest test-binaries test-all-parts
SEEDS ?= 20000
SECONDS ?= 600
PRIVILEGED := $(shell dev/setup/host privileged && echo yes)
HAS_IMAGE := $(and $(PRIVILEGED),$(CONDA),$(wildcard build/image))

# ---- Tiers

RUNNER := python3 dev/suites/run.py
# This step reports a wrong name before the build.
CHECK_SUITES = $(if $(SUITES),'Checking the names of the suites' '$(RUNNER) --list $@ $(SUITES)')
TEST_TOOLS := nextest build/python-tests web/node_modules
TEST_STEPS = $(call step,Downloading test tools,$(TEST_TOOLS)) \
	$(call step,Compiling tests,test-binaries)
test test-all: TEST_TOOLS += build/prometheus
test e2e test-all bench: TEST_TOOLS += function-packages
test e2e test-all: TEST_TOOLS += build/players
e2e test-all: TEST_TOOLS += build/python-clients
E2E_PURPOSES = region test $(if $(PRIVILEGED),machines)
E2E_STEPS = $(BUILD_STEPS) $(if $(PRIVILEGED),$(IMAGE_STEP)) \
	$(call step,Preparing clips and a speech model,$(LONG_CLIP) speech-model)

check: ## run unit and table tests, and a short simulation; needs no components
	@dev/setup/host check
	$(call set-up,,$(CHECK_SUITES) $(TEST_STEPS))
	@$(MAKE) run-$@

test: ## also test real daemons, ffmpeg, the browser and one region; SUITES='web aws': only these
	@dev/setup/host check
	@! $(has-running-region) || \
		echo "A running region slows the tests down. To stop it and keep its videos, run:" \
		"bin/vpctl dev stop"
	$(call set-up,region test,$(CHECK_SUITES) $(BUILD_STEPS) $(TEST_STEPS))
	@$(MAKE) run-$@

e2e: ## run the slow tests and all scenarios on regions; as root with machines and Kubernetes
test-all: ## run all tiers, and for hours: chaos, mutants, the deployment, containers
test-all: export VP_TEST_FULL := 1
test-all: export FEATURES := --features vpctl/iam
e2e test-all:
	@dev/setup/host check
	$(call set-up,$(E2E_PURPOSES),$(CHECK_SUITES) $(E2E_STEPS) $(TEST_STEPS))
	@$(MAKE) run-$@

# A test that is started by hand calls this. It updates the image only if there is one.
fixtures: $(if $(HAS_IMAGE),image,build)
	@umask 022; flock build $(MAKE) --silent $(LONG_CLIP)

tools: $(if $(CONDA),build/tools)
nextest: $(if $(CONDA),build/tools,build/nextest)

# Without conda-forge, the same version is compiled from its crate.
build/nextest: $(TOOL_PINS)/conda/tools.txt
	$(begin); $(CARGO) install --locked --debug --root $@.new --no-default-features \
		--features default-no-update "cargo-nextest@$$(grep ^cargo-nextest= $< | cut -d = -f 2)"
	$(finish)

# The package is only unpacked, because installing it would start a server on this computer. With
# package lists of its own, apt needs no privileges.
private-apt = apt-get -qq -o Dir::State::Lists="$(CURDIR)/$@.new/lists" \
	-o Dir::Cache="$(CURDIR)/$@.new/lists" -o APT::Sandbox::User="$$(id -un)"
build/prometheus:
	$(begin); mkdir -p $@.new/lists/partial
	$(private-apt) update
	(cd $@.new/lists && $(private-apt) download prometheus)
	dpkg-deb --extract $@.new/lists/prometheus_*.deb $@.new
	rm -r $@.new/lists; $(finish)

build/players: web/tests/players/package-lock.json | $C/node
	$(begin); mkdir $@.new; cp $(<D)/package*.json web/.npmrc $@.new/
	cd $@.new && npm ci --ignore-scripts --loglevel=error >/dev/null
	$(finish)

# The image's Python has no pip, so a test cannot do this there.
.PHONY: function-packages
speech-model:
	python3 pipeline/python/archives/pack.py captions openai/whisper-tiny
# The directory `examples` itself stands for a function without requirements.
# No test runs `examples/detect`, so only its users download its packages.
e2e test-all bench: export TESTED_FUNCTIONS := examples/blur examples/cuts tests/functions/plot
function-packages:
	for function in examples $(TESTED_FUNCTIONS); do \
		python3 pipeline/python/archives/pack.py packages $$function || exit; done

# No suite runs beside the compiler, which would make it miss its deadlines.
test-binaries:
	$(CARGO) test $(WORKSPACE) --no-run

# This runs in a make of its own, which sees the image that the set-up has just built.
# Tests process only vp's own files, so they may do without Landlock.
run-%: export VP_ALLOW_NO_LANDLOCK := 1
run-%:
	@MAKEFLAGS= VP_BIN="$(CURDIR)/bin" HAS_IMAGE=$(HAS_IMAGE) WORKSPACE='$(WORKSPACE)' \
		RELEASE_FEATURES='$(RELEASE_FEATURES)' exec $(RUNNER) $* $(SUITES)

# Prints the values of SUITES for the jobs of .github/workflows/test-all.yml.
test-all-parts:
	@$(RUNNER) --list test-all

# ---- Lints and other targets

LINTERS := tools build/python-lint build/python-tests $C/bin/oasdiff $C/moto $C/spark \
	web/node_modules
lint: ## check formats, code style, documentation and licenses; SUITES=clippy: only this
	$(call set-up,region,$(CHECK_SUITES) $(call step,Downloading linters,$(LINTERS)))
	@$(MAKE) run-$@

# Not in build/tools, because it is large and only this target uses it.
build/grype: $(TOOL_PINS)/conda/grype.txt
	$(begin); $(conda); $(finish)

audit: $(if $(PRIVILEGED),image,build) ## look for security advisories; needs the internet
	@[ ! -e build/conda-forge ] || $(MAKE) --silent tools build/grype
	@PATH="$(CURDIR)/build/grype/bin:$$PATH" dev/lint/audit

sim: ## simulate clusters with random failures; SEEDS=20000 SECONDS=600
	$(call set-up,)
	@tests/simulator/run --seeds $(SEEDS) --seconds $(SECONDS)
	@tests/simulator/run --seed 1 --workers 200

mutants: ## insert known bugs into a copy of the code; fails if no test notices one of them
	$(call set-up,region,$(call step,Downloading ZooKeeper and Kafka,$C/zookeeper $C/kafka))
	@tests/mutants/run

build/cargo-fuzz:
	$(begin); $(CARGO) install --locked --root $@.new cargo-fuzz@0.13.2; $(finish)

fuzz: SECONDS = 60
fuzz: ## fuzz the parsers with libFuzzer; TARGETS='mp4 matroska' SECONDS=60 (for each)
	$(call set-up,,$(call step,Building cargo-fuzz,build/cargo-fuzz))
	@PATH="$(CURDIR)/build/cargo-fuzz/bin:$$PATH" tests/fuzz/run $(SECONDS) $(TARGETS)

# With the options of only one of the two tests, the other is left out.
chaos: ## inject faults for two hours; only daemons: CHAOS='--seed 7'; only jobs: NEMESIS='--seed 7'
ifneq ($(if $(NEMESIS),$(CHAOS),both),)
	$(call set-up,)
	@tests/chaos/run $(CHAOS)
endif
ifneq ($(if $(CHAOS),$(NEMESIS),both),)
	$(call set-up,region test,$(BUILD_STEPS) $(call step,Downloading test tools,build/python-tests))
	@tests/nemesis/run $(NEMESIS)
endif

bench: export VP_BIN := $(CURDIR)/bin
bench: ## check the limits on speed, and measure docs/reference/benchmarks.md; CLIPS=my-footage/
	$(call set-up,$(E2E_PURPOSES),$(E2E_STEPS) $(call step,Downloading test tools,$(TEST_TOOLS)))
	@dev/bench/run
