# Builds everything that a deployment on AWS needs, and deploys it (docs/operating/aws.md).
#
#   docker build -t vp .
#   docker run -it -v "$PWD:/deploy" vp

FROM golang:1.26.8-bookworm AS go
FROM mambaorg/micromamba:2.9.0 AS micromamba

FROM rust:1.95.0-slim-bookworm AS build
WORKDIR /source
ARG BUILDARCH
COPY dev/setup/host dev/setup/
RUN dev/setup/host check-builder "$BUILDARCH"
COPY --from=go /usr/local/go /usr/local/go
COPY --from=micromamba /bin/micromamba /usr/local/bin/
ENV PATH=$PATH:/usr/local/go/bin
RUN apt-get update -qq && DEBIAN_FRONTEND=noninteractive apt-get install -qq \
    --no-install-recommends make rsync >/dev/null
COPY dev/setup/prerequisites dev/setup/versions.sh dev/setup/
RUN dev/setup/prerequisites region machines release
# With these caches, the build of another version makes only what has changed. rsync gives a new
# time to each file with another content, so this also holds for an older version.
RUN --mount=type=bind,target=/context \
    --mount=type=cache,target=/source,sharing=locked \
    --mount=type=cache,target=/root \
    --mount=type=cache,target=/usr/local/cargo/registry \
    rsync --recursive --links --perms --checksum --delete \
    --exclude=/build --exclude=/target --exclude=node_modules /context/ ./ && \
    make release && mkdir /release /binaries && cd build/release && \
    cp --recursive apply-version disk.img ingest.zip publish.zip sample.mp4 recipes /release/ && \
    cp bin/vpctl root/usr/local/bin/kubectl /binaries/ && cp --recursive archive /

# `docker build --target archive --output DIR .` exports the binaries that a release offers.
FROM scratch AS archive
COPY --from=build /archive /

FROM debian:bookworm-slim
RUN apt-get update -qq && DEBIAN_FRONTEND=noninteractive apt-get install -qq \
    --no-install-recommends ca-certificates openssh-client python3-venv >/dev/null && \
    rm -r /var/lib/apt/lists
COPY --from=build /release /usr/lib/vp/release
COPY --from=build /binaries /usr/local/bin
ENV VP_RELEASE=/usr/lib/vp/release SHELL=/bin/bash LANG=C.UTF-8
WORKDIR /deploy
CMD ["vpctl", "cloud", "up"]
