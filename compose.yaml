# Runs a Synod cluster on one machine with `docker compose up` (Linux on x86-64, or Docker Desktop with host
# networking). The first build takes 15 minutes or more. It starts a development chain (anvil), three nodes built from
# the same Dockerfile as a CVM's image, and the simulator, which runs the guest agents, deploys the contract and owns
# the tokens. Keys and quotes are SIMULATED and prove nothing. Node 1's API is at http://127.0.0.1:8081. The nodes
# listen on the host's loopback, so the etcd API needs no password or TLS:
# `etcdctl --endpoints 127.0.0.1:8081 put foo bar`
x-node: &node
  build: .
  command: ["--auto-restart"]
  restart: unless-stopped
  stop_grace_period: 45s
  network_mode: host
  read_only: true
  cap_drop: ["ALL"]
  security_opt: ["no-new-privileges:true"]
  logging: { driver: json-file, options: { max-size: "16m", max-file: "4" } }
  depends_on:
    simulator:
      condition: service_healthy

services:
  chain:
    build: { context: ., dockerfile: simulator/Dockerfile, target: chain }
    restart: unless-stopped
    network_mode: host
    command: ["--port", "8546", "--block-time", "1", "--state", "/state/anvil.json", "--state-interval", "5"]
    logging: { driver: json-file, options: { max-size: "16m", max-file: "4" } }
    volumes: ["chain:/state"]

  simulator:
    build: { context: ., dockerfile: simulator/Dockerfile, target: simulator }
    restart: unless-stopped
    network_mode: host
    command: ["up", "--no-nodes", "--nodes", "3", "--dev-chain", "8546", "--data-dir", "/world"]
    logging: { driver: json-file, options: { max-size: "16m", max-file: "4" } }
    volumes: ["world:/world"]
    healthcheck:
      # Passes once the nodes' configuration file exists and is complete.
      test: ["CMD", "/synod", "node", "1", "--config", "/world/node.toml", "--data-dir", "/tmp", "--print-config"]
      interval: 2s
      retries: 30
    depends_on: [chain]

  node1:
    <<: *node
    environment: { SYNOD_TOKEN: "1", SYNOD_CONFIG: /world/node.toml, DSTACK_SOCKET: /world/agents/1.sock }
    volumes: ["world:/world:ro", "node1:/data"]
  node2:
    <<: *node
    environment: { SYNOD_TOKEN: "2", SYNOD_CONFIG: /world/node.toml, DSTACK_SOCKET: /world/agents/2.sock }
    volumes: ["world:/world:ro", "node2:/data"]
  node3:
    <<: *node
    environment: { SYNOD_TOKEN: "3", SYNOD_CONFIG: /world/node.toml, DSTACK_SOCKET: /world/agents/3.sock }
    volumes: ["world:/world:ro", "node3:/data"]

volumes:
  chain:
  world:
  node1:
  node2:
  node3:
