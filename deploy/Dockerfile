# Image with a single static binary: docker build -f deploy/Dockerfile -t flotilla:0.8.0 .
#
# Linked statically. It uses glibc, not musl, like the binaries measured in docs/reference/benchmarks.md.
# Do not run it outside the image: a static glibc crashes on a module in /etc/nsswitch.conf.

FROM rust:1.100-bookworm AS build
SHELL ["/bin/bash", "-euo", "pipefail", "-c"]
# Git commit for the metric flotilla_build_info. Set it with:
#   --build-arg FLOTILLA_COMMIT="$(git rev-parse HEAD)"
ARG FLOTILLA_COMMIT
# hadolint ignore=DL3008
RUN apt-get update && apt-get install --yes --no-install-recommends cmake \
    && rm -rf /var/lib/apt/lists/*
WORKDIR /src
COPY . .
RUN --mount=type=cache,target=/usr/local/cargo/registry \
    --mount=type=cache,target=/src/target \
    target="$(rustc -vV | sed -n 's/^host: //p')" \
    && RUSTFLAGS="-C target-feature=+crt-static" cargo build --release \
        --locked --bin flotilla --features flotilla/kafka-static --target "$target" \
    && mkdir -p /image/usr/bin /image/var/lib/flotilla \
    && cp --parents /etc/ssl/certs/ca-certificates.crt /usr/share/doc/ca-certificates/copyright /image \
    && cp --parents /usr/share/doc/libc6/copyright /usr/share/common-licenses/LGPL-2.1 /image \
    && cp "target/$target/release/flotilla" /image/usr/bin/

FROM scratch
LABEL org.opencontainers.image.title="Flotilla" \
      org.opencontainers.image.description="A clustered MQTT broker whose acknowledgements are true" \
      org.opencontainers.image.licenses="Apache-2.0"
COPY --from=build --chown=65532:65532 /image/ /
ENV PATH=/usr/bin \
    FLOTILLA__NODE__DATA_DIR=/var/lib/flotilla
USER 65532:65532
VOLUME /var/lib/flotilla
# MQTT, MQTT over TLS, MQTT over WebSocket, admin, other nodes. The configuration decides which are
# in use.
EXPOSE 1883 8883 8083 9100 7883
# SIGTERM starts an orderly shutdown. Set a stop timeout above node.stop_timeout.
STOPSIGNAL SIGTERM
# For Docker and Podman. Kubernetes uses its own probes.
HEALTHCHECK --interval=10s --timeout=5s --start-period=1m CMD ["/usr/bin/flotilla", "health"]
ENTRYPOINT ["/usr/bin/flotilla"]
CMD ["start"]
