# The stock PostgreSQL image. docs/postgres.md protects this file with `synod compose protect`.
services:
  postgres:
    image: postgres:17
    # The lock file names a process of the previous machine. Guard has already fenced that copy.
    entrypoint: [sh, -c, 'rm -f "$$PGDATA/postmaster.pid" && exec docker-entrypoint.sh "$$@"', sh]
    # As in the image. Its script starts as root, and changes to the user postgres.
    command: [postgres]
    user: root
    environment:
      POSTGRES_PASSWORD: ${POSTGRES_PASSWORD:?}
      POSTGRES_INITDB_ARGS: --data-checksums
    ports: ["5432:5432"]
    shm_size: 256mb
    volumes: ["data:/var/lib/postgresql/data"]
volumes:
  data:
