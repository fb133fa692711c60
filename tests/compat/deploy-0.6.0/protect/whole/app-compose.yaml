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
      POSTGRES_PASSWORD: null
      SYNOD_GUARD_NODES: "${SYNOD_GUARD_NODES:-https://node1.example:443,https://node2.example:443,https://node3.example:443}"
      SYNOD_GUARD_RPC: "${SYNOD_GUARD_RPC:?URLs, separated by commas}"
      SYNOD_GUARD_APPROVAL: null
      SYNOD_GUARD_RESTORE: null
      SYNOD_VARIABLES_SECRET: null
      DSTACK_DOCKER_USERNAME: null
      DSTACK_DOCKER_PASSWORD: null
      DSTACK_DOCKER_REGISTRY: null
    ports:
      - "8000:8000"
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
      - --variables-hashes=da9b70e5d3614527bf371be5a20af168eb4ed0b8f273ad0c1997c453eb0ac3c4
      - |
        --policy=text:
        # The policy of an imaginary cluster. `synod deploy` writes yours.
        contract_delay_s = 86400
        follow_from_block = 1000
        app_ids = ["0x1111111111111111111111111111111111111111"]
      - |
        --compose=
        name: whole
        services:
          web:
            image: registry.example/web@sha256:0000000000000000000000000000000000000000000000000000000000000000
            ports:
              - "8000:80"
            hostname: web
            volumes:
              - uploads:/uploads
          db:
            image: postgres:17@sha256:0000000000000000000000000000000000000000000000000000000000000000
            environment:
              POSTGRES_PASSWORD: "$${POSTGRES_PASSWORD:?}"
            hostname: db
            volumes:
              - db:/var/lib/postgresql/data
          queue:
            image: redis:8@sha256:0000000000000000000000000000000000000000000000000000000000000000
            hostname: queue
            volumes:
              - queue:/data
            command:
              - redis-server
              - --appendonly
              - "yes"
              - --appendfsync
              - always
            entrypoint:
              - sh
              - "-ec"
              - "[ ! -e \"$$$$1\" ] || [ -e \"$$$$2\" ] || [ -e \"$$$$3\" ] || mv \"$$$$1\" \"$$$$2\"; shift 3; exec \"$$$$@\""
              - sh
              - /data/dump.rdb
              - /data/appendonly.aof
              - /data/appendonlydir/appendonly.aof.manifest
              - docker-entrypoint.sh
        volumes:
          db: null
          queue: null
          uploads: null
        x-synod:
          platforms:
            - dstack-tdx
          engine: docker:dind@sha256:0000000000000000000000000000000000000000000000000000000000000000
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
