# fencegate in a small image, without the demo. The program is statically linked, so it also runs if it is copied into
# another image. `.ci/image` builds and tests this file.
#
#   docker build -t fencegate:local .
#   docker run --restart unless-stopped -p 8080:8080 -v marks:/var/lib/fencegate \
#       -v ./fence.yaml:/etc/fencegate/fencegate.yaml:ro fencegate:local
#
# In fence.yaml, set `store.path` to /var/lib/fencegate/marks, so that the marks are in the volume, and the listener's
# `bind` to "0.0.0.0:8080", so that clients outside the container can connect.

FROM rust:1.100.1-slim-bookworm AS build
WORKDIR /src
# Cargo needs the benches and one test, because Cargo.toml names them. It builds none of them.
COPY Cargo.toml Cargo.lock build.rs ./
COPY .cargo .cargo
COPY benches benches
COPY packaging/without-protoc packaging/without-protoc
COPY tests/harness/skippable tests/harness/skippable
COPY tests/models/main.rs tests/models/
COPY src src
# For `fencegate --version`: --build-arg FENCEGATE_COMMIT=$(git rev-parse --short=12 HEAD)
ARG FENCEGATE_COMMIT
# Cargo goes by the times of files, so without `touch` it could take the cached build of another checkout.
# Without --target, the flag would also apply to procedural macros, which can't be linked statically.
RUN --mount=type=cache,target=/usr/local/cargo/registry \
    --mount=type=cache,target=/src/target \
    touch build.rs src/lib.rs src/main.rs \
    && RUSTFLAGS='-C target-feature=+crt-static' \
        cargo build --profile dist --locked --no-default-features --target host-tuple \
    && cp "target/$(rustc --print host-tuple)/dist/fencegate" /usr/local/bin/fencegate

FROM debian:12.12-slim
# Certificate authorities, for a store with https:// and without ca_file.
RUN apt-get update \
    && apt-get install -y --no-install-recommends ca-certificates \
    && rm -rf /var/lib/apt/lists/*
# USER below has a number, because Kubernetes (runAsNonRoot) can't check a name.
RUN groupadd --gid 10001 fencegate \
    && useradd --uid 10001 --gid 10001 --no-create-home --home-dir /var/lib/fencegate --shell /usr/sbin/nologin fencegate \
    && install -d -o fencegate -g fencegate -m 0750 /var/lib/fencegate
COPY --from=build /usr/local/bin/fencegate /usr/local/bin/fencegate
USER 10001:10001
WORKDIR /var/lib/fencegate
# A stop waits for writes in flight. So `docker stop --time` must be longer than drain_delay and shutdown_timeout
# together.
STOPSIGNAL SIGTERM
# Checks that the gate is alive, not that it is ready: a gate that stands by isn't ready, but must not be restarted.
# It asks the gate that was started with this file, so an edit that the gate has refused doesn't matter.
HEALTHCHECK --interval=5s --timeout=6s --start-period=5s --retries=3 \
    CMD ["fencegate", "health", "-c", "/etc/fencegate/fencegate.yaml"]
ENTRYPOINT ["fencegate"]
CMD ["serve", "-c", "/etc/fencegate/fencegate.yaml"]
