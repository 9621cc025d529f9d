# Rules for what vp runs besides its own binaries. Versions and hashes are in ami/components/.
# A rule fills $@.new and renames it at its end, so a failed step never counts as done.

C := build/components
PINS := ami/components
vpath %.pin $(PINS)/go
# onnxruntime has no wheels for a newer one yet.
PYTHON_VERSION := $(file <.python-version)
JAVA_SERVICES := spark zookeeper kafka
JAVA_JARS := $(JAVA_SERVICES:%=$C/java/%.jar)

.PHONY: components
components: $(JAVA_JARS:.jar=.jsa) $(addprefix $C/,jdk moto web redis samples bin/versitygw)

begin = echo "set-up: $@"; rm -rf $@.new; mkdir -p $(@D)
# The old result stays until the next one replaces it, because a running region may use it.
finish = rm -rf $@.old; [ ! -e $@ ] || mv $@ $@.old; touch $@.new; mv $@.new $@
# $(call jars,NAME,DIRECTORY): downloads the jars in NAME's pom.xml, and checks their hashes.
# Without Java's optimising compiler, such a short run takes half the CPU time.
jars = MAVEN_OPTS="-XX:TieredStopAtLevel=1 $${MAVEN_OPTS:-}" \
	mvn --quiet --batch-mode --strict-checksums \
	--file $(PINS)/$(1)/pom.xml dependency:copy-dependencies -DoutputDirectory="$(CURDIR)/$(2)"; \
	(cd $(2) && sha256sum --quiet --check "$(CURDIR)/$(PINS)/$(1)/jars.sha256")
# These install the packages that the rule's first prerequisite lists with their hashes.
conda = micromamba create --yes --quiet --override-channels --channel conda-forge --no-deps \
	--prefix "$(CURDIR)/$@.new" --file $< >/dev/null
pip = uv pip install --quiet --require-hashes --requirements $<
venv = uv venv --quiet --relocatable --python python3 $@.new; $(pip) --python $@.new
# $(call python,DIRECTORY): makes Spark's packages importable in the environment DIRECTORY.
python = echo ../../../packages >"$$(echo $(1)/lib/python3*/site-packages)/spark.pth"

$C/zookeeper $C/kafka: $C/%: $(PINS)/%/pom.xml $(PINS)/%/jars.sha256
	$(begin); $(call jars,$*,$@.new/lib); $(finish)

$C/conda-python: $(PINS)/conda/python.txt
	$(begin); $(conda) --relocate-prefix $(VP)/components/python; $(finish)

# The instances of a local region have this directory and the JDK in their PATH. This computer's
# Python is preferred, because root's sandbox runs as `nobody`, who may not reach into the clone.
PRINT_EXECUTABLE := import os, sys; print(os.path.realpath(sys.executable))
HOST_PYTHON := $(shell python$(PYTHON_VERSION) -c '$(PRINT_EXECUTABLE)' 2>/dev/null)
$C/python: .python-version $(if $(HOST_PYTHON),,$C/conda-python)
	$(begin); mkdir -p $@.new/bin
	ln -s '$(or $(HOST_PYTHON),../../conda-python/bin/python3)' $@.new/bin/python3
	ln -s python3 $@.new/bin/python$(PYTHON_VERSION)
	: "A virtual environment looks for the standard library here, and then in the built-in prefix."
	$(if $(HOST_PYTHON),,ln -s ../conda-python/lib $@.new/)
	$(finish)

# In their own directory, the packages also serve the image's Python.
$C/spark: pipeline/driver/requirements.txt $(wildcard $(PINS)/spark/*) $C/python | build/uv
	$(begin)
	uv venv --quiet --relocatable --python python3 $@.new
	: "PySpark has no wheel, and most of the time to build one would go into compressing jars."
	$(pip) --python $@.new --target $@.new/packages \
		--config-settings=--build-option=--compression=stored
	$(call python,$@.new)
	ln -s packages/pyspark $@.new/home
	: "Executors import PySpark from this path, and Python caches no bytecode for a real archive."
	ln -sf ../../.. $@.new/home/python/lib/pyspark.zip
	$(call jars,spark,$@.new/jars)
	$(finish)

$C/spark-roles: CLASS_PATH = $C/spark/home/jars/*
$C/spark-roles: $(wildcard roles/java/spark/*.java) $C/spark
$C/zookeeper-roles: CLASS_PATH = $C/zookeeper/lib/*
$C/zookeeper-roles: $(wildcard roles/java/zookeeper/*.java) $C/zookeeper
$C/spark-roles $C/zookeeper-roles:
	$(begin)
	javac --release 25 -proc:none -Xlint:all,-path,-classfile -Werror \
		-classpath '$(CLASS_PATH)' -d $@.new $(filter %.java,$^)
	$(finish)

# Each of these jars lists a service's class path in its manifest. A class-data archive is valid
# only for one order of jars, and Java expands `lib/*` in an order that depends on the file system.
# The most used jars lead, because Java searches over 300 of them in turn for each class.
$C/java/%.jar: LIBRARIES = ../$*/lib/*.jar
$C/java/spark.jar: LIBRARIES = ../spark/jars/kafka-*.jar \
	../spark/home/jars/{scala-,log4j-,janino-,spark-,hadoop-,jackson-,netty-,zookeeper-,}*.jar \
	../spark/jars/*.jar
$C/java/spark.jar: CONTENTS = -C $C/spark-roles .
$C/java/spark.jar: $C/spark-roles
$C/java/zookeeper.jar: CONTENTS = -C $C/zookeeper-roles .
$C/java/zookeeper.jar: $C/zookeeper-roles
$(JAVA_JARS): $C/java/%.jar: $C/% ami/components.mk
	$(begin)
	echo 'Class-Path: ' >$@.manifest
	(cd $(@D); printf '  %s\n' $(LIBRARIES)) | awk '!seen[$$0]++' >>$@.manifest
	jar --create --file $@.new --manifest $@.manifest $(CONTENTS)
	rm $@.manifest; mv $@.new $@

# $(call archive-classes,JAVA,JAR,LIST,ARCHIVE): stores the listed classes parsed and verified, so
# that a JVM only has to map them. Only the same Java can use the archive, with the same jars.
# Java warns about each class that it skips, so its output is shown only if it fails.
archive-classes = output=$$($(1) -Xshare:dump -cp "$(2)" -XX:SharedClassListFile=$(3) \
	-XX:SharedArchiveFile=$(4) 2>&1) || { tail <<<"$$output"; exit 1; }

$(JAVA_JARS:.jar=.classes): $C/java/%: $(PINS)/java/%.gz
	mkdir -p $(@D); gzip --decompress <$< >$@

# The link and the archives are made again when Java is upgraded or the clone has moved.
JAVA_STAMP := $C/java/made-for-$(firstword $(shell (pwd; java -fullversion || :) 2>&1 | cksum))
$(JAVA_STAMP):
	mkdir -p $(@D); rm -f $(@D)/made-for-*; touch $@

$C/jdk: $(JAVA_STAMP)
	$(begin)
	home=$$(java -XshowSettings:properties -version 2>&1 | sed -n 's/^ *java.home = //p'); \
	mkdir -p $@.new/bin; ln -s "$$home/bin/java" $@.new/bin/
	$(finish)

$C/java/%.jsa: $C/java/%.jar $C/java/%.classes $(JAVA_STAMP)
	$(begin); $(call archive-classes,java,$(CURDIR)/$<,$(word 2,$^),$@.new); mv -f $@.new $@

# Debian's redis-tools starts no service. Its redis-check-rdb is the server if it has that name.
$C/redis:
	$(begin); mkdir -p $@.new/bin
	ln -s /usr/bin/redis-check-rdb $@.new/bin/redis-server
	ln -s /usr/bin/redis-cli $@.new/bin/
	$(finish)

# Node is installed again when conda-forge becomes reachable.
build/node-from-%:
	rm -f build/node-from-*; touch $@
ifneq ($(CONDA),)
$C/node: $(PINS)/conda/node.txt build/node-from-conda
	$(begin); $(conda); $(finish)
else
# Debian's npm has its modules here.
web/node_modules build/players $C/node: export NODE_PATH := /usr/share/nodejs
$C/node: $(PINS)/node-from-npm/package-lock.json build/node-from-npm
	$(begin); cp -r $(<D) $@.new; mkdir $@.new/bin
	cd $@.new && npm ci --ignore-scripts --silent && ln node_modules/*/bin/node bin/
	$(finish)
endif

web/node_modules: web/package-lock.json | $C/node
	$(begin); mkdir $@.new; cp web/{package.json,package-lock.json,.npmrc} $@.new/
	cd $@.new && npm ci --ignore-scripts --loglevel=error >/dev/null
	[ ! -e $@ ] || mv $@ $@.new/old; mv $@.new/node_modules $@; rm -r $@.new

$C/web: web/build.ts $(shell find web/client web/service) web/node_modules
	$(begin); node web/build.ts $@.new; $(finish)

# flannel loses two backends that vp does not use: one needs a cloud's SDK, the other a C compiler.
configure.flanneld = sed -i -E '/backend\/(tencentvpc|udp)/d' main.go
# CoreDNS gets only the plugins of deploy/kubernetes/dns.yaml.j2 and of a local region's resolver.
DNS_PLUGINS := bind|cache|errors|forward|health|hosts|kubernetes|loadbalance|ready|template
configure.coredns = sed -i -E '/^($(DNS_PLUGINS)):/!d' plugin.cfg && \
	go run $(GO_FLAGS) directives_generate.go
GO_FLAGS = -p $(JOBS) -buildvcs=false -trimpath -gcflags='all=-dwarf=false $(UNOPTIMISED)'
# Go sets no deadline for downloads. It keeps the finished ones, so another `make` continues.
GO_DEADLINE := timeout --foreground --verbose 1h

# A pin names a release, its hash and the binary's directory. The release's go.sum pins the rest.
# Go runs at a low priority, so that it fills the cores that Cargo's largest crates leave idle.
# With the default of GOGC, its compiler spends much of its time on collecting garbage.
$C/bin/%: export GOGC := 400
$C/bin/%: export CGO_ENABLED := 0
$C/bin/%: %.pin
	$(begin); rm -rf $@.source
	read -r module hash _ <$<; \
	found=$$($(GO_DEADLINE) go mod download -json "$$module") || { echo "$$found"; exit 1; }; \
	grep -qF "\"Sum\": \"$$hash\"" <<<"$$found" || { echo "$$module: wrong hash"; exit 1; }; \
	cp -r --no-preserve=mode "$$(sed -n 's/^\t"Dir": "\(.*\)",$$/\1/p' <<<"$$found")" $@.source
	$(if $(configure.$*),cd $@.source && $(configure.$*))
	: "Listing the dependencies downloads them, so the compiler needs no deadline."
	$(GO_DEADLINE) go list -C $@.source -buildvcs=false -deps "$$(cut -d ' ' -f 3 $<)" >/dev/null
	nice go build -C $@.source $(GO_FLAGS) -ldflags='-s -w' -o ../$*.new "$$(cut -d ' ' -f 3 $<)"
	rm -r $@.source; $(finish)
