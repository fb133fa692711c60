# Copy your cluster's follow.toml to policy.toml beside this file, then:
#   docker build --build-arg SYNOD_IMAGE=REGISTRY/synod@sha256:DIGEST examples/guestbook
ARG SYNOD_IMAGE=synod
FROM ${SYNOD_IMAGE} AS guard

FROM python:3.13-slim
COPY --from=guard /synod /synod
COPY guestbook.py policy.toml /app/
RUN mkdir /data
