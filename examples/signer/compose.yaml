# The signer and its sidecar on dstack. Fill in each REPLACE placeholder; docs/sidecar.md is the guide.
# Both listen on the CVM's loopback. Add the service that requests signatures here, also with `network_mode: host`.
services:
  signer:
    image: "REPLACE-WITH-THE-REGISTRY/signer@sha256:REPLACE-WITH-THE-DIGEST"
    restart: always
    init: true
    network_mode: host
    depends_on: [sidecar]
    volumes:
      - /var/run/dstack.sock:/var/run/dstack.sock
  sidecar:
    image: "REPLACE-WITH-THE-REGISTRY/synod@sha256:REPLACE-WITH-THE-DIGEST"
    restart: always
    network_mode: host
    # The image's health check is for a node.
    healthcheck: { disable: true }
    # Everything that decides trust is a literal, so it is measured.
    entrypoint:
      - /synod
      - sidecar
      - --chain-id=REPLACE-WITH-THE-CHAIN-ID
      - --contract=REPLACE-WITH-THE-CONTRACT-ADDRESS
      - --policy=/policy.toml
      - --rpc-hosts=REPLACE-WITH-THE-HOSTS-OF-YOUR-ENDPOINTS
      - --max-cold-starts=REPLACE-WITH-THE-COLD-STARTS-IN-STATUS
    environment:
      SYNOD_SIDECAR_NODES: "${SYNOD_SIDECAR_NODES:?https:// URLs of the nodes, separated by commas}"
      SYNOD_SIDECAR_RPC: "${SYNOD_SIDECAR_RPC:?https:// RPC endpoints of the chain, separated by commas}"
    configs:
      - { source: policy, target: /policy.toml }
    volumes:
      - /var/run/dstack.sock:/var/run/dstack.sock
configs:
  policy:
    content: |
      REPLACE-WITH-THE-FOLLOW-TOML-OF-THE-CLUSTER
