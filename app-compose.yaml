# The Docker Compose file of a Synod node on dstack. Its hash is part of the CVM's quote, so every setting that affects trust is a
# literal here. SYNOD_CONFIG fixes each option that it names: the node exits if a variable contradicts it. The host sets only the
# variables listed under `environment`.
#
# Fill in each REPLACE placeholder, then run `synod compose app-compose.yaml --kms-id HEX` to write app-compose.json and print
# its hash. HEX is the caPubkey that kmsInfo() returns on the KMS's contract. Any edit changes the hash, even in a comment.
# `synod deploy` writes such a file by itself: see docs/cluster/deploy.md.
services:
  synod:
    image: "REPLACE-WITH-THE-REGISTRY/synod@sha256:REPLACE-WITH-THE-DIGEST"
    restart: unless-stopped
    stop_grace_period: 45s
    network_mode: host
    read_only: true
    cap_drop: ["ALL"]
    security_opt: ["no-new-privileges:true"]
    logging: { driver: json-file, options: { max-size: "16m", max-file: "4" } }
    environment:
      # Docker also restarts a node that has left. This keeps it out until its owner adopts it again.
      SYNOD_AUTO_RESTART: "true"
      SYNOD_TOKEN: "${SYNOD_TOKEN:?the token id of this node}"
      SYNOD_RPC: "${SYNOD_RPC:?https:// RPC endpoints of the chain, separated by commas}"
      SYNOD_GATEWAY: "${SYNOD_GATEWAY:?the domain of the dstack gateway in front of this node}"
      SYNOD_HTTP_TOKEN: "${SYNOD_HTTP_TOKEN:?a secret of at least 32 characters that is the API token and the etcd password}"
      # The node starts only with a secret that variables-hashes lists, so the host cannot set its own API token.
      SYNOD_VARIABLES_SECRET: "${SYNOD_VARIABLES_SECRET:-}"
      # Optional https:// URL that receives alerts.
      SYNOD_WEBHOOK: "${SYNOD_WEBHOOK:-}"
      # Uncomment to open the shared keyspace to client certificates under the operator's CA, as kube-apiserver needs.
      # SYNOD_HTTP_CLIENT_CA: "${SYNOD_HTTP_CLIENT_CA:-}"
      SYNOD_CONFIG: |
        chain-id = "REPLACE-WITH-THE-CHAIN-ID"
        contract = "REPLACE-WITH-THE-CONTRACT-ADDRESS"
        # SYNOD_RPC may name only these hosts, over TLS. An answer counts when rpc-agree of them give it.
        rpc-hosts = "REPLACE-WITH-THE-HOSTS-OF-YOUR-ENDPOINTS"
        rpc-agree = "REPLACE-WITH-THEIR-MAJORITY"
        collateral = "https://api.trustedservices.intel.com"
        # One hash for each operator. docs/applications/variables.md shows how to create a secret and its hash.
        variables-hashes = ["REPLACE-WITH-THE-HASH-OF-YOUR-SECRET"]

        data-dir = "/data"
        dstack-socket = "/var/run/dstack.sock"
        host = "0.0.0.0"
        http-host = "0.0.0.0"
        http-port = 8081
        # TLS ends inside the CVM. Clients use https://<instance id>-8081s.<gateway> and the CA from `synod verify --save-ca`.
        http-tls = "cluster"
        # Uncomment to give each app of this KMS its own counters and keys, without a token. docs/reference/api.md shows how to compute
        # the hash. Anybody can create an app under a public KMS, so admit yours with `synod app admit`.
        # app-kms-roots = ["<SHA-256 of the KMS root's public key>"]
        # app-ids = "none"
        link-port = 6001
        transport = "link"
        # Replace a failed leader at once, and record that on chain afterwards. SECURITY.md says what this changes.
        fast-elections = true
        # In seconds. With fast elections, the timeout grows by itself while the network loses packets.
        heartbeat-interval = 0.1
        heartbeat-timeout = 0.4
        election-timeout = 0.5
        # One stale disk loses no acknowledged write. Set 0 for a cluster of one, or each restart needs its owner.
        rollback-tolerance = 1
        # Records checkpoints on chain, so that a rollback of all disks undoes only what came after the last one. Run
        # `synod contract deploy-anchor` for the address, and read docs/cluster/anchors.md.
        anchor-contract = "REPLACE-WITH-THE-ANCHOR-ADDRESS"
        # Refuse writes after two hours without an anchor, so that a host cannot extend what a rollback undoes.
        anchor-pause = true
        # No other member can buy this node's credits without its consent.
        trades = "ask"

        # Admit peers that run this same compose file and guest image on up-to-date hardware.
        [policy]
        same_as_own = true
        # Also admit other files and images, this long after the membership contract allowed them. Without this line,
        # every upgrade stops the cluster.
        contract_delay_s = "24h"
        # Uncomment both lines to admit a host for 30 days after Intel demotes it. Read docs/cluster/tcb-updates.md first.
        # tcb_statuses = ["UpToDate", "OutOfDate"]
        # out_of_date_grace_s = 2592000
    volumes:
      - /var/run/dstack.sock:/var/run/dstack.sock
      - data:/data
volumes:
  data:
