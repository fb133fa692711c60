# Written by `synod compose protect`. Change its input, and run it again.
services:
  signer:
    image: registry.example/signer@sha256:0000000000000000000000000000000000000000000000000000000000000000
    restart: always
    init: true
    network_mode: host
    volumes:
      - /var/run/dstack.sock:/var/run/dstack.sock
    depends_on:
      synod-sidecar:
        condition: service_started
  synod-sidecar:
    image: registry.example/synod@sha256:0000000000000000000000000000000000000000000000000000000000000000
    environment:
      SYNOD_SIDECAR_NODES: "${SYNOD_SIDECAR_NODES:-https://node1.example:443,https://node2.example:443,https://node3.example:443}"
      SYNOD_SIDECAR_RPC: "${SYNOD_SIDECAR_RPC:?URLs, separated by commas}"
      SYNOD_VARIABLES_SECRET: null
    entrypoint:
      - /synod
      - sidecar
      - --chain-id=8453
      - --contract=0x1111111111111111111111111111111111111111
      - --max-cold-starts=0
      - --min-key-epoch=v0
      - --rpc-hosts=rpc1.example,rpc2.example,rpc3.example
      - --variables-hashes=4eba0505ab47592646f041393b34f6a7d96438b419dadfc99118d452affdb56e
      - |
        --policy=text:
        # The policy of an imaginary cluster. `synod deploy` writes yours.
        contract_delay_s = 86400
        follow_from_block = 1000
        app_ids = ["0x1111111111111111111111111111111111111111"]
    volumes:
      - /var/run/dstack.sock:/var/run/dstack.sock
    network_mode: host
    read_only: true
    cap_drop:
      - ALL
    healthcheck:
      disable: true
    restart: always
