# Rules for the root file system that machines boot, and for the images of their pods.
# `ami/install` adds the files of this clone. Nothing here mounts or needs a loop device.

.PHONY: machine-image
machine-image: $(if $(CONDA),build/image build/containers.tar)

# mmdebstrap checks the signatures of Debian's archive.
debian = mmdebstrap --mode=root --skip=chroot/mount --aptopt='Apt::Install-Recommends "false"' \
	$(foreach directory,doc locale man,--dpkgopt='path-exclude=/usr/share/$(directory)/*')
PACKAGES := $(shell grep -v '^\#' ami/packages | paste -sd,)
CONTAINER_PACKAGES := base-files,ca-certificates,dash,libc6
VP := /usr/lib/vp
# Java finds its libraries through /proc. This variable lets it run where that is not mounted.
JAVA_LIBRARIES := LD_LIBRARY_PATH=/usr/lib/jvm/java-25-openjdk-$$(dpkg --print-architecture)/lib

# Once a day, asks Debian for the versions. Without an answer, the last list stays.
build/checked/%: ami/packages
	mkdir -p $(@D)
	if $(debian) --variant=minbase --include=$(PACKAGES),redis-tools,catatonit --simulate \
		--verbose trixie /dev/null >$@.log 2>&1; \
	then sed -n 's/^Inst \([^ ]*\) (\([^ ]*\).*/\1 \2/p' $@.log | sort -u >$(@D)/newest; \
	else grep '^[EW]:' $@.log; [ $(@D)/newest -nt $< ]; echo "set-up: no updates from Debian"; fi
	mv $@.log $@
build/debian-versions: build/checked/$(shell date +%F)
	cmp -s $(<D)/newest $@ || cp $(<D)/newest $@

# Java's package needs the directory of its manual pages. It also asks `mountpoint` for /proc.
build/debian: build/debian-versions
	$(begin)
	$(JAVA_LIBRARIES) $(debian) --quiet --variant=minbase --include=$(PACKAGES) \
		--essential-hook='mkdir -p "$$1/usr/share/man/man1"' \
		--essential-hook='ln -s ../bin/true "$$1/usr/sbin/mountpoint"' trixie $@.new
	rm $@.new/usr/sbin/mountpoint
	$(finish)

$C/kubernetes: $(PINS)/conda/kubernetes.txt
	$(begin); $(conda); $(finish)

# Hard links, not copies: the files are large, and nothing changes them.
build/image: build/debian $(JAVA_JARS) $(JAVA_JARS:.jar=.classes) $C/kubernetes \
		$C/conda-python $C/bin/flanneld ami/image.mk
	$(begin)
	cp --archive --link build/debian $@.new
	mkdir -p $@.new$(VP)/components/{java,spark}
	cp --archive --link $C/{zookeeper,kafka} $@.new$(VP)/components/
	cp --archive --link $C/spark/{packages,home,jars} $@.new$(VP)/components/spark/
	cp --archive --link $C/java/*.{jar,classes} $@.new$(VP)/components/java/
	for stem in $(JAVA_SERVICES:%=$(VP)/components/java/%); do \
		$(call archive-classes,$(JAVA_LIBRARIES) chroot $@.new \
			java,$$stem.jar,$$stem.classes,$$stem.jsa); \
	done
	: "Debian's Python is older. This one is copied, because the steps below write to it."
	cp --archive $C/conda-python $@.new$(VP)/components/python
	rm -rf $@.new$(VP)/components/python/{bin/pip*,include,lib/python*/site-packages/pip*}
	ln -s $(VP)/components/python/bin/python{3,$(PYTHON_VERSION)} $@.new/usr/local/bin/
	chroot $@.new python3 -m venv --without-pip $(VP)/components/spark
	$(call python,$@.new$(VP)/components/spark)
	chroot $@.new python3 -W ignore -m compileall -q \
		$(VP)/components/{spark/packages,python/lib/python$(PYTHON_VERSION)}
	chmod --recursive go=u-w $@.new$(VP)
	ln $C/kubernetes/bin/kube{-apiserver,-controller-manager,-proxy,-scheduler,ctl,let} \
		$C/bin/flanneld $@.new/usr/local/bin/
	: "Debian's containerd brings an older runc. This directory is earlier in PATH."
	ln $C/kubernetes/bin/runc $@.new/usr/local/sbin/
	cat build/debian-versions $(PINS)/conda/{kubernetes,python}.txt $(PINS)/go/*.pin \
		>$@.new$(VP)/versions
	: "Each machine writes its own at its first boot."
	cd $@.new/etc && rm -f hostname machine-id resolv.conf && touch machine-id resolv.conf
	: "Debian gives these directories to polkit's user, which only needs to read them."
	install --directory --owner=root --mode=755 $@.new/{etc,usr/share}/polkit-1/rules.d
	systemctl --quiet --root=$@.new mask containerd.service etcd.service \
		{apt-daily,apt-daily-upgrade,dpkg-db-backup,fstrim}.timer
	$(finish)

# The Debian files of a container: the package in the target's name, and what it needs.
# dpkg has no record of extracted packages, so they are listed where scanners look for them.
build/container-with-%: build/debian-versions ami/image.mk
	$(begin)
	$(debian) --quiet --variant=extract --include=$(CONTAINER_PACKAGES),$* \
		--extract-hook='cp -r "$$1/var/cache/apt/archives" "$$1/debs"' trixie $@.new
	mkdir -p $@.new/var/lib/dpkg/status.d
	for deb in $@.new/debs/*.deb; do \
		dpkg-deb --field "$$deb" >"$@.new/var/lib/dpkg/status.d/$$(basename "$${deb%_*_*}")"; done
	rm -rf $@.new/{debs,dev/*,var/cache,var/lib/apt,usr/share/{doc,locale,man}}
	cat $@.new/usr/share/ca-certificates/*/*.crt >$@.new/etc/ssl/certs/ca-certificates.crt
	$(finish)

# $(call insert,IMAGE,FROM,TO): adds a layer. The paths are those that the roles name.
insert = umoci insert --image $@.new:localhost/vp/$(1):1 $(2) $(3)
build/containers.tar: $(addprefix build/container-with-,catatonit redis-tools) $C/bin/coredns \
		$(addprefix $C/,node web redis) ami/image.mk
	$(begin)
	umoci init --layout $@.new
	for name in pause coredns redis web; do umoci new --image $@.new:localhost/vp/$$name:1; done
	$(call insert,pause,build/container-with-catatonit/usr/bin/catatonit,/pause)
	umoci config --image $@.new:localhost/vp/pause:1 --config.user 65535:65535 \
		--config.entrypoint /pause --config.cmd -P
	$(call insert,coredns,build/container-with-catatonit,/)
	$(call insert,coredns,$C/bin/coredns,/coredns)
	$(call insert,redis,build/container-with-redis-tools,/)
	$(call insert,redis,$C/redis,$(VP)/components/redis)
	$(call insert,web,build/container-with-catatonit,/)
	cp --archive --link $C/node $@.new/node
	rm -r $@.new/node/{bin/np?,include,lib/node_modules,share}
	$(call insert,web,$@.new/node,$(VP)/components/node)
	$(call insert,web,$C/web,$(VP)/components/web)
	rm -r $@.new/node; umoci gc --layout $@.new
	rm -f $@; tar --create --file $@ --directory $@.new .; rm -r $@.new
