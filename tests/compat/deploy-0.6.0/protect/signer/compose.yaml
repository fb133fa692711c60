# Build and push the Dockerfile, and name your image below. docs/applications/namespaces.md then turns this file into one like
# app-compose.yaml, for your cluster:
#   synod compose protect compose.yaml --service signer --sidecar --deployment DIR
# The signer listens on the CVM's loopback. Add the service that requests signatures here, also with `network_mode: host`.
services:
  signer:
    image: registry.example/signer@sha256:0000000000000000000000000000000000000000000000000000000000000000
    restart: always
    init: true
    network_mode: host
    volumes:
      - /var/run/dstack.sock:/var/run/dstack.sock
