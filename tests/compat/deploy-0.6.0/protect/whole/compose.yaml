name: whole
services:
  web:
    image: registry.example/web@sha256:0000000000000000000000000000000000000000000000000000000000000000
    ports: ["8000:80"]
    volumes: ["uploads:/uploads"]
  db:
    image: postgres:17@sha256:0000000000000000000000000000000000000000000000000000000000000000
    environment:
      POSTGRES_PASSWORD: ${POSTGRES_PASSWORD:?}
    volumes: ["db:/var/lib/postgresql/data"]
  queue:
    image: redis:8@sha256:0000000000000000000000000000000000000000000000000000000000000000
    volumes: ["queue:/data"]
volumes:
  uploads:
  db:
  queue:
x-synod:
  engine: docker:dind@sha256:0000000000000000000000000000000000000000000000000000000000000000
