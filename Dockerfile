# Builds everything that a deployment on AWS needs, and deploys it (docs/operating/aws.md).
#
#   docker build -t vp .
#   docker run -it -v "$PWD:/deploy" vp

FROM golang:1.27.5-bookworm AS go
FROM maven:3.10.3-eclipse-temurin-25 AS maven
FROM mambaorg/micromamba:2.9.0 AS micromamba
FROM rust:1.100.1-slim-bookworm AS rust
FROM python:3.14-slim-bookworm AS python

FROM python AS toolchains
COPY --from=go /usr/local/go /usr/local/go
COPY --from=maven /opt/java/openjdk /opt/java/openjdk
COPY --from=maven /usr/share/maven /usr/share/maven
COPY --from=micromamba /bin/micromamba /usr/local/bin/
COPY --from=rust /usr/local/cargo /usr/local/cargo
COPY --from=rust /usr/local/rustup /usr/local/rustup
ENV RUSTUP_HOME=/usr/local/rustup LANG=C.UTF-8
ENV PATH=$PATH:/usr/local/go/bin:/opt/java/openjdk/bin:/usr/share/maven/bin:/usr/local/cargo/bin

FROM toolchains AS build
WORKDIR /source
ARG BUILDARCH
COPY dev/setup/host dev/setup/
RUN dev/setup/host check-builder "$BUILDARCH"
RUN apt-get update -qq && DEBIAN_FRONTEND=noninteractive apt-get install -qq \
    --no-install-recommends make rsync >/dev/null
COPY dev/setup/prerequisites dev/setup/versions.sh dev/setup/
RUN dev/setup/prerequisites region machines release
# With these caches, the build of another version makes only what has changed. rsync gives a new
# time to each file with another content, so this also holds for an older version.
RUN --mount=type=bind,target=/context \
    --mount=type=cache,target=/source,sharing=locked \
    --mount=type=cache,target=/root \
    rsync --recursive --links --perms --checksum --delete \
    --exclude=/build --exclude=/target --exclude=node_modules /context/ ./ && \
    make release && mkdir /release /binaries && cd build/release && \
    cp --recursive apply-version disk.img ingest.zip publish.zip sample.mp4 recipes /release/ && \
    cp bin/vpctl root/usr/local/bin/kubectl /binaries/

# For computers without Debian or the toolchains (docs/start/computers.md). make installs all else.
FROM toolchains AS dev
RUN apt-get update -qq && DEBIAN_FRONTEND=noninteractive apt-get install -qq \
    --no-install-recommends git make sudo >/dev/null && \
    rm -r /var/lib/apt/lists/*
RUN useradd --create-home --uid 1000 --shell /bin/bash developer && \
    printf '%s\n' 'Defaults !secure_path, env_keep += RUSTUP_HOME' \
    'developer ALL=NOPASSWD: ALL' >/etc/sudoers.d/developer && \
    chown developer /usr/local/rustup
USER developer
CMD ["bash"]

FROM python
RUN apt-get update -qq && DEBIAN_FRONTEND=noninteractive apt-get install -qq \
    --no-install-recommends openssh-client >/dev/null && \
    rm -r /var/lib/apt/lists
COPY --from=build /release /usr/lib/vp/release
COPY --from=build /binaries /usr/local/bin
ENV VP_RELEASE=/usr/lib/vp/release SHELL=/bin/bash LANG=C.UTF-8
WORKDIR /deploy
CMD ["vpctl", "cloud", "up"]
