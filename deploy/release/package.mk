# Rules for the package, an archive that runs a local region without a clone or any compiler.
# It has the layout of a built clone, so the binaries and the guides need no case of their own.

P := build/package
PACKAGE_STEPS = $(call step,Collecting the components,$P/components $C/web) \
	$(call step,Compiling optimised binaries,package-binaries)

.PHONY: package package-binaries
package: ## one archive that runs a local region without a clone, in build/package
	@dev/setup/host check
	$(call set-up,region package,$(PACKAGE_STEPS))
	@deploy/release/package "$(CARGO_TARGET_DIR)/release" $P $(BINARIES)

package-binaries: FEATURES := --features vpctl/iam
package-binaries:
	$(CARGO) build --release $(WORKSPACE) $(addprefix --bin ,$(BINARIES) vp-docs)
ifeq ($(VP_AWS_SDK),complete)
	dev/setup/trim-sdk refuse $(BINARIES:%="$(CARGO_TARGET_DIR)/release/%")
endif

# The package brings its own runtimes, because Debian 12 has none of these versions. They find
# their files relative to their binaries, except that OpenSSL looks for certificates in PREFIX/ssl.
portable-conda = $(conda) --relocate-prefix /etc

$P/python: $(PINS)/conda/python.txt
	$(begin); $(portable-conda)
	find $@.new/bin -mindepth 1 ! -name python3 ! -name python$(PYTHON_VERSION) -delete
	rm -r $@.new/{include,share,lib/python$(PYTHON_VERSION)/site-packages/pip*}
	sed -i 's|/etc/share/zoneinfo|/usr/share/zoneinfo|' \
		$@.new/lib/python$(PYTHON_VERSION)/_sysconfigdata*.py
	$(finish)

$P/node: $(PINS)/conda/node.txt
	$(begin); $(portable-conda)
	rm -r $@.new/{bin/np?,include,lib/node_modules,share}
	$(finish)

# Its other packages are for fonts and windows. Beside them it needs only what apt needs too.
$P/jdk: $(TOOL_PINS)/conda/java.txt
	$(begin); $(portable-conda)
	mv $@.new $@.prefix; mv $@.prefix/lib/jvm $@.new; rm -r $@.prefix
	find $@.new/bin -mindepth 1 ! -name java -delete
	rm -rf $@.new/{include,lib/ct.sym,lib/src.zip,lib/server/classes_*.jsa}
	$(finish)

SHARED_COMPONENTS := $(addprefix $C/,$(JAVA_SERVICES) moto redis samples)
# Hard links, not copies: the files are large, and the steps below replace those that they change.
$P/components: $(addprefix $P/,python node jdk) $(SHARED_COMPONENTS) $C/bin/versitygw \
		$(JAVA_JARS) $(JAVA_JARS:.jar=.classes) deploy/release/package.mk
	$(begin); mkdir -p $@.new/{bin,java}
	cp --archive --link $P/{python,node,jdk} $(SHARED_COMPONENTS) $@.new/
	rm -f $@.new/samples/$(notdir $(LONG_CLIP))
	: "Only make lint needs cfn-lint with its SymPy, and only an embedded Python needs libpython."
	rm -r $@.new/moto/lib/*/site-packages/{cfnlint,mpmath,sympy} $@.new/python/lib/libpython*
	ln $C/bin/versitygw $@.new/bin/
	ln $(JAVA_JARS) $@.new/java/
	: "Without a home, a virtual environment takes the Python to which it links."
	sed -i '/^home = /d' $@.new/{moto,spark}/pyvenv.cfg
	for environment in $@.new/{moto,spark}; do \
		ln -sf ../../python/bin/python3 $$environment/bin/python; done
	: "The package may be unpacked where its user cannot write."
	$@.new/python/bin/python3 -W ignore -m compileall -f -qq -j 0 -s $@.new \
		$@.new/{moto/lib,python/lib/python$(PYTHON_VERSION),spark/packages}
	: "Java accepts an archive whose jars have all moved together, if they keep their times."
	for name in $(JAVA_SERVICES); do \
		$(call archive-classes,$@.new/jdk/bin/java,$(CURDIR)/$@.new/java/$$name.jar,$(strip \
			$C/java/$$name.classes),$@.new/java/$$name.jsa); \
	done
	$(finish)
