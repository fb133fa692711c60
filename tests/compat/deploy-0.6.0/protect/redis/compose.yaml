# The stock Redis image. docs/applications/one-program.md turns this file into one like app-compose.yaml, for your cluster:
#   synod compose protect compose.yaml --service redis --dir /data --deployment DIR --owner ADDRESS
# Add the service that uses Redis here. Redis has no password, so its port is not published.
services:
  redis:
    image: redis:8.2.2@sha256:4521b581dbddea6e7d81f8fe95ede93f5648aaa66a9dacd581611bf6fe7527bd
    # As in the image, so that the command needs no Docker. The script starts as root, and changes to the user redis.
    entrypoint: [docker-entrypoint.sh]
    user: root
    # The log holds every write, so Redis needs no dumps.
    command: redis-server --appendonly yes --appendfsync always --save ""
    volumes: ["data:/data"]
volumes:
  data:
