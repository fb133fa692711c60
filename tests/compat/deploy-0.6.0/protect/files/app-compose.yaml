# Written by `synod compose protect`. Change its input, and run it again.
services:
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
  application:
    image: docker:dind@sha256:0000000000000000000000000000000000000000000000000000000000000000
    environment:
      GREETING: null
      SYNOD_FILES_1: null
      SYNOD_FILES_2: null
      SYNOD_GUARD_NODES: "${SYNOD_GUARD_NODES:-https://node1.example:443,https://node2.example:443,https://node3.example:443}"
      SYNOD_GUARD_RPC: "${SYNOD_GUARD_RPC:?URLs, separated by commas}"
      SYNOD_GUARD_APPROVAL: null
      SYNOD_GUARD_RESTORE: null
      SYNOD_VARIABLES_SECRET: null
      DSTACK_DOCKER_USERNAME: null
      DSTACK_DOCKER_PASSWORD: null
      DSTACK_DOCKER_REGISTRY: null
    ports:
      - "9180:9180"
    volumes:
      - synod-guard:/synod-guard:ro
      - /var/run/dstack.sock:/var/run/dstack.sock
      - synod-cache:/synod/data
      - synod-engine:/var/lib/docker
    privileged: true
    user: "0:0"
    healthcheck:
      test:
        - CMD
        - /synod-guard/synod-0000000000000000
        - guard
        - health
        - "127.0.0.1:9180"
    depends_on:
      synod-guard:
        condition: service_completed_successfully
    restart: always
    stop_grace_period: "80s"
    entrypoint:
      - /synod-guard/synod-0000000000000000
      - guard
      - --replicate
      - --resume-after-cold-start
      - --chain-id=8453
      - --commit-on=fsync
      - --contract=0x1111111111111111111111111111111111111111
      - --counter=application
      - --dir=/synod/data
      - --health=0.0.0.0:9180
      - --max-cold-starts=0
      - --min-key-epoch=v0
      - --owner=0xf39Fd6e51aad88F6F4ce6aB8827279cffFb92266
      - --rpc-hosts=rpc1.example,rpc2.example,rpc3.example
      - --variables-hashes=c9350da81ae372e4e6d25d5cebe9e0f9c5b82cd43dd73e0a572701ed536e1ee5
      - |
        --policy=text:
        # The policy of an imaginary cluster. `synod deploy` writes yours.
        contract_delay_s = 86400
        follow_from_block = 1000
        app_ids = ["0x1111111111111111111111111111111111111111"]
      - |
        --compose=
        name: files
        services:
          web:
            image: registry.example/web@sha256:0000000000000000000000000000000000000000000000000000000000000000
            environment:
              GREETING: "$${GREETING}"
            hostname: web
            volumes:
              - /synod/files/file-site:/site:ro
              - bind-uploads:/uploads
        volumes:
          bind-uploads: null
        x-synod:
          platforms:
            - dstack-tdx
          engine: docker:dind@sha256:0000000000000000000000000000000000000000000000000000000000000000
          files:
            dotenv: ba56a84678a2817cad196f6e006f483849bb10640c33573e24d07b1cd58c9be3
            env-web: "691432b12b9381ddcaaf30ee05f29cb2dcae8ab678b4a4f5430e3c4296219c64"
            file-site: c0e8b58ddb67ce1f867ef44f44a46bca98dfe193b7c2367bf8277aa7336429ae
            volume-bind-uploads: "1bc1483182528d2040dce1c94f365b46602fdee93dd3e420c94cdabf14a51078"
    networks:
      - guard
volumes:
  synod-guard: null
  synod-cache: null
  synod-engine: null
networks:
  guard:
    ipam:
      config:
        -
          subnet: "198.19.64.0/18"
