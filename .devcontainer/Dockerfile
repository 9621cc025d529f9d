# Debian, for computers with another system (docs/start/computers.md). make installs all else.

FROM debian:bookworm-slim
RUN apt-get update -qq && DEBIAN_FRONTEND=noninteractive apt-get install -qq \
    --no-install-recommends ca-certificates git make sudo >/dev/null && \
    rm -r /var/lib/apt/lists/*
RUN useradd --create-home --uid 1000 --shell /bin/bash developer && \
    echo 'developer ALL=NOPASSWD: ALL' >/etc/sudoers.d/developer
ENV LANG=C.UTF-8
USER developer
CMD ["bash"]
