# Rules for what `vpctl cloud up` deploys. The Dockerfile runs them.

R := build/release
RELEASE_BINARIES := $(filter-out vp-localcloud,$(BINARIES))

release: ## as root: optimised binaries, their disk and Lambda zips, in build/release
	@[ "$$(id -u)" = 0 ] || { echo "make release needs root."; exit 1; }
	$(call set-up,region machines kubernetes release,$(IMAGE_STEP) \
		$(call step,Compiling ffprobe for Lambda,build/ffmpeg $C/samples))
	$(CARGO) build --release $(WORKSPACE) $(RELEASE_FEATURES) \
		$(addprefix --bin ,$(RELEASE_BINARIES))
	rm -rf $R && mkdir -p $R/bin
	cd "$(CARGO_TARGET_DIR)/release" && install $(RELEASE_BINARIES) "$(CURDIR)/$R/bin/"
	dev/setup/trim-sdk refuse $R/bin/*
	cp --archive --link build/image $R/root
	ami/install $R/root $R/bin
	ami/verify $R/root
	ami/disk/build $R/root $R/disk.img
	deploy/release/lambda $R/ingest.zip $R/bin/vp-ingest build/ffmpeg/bin
	deploy/release/lambda $R/publish.zip $R/bin/vp-publish
	$R/bin/vp-coordinator apply-version >$R/apply-version
	cp $C/samples/clip-10s.mp4 $R/sample.mp4
	cp --recursive pipeline/recipes $R/

# For the Lambda `ingest`, which only probes. Debian's ffprobe with its libraries is too large
# for Lambda. This is the source of the image's ffmpeg, so both see the same streams and times.
FFMPEG_OPTIONS := --disable-{autodetect,debug,devices,doc,hwaccels,network,x86asm} \
	--disable-{encoders,filters,muxers,protocols} --enable-zlib --enable-protocol=file,pipe \
	--disable-ffmpeg --optflags=-O1 --extra-ldflags=-static
apt-here = apt-get -qq -o Dir::Etc::SourceList="$$PWD/sources.list" -o Dir::Etc::SourceParts=- \
	-o Dir::State::Lists="$$PWD/lists" -o Dir::Cache="$$PWD" -o APT::Sandbox::User=root
build/ffmpeg: build/debian deploy/release/release.mk
	$(begin); mkdir -p $@.new/{bin,source/lists/partial}
	sed 's/^deb /deb-src /' $</etc/apt/sources.list >$@.new/source/sources.list
	cd $@.new/source && $(apt-here) update && $(apt-here) source ffmpeg >/dev/null
	cd $@.new/source/ffmpeg-*/ && ./configure $(FFMPEG_OPTIONS) >/dev/null && \
		{ MAKEFLAGS= make --jobs=$$(nproc) ffprobe &>log || { tail log; false; }; } && \
		mv ffprobe ../../bin/
	rm -r $@.new/source; $(finish)
