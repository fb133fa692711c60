# The measured image, which holds only a static binary and an empty data folder. Rebuilding a commit should give the
# same binary (docs/cluster/auditor.md, "Audit the code"):
#   docker build --build-arg SOURCE_DATE_EPOCH=$(git log -1 --format=%ct) --build-arg REVISION=$(git rev-parse HEAD) -t synod .
# RUST_IMAGE needs Rust 1.100, a C compiler and glibc 2.36 or later. It is pinned by digest, because a tag can move.
ARG RUST_IMAGE=docker.io/library/rust:1.100-slim-bookworm@sha256:7c7d4eb4d05b7781187a327809466cfddf29753f6defdc3d19a0e291951b7a37

FROM --platform=linux/amd64 ${RUST_IMAGE} AS build
ARG RUST_IMAGE
RUN case "$RUST_IMAGE" in *@sha256:*) ;; *) echo "RUST_IMAGE: expected name@sha256:digest, found '$RUST_IMAGE'" >&2; exit 1 ;; esac
WORKDIR /build
COPY . .
# Link glibc statically, so that DNS lookups need no shared library, and keep the builder's paths out of the binary.
ENV RUSTFLAGS="-C target-feature=+crt-static --remap-path-prefix=/build=synod --remap-path-prefix=/usr/local/cargo=cargo"
# Packed relocations save 0.7 MB, and smaller tables in libsecp256k1 save 1 MB.
ENV RUSTFLAGS="$RUSTFLAGS -C link-arg=-Wl,-z,pack-relative-relocs" CFLAGS="-UECMULT_WINDOW_SIZE -DECMULT_WINDOW_SIZE=10"
# Optional overrides of the profile. `scripts/image --quick` sets them to build a test image without optimisation.
ARG CARGO_PROFILE_DIST_LTO
ARG CARGO_PROFILE_DIST_OPT_LEVEL
ARG CARGO_PROFILE_DIST_CODEGEN_UNITS
RUN cargo build --profile dist --locked --no-default-features --features tls --target x86_64-unknown-linux-gnu --bin synod
ARG SOURCE_DATE_EPOCH=0
RUN mkdir -p /image/data && cp target/x86_64-unknown-linux-gnu/dist/synod /image/synod \
  && chown -R 65532:65532 /image/data && chmod 0700 /image/data && chmod 0555 /image/synod \
  && find /image -exec touch -d "@$SOURCE_DATE_EPOCH" {} +

FROM scratch
ARG REVISION=unknown
LABEL org.opencontainers.image.title="synod" \
  org.opencontainers.image.description="An attested cluster for confidential VMs: an etcd store, rollback-protected volumes, a counter and a ledger" \
  org.opencontainers.image.licenses="MIT OR Apache-2.0" \
  org.opencontainers.image.revision="${REVISION}"
COPY --from=build /image/ /
USER 65532:65532
ENV SYNOD_DATA_DIR=/data
VOLUME /data
STOPSIGNAL SIGTERM
HEALTHCHECK --interval=30s --timeout=5s --start-period=60s CMD ["/synod", "health"]
ENTRYPOINT ["/synod", "node"]
