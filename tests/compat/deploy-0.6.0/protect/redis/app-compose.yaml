# Written by `synod compose protect`. Change its input, and run it again.
services:
  redis:
    image: redis:8.2.2@sha256:4521b581dbddea6e7d81f8fe95ede93f5648aaa66a9dacd581611bf6fe7527bd
    entrypoint:
      - /synod-guard/synod-0000000000000000
      - guard
      - --replicate
      - --resume-after-cold-start
      - --chain-id=8453
      - --contract=0x1111111111111111111111111111111111111111
      - --counter=redis
      - --dir=/data
      - --health=0.0.0.0:9180
      - --max-cold-starts=0
      - --min-key-epoch=v0
      - --owner=0xf39Fd6e51aad88F6F4ce6aB8827279cffFb92266
      - --rpc-hosts=rpc1.example,rpc2.example,rpc3.example
      - --variables-hashes=bcf920689c0f3281b0bf8b1078b8246d3c475252f2fb81506d26b3b1eb0dc6c4
      - |
        --policy=text:
        # The policy of an imaginary cluster. `synod deploy` writes yours.
        contract_delay_s = 86400
        follow_from_block = 1000
        app_ids = ["0x1111111111111111111111111111111111111111"]
      - "--"
      - docker-entrypoint.sh
    user: "0:0"
    volumes:
      - data:/data
      - synod-guard:/synod-guard:ro
      - /var/run/dstack.sock:/var/run/dstack.sock
    hostname: redis
    environment:
      SYNOD_GUARD_NODES: "${SYNOD_GUARD_NODES:-https://node1.example:443,https://node2.example:443,https://node3.example:443}"
      SYNOD_GUARD_RPC: "${SYNOD_GUARD_RPC:?URLs, separated by commas}"
      SYNOD_GUARD_APPROVAL: null
      SYNOD_GUARD_RESTORE: null
      SYNOD_VARIABLES_SECRET: null
    command: "redis-server --appendonly yes --appendfsync always --save \"\""
    cap_add:
      - SYS_ADMIN
    devices:
      - /dev/fuse
    security_opt:
      - apparmor:unconfined
    healthcheck:
      test:
        - CMD
        - /synod-guard/synod-0000000000000000
        - guard
        - health
        - "127.0.0.1:9180"
    ports:
      - "9180:9180"
    depends_on:
      synod-guard:
        condition: service_completed_successfully
    restart: always
    stop_grace_period: "60s"
  synod-guard:
    image: registry.example/synod@sha256:0000000000000000000000000000000000000000000000000000000000000000
    entrypoint:
      - /synod
      - guard
      - install
      - /synod-guard/synod-0000000000000000
    volumes:
      - synod-guard:/synod-guard
    user: "0:0"
    network_mode: none
    read_only: true
    cap_drop:
      - ALL
    healthcheck:
      disable: true
volumes:
  data: null
  synod-guard: null
