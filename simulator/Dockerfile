# The local chain and simulator for the nodes in compose.yaml. These images are never measured or deployed.
ARG RUST_IMAGE=rust:1.95-slim-bookworm@sha256:d7482085ff5b415f84dba5647ae71606650bdef00db7aeb69f4b3d170c3e4082
ARG NODE_IMAGE=node:22.22-bookworm-slim@sha256:e21fc383b50d5347dc7a9f1cae45b8f4e2f0d39f7ade28e4eef7d2934522b752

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
