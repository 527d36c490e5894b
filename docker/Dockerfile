# The build context is the repository's root. See docs/containers.md.
#
# Older builders build every stage up to their target, so the stage that needs no registry comes first. On their way to
# the others they pass it with another BASE and without a binary, which the pattern in its COPY allows.

ARG BASE=quorate-base:bookworm
ARG RUST=rust:1.100-bookworm
ARG DEBIAN=debian:bookworm-slim

# The image of docker/make-base or of the next stage, and the binary of the host's build.
FROM ${BASE} AS offline
COPY packages/scripts/make-users /usr/local/bin/
RUN make-users --image
COPY docker/entrypoint target/release/quorat[e] /usr/local/bin/
ENV QUORATE_CONFIG=/var/lib/quorate/config/node.toml QUORATE_DATA_DIR=/var/lib/quorate/data
ENTRYPOINT ["entrypoint"]

# Debian with PostgreSQL. New databases get the newest major; 15 is for the volumes of earlier images.
FROM ${DEBIAN} AS postgres
ARG MAJORS=18,15
ARG EXTENSIONS=pgvector,postgis-3,cron,partman,pgaudit,wal2json
ARG APT_SOURCE=
ENV LANG=C.UTF-8
COPY docker/install-postgres /usr/local/bin/
RUN install-postgres "$MAJORS" "$EXTENSIONS" "$APT_SOURCE"

FROM ${RUST} AS build
WORKDIR /src
COPY . .
RUN cargo build --release --locked --package quorate && install -s target/release/quorate /quorate

# Everything from registries and sources.
FROM postgres AS source
COPY docker/entrypoint packages/scripts/make-users /usr/local/bin/
RUN make-users --image
COPY --from=build /quorate /usr/local/bin/
ENV QUORATE_CONFIG=/var/lib/quorate/config/node.toml QUORATE_DATA_DIR=/var/lib/quorate/data
ENTRYPOINT ["entrypoint"]
