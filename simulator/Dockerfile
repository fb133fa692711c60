# The local chain and simulator for the nodes in compose.yaml. These images are never measured or deployed.
ARG RUST_IMAGE=rust:1.100-slim-bookworm@sha256:7c7d4eb4d05b7781187a327809466cfddf29753f6defdc3d19a0e291951b7a37
ARG NODE_IMAGE=node:26-bookworm-slim@sha256:5df79989ed685e09f0a98019db4cebfb22fb9df1a53c0161664a011f7ff6b0f1

# anvil, at the version pinned in contracts/package-lock.json
FROM --platform=linux/amd64 ${NODE_IMAGE} AS chain
COPY contracts/package.json contracts/package-lock.json contracts/.npmrc /anvil/contracts/
COPY contracts/tools/anvil /anvil/contracts/tools/anvil
ENV XDG_CACHE_HOME=/anvil/cache
RUN ln -s "$(/anvil/contracts/tools/anvil --fetch)" /usr/local/bin/anvil && install -d -o 65532 -g 65532 /state
USER 65532:65532
VOLUME /state
STOPSIGNAL SIGINT
ENTRYPOINT ["anvil"]

# Runs `synod up --no-nodes`, which provides the simulator, the contract and its owners.
FROM --platform=linux/amd64 ${RUST_IMAGE} AS build
WORKDIR /build
COPY . .
ENV RUSTFLAGS="-C target-feature=+crt-static"
RUN cargo build --release --locked --no-default-features --features demo,tls --target x86_64-unknown-linux-gnu --bin synod
RUN mkdir -p /image/world /image/tmp && cp target/x86_64-unknown-linux-gnu/release/synod /image/synod \
  && chown 65532:65532 /image/world /image/tmp && chmod 0700 /image/world /image/tmp

FROM scratch AS simulator
COPY --from=build /image/ /
USER 65532:65532
VOLUME /world
ENTRYPOINT ["/synod"]
