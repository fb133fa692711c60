# The stock PostgreSQL image, with a published port. docs/applications/address.md shows how clients connect to it.
services:
  postgres:
    image: postgres:17
    environment:
      POSTGRES_PASSWORD: ${POSTGRES_PASSWORD:?}
      POSTGRES_INITDB_ARGS: --data-checksums
    ports: ["5432:5432"]
    shm_size: 256mb
    volumes: ["data:/var/lib/postgresql/data"]
    restart: always
volumes:
  data:
