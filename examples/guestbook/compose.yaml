# The guestbook on dstack (docs/rollback.md). Replace the capitals in the image and the command with literals, because
# they must be measured. COLD_STARTS is in the cluster's /status. A second CVM of the same application becomes a standby.
services:
  guestbook:
    image: REGISTRY/guestbook@sha256:DIGEST
    command: >-
      /synod guard --replicate --dir /data --counter guestbook
      --chain-id CHAIN_ID --contract CONTRACT --policy /app/policy.toml --rpc-hosts RPC_HOSTS
      --owner OWNER --max-cold-starts COLD_STARTS
      -- /usr/local/bin/python3 /app/guestbook.py /data/guestbook.db --host 0.0.0.0
    environment:
      SYNOD_GUARD_NODES: ${SYNOD_GUARD_NODES}
      SYNOD_GUARD_RPC: ${SYNOD_GUARD_RPC:-}
      SYNOD_GUARD_APPROVAL: ${SYNOD_GUARD_APPROVAL:-}
    ports: ["8000:8000"]
    volumes: ["/var/run/dstack.sock:/var/run/dstack.sock"]
    devices: [/dev/fuse]
    cap_add: [SYS_ADMIN]
    security_opt: ["apparmor:unconfined"]
    restart: always
