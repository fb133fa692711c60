# Build and push the Dockerfile, and name your image below. docs/applications/one-program.md then turns this file into one like
# app-compose.yaml, for your cluster:
#   synod compose protect compose.yaml --dir /data --deployment DIR --owner ADDRESS
services:
  guestbook:
    image: registry.example/guestbook@sha256:0000000000000000000000000000000000000000000000000000000000000000
    # As in the image, so that the command needs no Docker.
    entrypoint: python3 /app/guestbook.py /data/guestbook.db --host 0.0.0.0
    user: "1000:1000"
    ports: ["8000:8000"]
