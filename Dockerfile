# To build VaultDB from source: docker build .
#
# To use an existing binary instead, set the build arguments BUILD_IMAGE=debian:bookworm-slim and PREBUILT=<path in the build
# context>, as scripts/dist.sh does. This is an `if` instead of a separate stage because Docker's legacy builder runs
# every stage.

# The version is that of rust-toolchain.toml.
ARG BUILD_IMAGE=rust:1.100.1-bookworm

# The workspace without its code. Docker keeps the layer of the compiled dependencies while this stage has the same result.
# A cache mount would need BuildKit, and Cargo would trust the times of files from another checkout.
FROM ${BUILD_IMAGE} AS skeleton
ARG PREBUILT=
WORKDIR /src
COPY . .
RUN mkdir /skeleton && if [ -z "$PREBUILT" ]; then scripts/workspace-skeleton.sh /skeleton; fi

FROM ${BUILD_IMAGE} AS build
ARG PREBUILT=
# bindgen needs libclang. The Rust image already has g++ and make.
RUN if [ -z "$PREBUILT" ]; then \
        apt-get update && \
        apt-get install -y --no-install-recommends clang libclang-dev && \
        rm -rf /var/lib/apt/lists/*; \
    fi
# `thin` builds sooner, and `pgo` runs faster: see docs/internals/builds.md.
ARG PROFILE=release
# The certificates that an https endpoint of --backup-to is checked against: a path in the build context. By default those of the
# build image, if it has any.
ARG AUTHORITIES=
WORKDIR /src
COPY --from=skeleton /skeleton/ ./
RUN if [ -z "$PREBUILT" ]; then \
        if [ "$PROFILE" = pgo ]; then PROFILE=release; fi && \
        cargo build --profile "$PROFILE" --locked --bin vaultdb; \
    fi
COPY . .
# The empty crates are newer than the real sources, so Cargo would take them for up to date. `cargo clean --workspace` would also
# remove dependencies that are named like one of our tests, such as `http`.
RUN find . -path ./target -prune -o -name '*.rs' -exec touch {} + && \
    if [ -z "$PREBUILT" ] && [ "$PROFILE" = pgo ]; then \
        rustup component add llvm-tools && scripts/build-pgo.sh && PREBUILT=target/pgo/vaultdb; \
    elif [ -z "$PREBUILT" ]; then \
        cargo build --profile "$PROFILE" --locked --bin vaultdb && PREBUILT="target/$PROFILE/vaultdb"; \
    fi && \
    install -D -m 0755 "$PREBUILT" /out/vaultdb && \
    own=/etc/ssl/certs/ca-certificates.crt && { [ -e "$own" ] || own=/dev/null; } && \
    install -m 0644 "${AUTHORITIES:-$own}" /out/ca-certificates.crt

FROM debian:bookworm-slim AS runtime
# A numeric user id lets Kubernetes verify that the container does not run as root. A new volume at /archive, for --backup-to, takes
# its owner from this directory.
RUN install -d -o 10001 -g 10001 -m 0700 /data /archive
COPY --from=build /out/ca-certificates.crt /etc/ssl/certs/
COPY --from=build /out/vaultdb /usr/local/bin/vaultdb
USER 10001:10001
# Also tells `vaultdb probe` whether the node uses TLS.
ENV VAULTDB_DATA_DIR=/data
VOLUME /data
EXPOSE 2379 11000 12000
HEALTHCHECK --interval=5s --timeout=3s --start-period=10s --retries=3 CMD ["vaultdb", "probe"]
ENTRYPOINT ["vaultdb"]
