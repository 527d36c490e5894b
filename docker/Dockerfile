# The build context is the repository's root. See docs/containers.md.
#
# Older builders build every stage up to their target, so the stage that needs no registry comes first. On their way to
# `source` they pass it with another BASE and without a binary, which the pattern in its COPY allows.

ARG BASE=quorate-base:bookworm
ARG RUST=rust:1-bookworm
ARG DEBIAN=debian:bookworm-slim

# The image of docker/make-base, and the binary of the host's build.
FROM ${BASE} AS offline
COPY packages/scripts/make-users /usr/local/bin/
RUN make-users --image
COPY docker/entrypoint target/release/quorat[e] /usr/local/bin/
ENV QUORATE_CONFIG=/var/lib/quorate/config/node.toml QUORATE_DATA_DIR=/var/lib/quorate/data
ENTRYPOINT ["entrypoint"]

FROM ${RUST} AS build
WORKDIR /src
COPY . .
RUN cargo build --release --locked --package quorate && install -s target/release/quorate /quorate

# Everything from registries and sources.
FROM ${DEBIAN} AS source
RUN mkdir -p /etc/postgresql-common \
    && echo 'create_main_cluster = false' >/etc/postgresql-common/createcluster.conf \
    && apt-get update \
    && DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends ca-certificates postgresql-15 \
    && rm -rf /var/lib/apt/lists/*
COPY docker/entrypoint packages/scripts/make-users /usr/local/bin/
RUN make-users --image
COPY --from=build /quorate /usr/local/bin/
ENV QUORATE_CONFIG=/var/lib/quorate/config/node.toml QUORATE_DATA_DIR=/var/lib/quorate/data LANG=C.UTF-8
ENTRYPOINT ["entrypoint"]
