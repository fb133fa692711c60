# An ordinary application that knows nothing of Synod. Its health checks have Docker's usual 30 s.
services:
  proxy:
    image: nginx:1.28
    ports: ["80:80"]
    volumes: ["./site.conf:/etc/nginx/conf.d/default.conf:ro"]
    depends_on:
      web: { condition: service_healthy }
    restart: always
  web:
    image: ${REGISTRY}/orders:1
    command: [python3, /orders.py, web]
    env_file: web.env
    healthcheck:
      test: [CMD, test, -e, /tmp/ready]
      interval: 30s
    depends_on:
      migration: { condition: service_completed_successfully }
    restart: always
  worker:
    image: ${REGISTRY}/orders:1
    command: [python3, /orders.py, worker]
    env_file: web.env
    depends_on:
      migration: { condition: service_completed_successfully }
    restart: always
  migration:
    image: ${REGISTRY}/orders:1
    command: [python3, /orders.py, migration]
    env_file: web.env
    depends_on:
      db: { condition: service_healthy }
  db:
    image: postgres:17
    environment:
      POSTGRES_PASSWORD: ${POSTGRES_PASSWORD:?}
    volumes: ["db:/var/lib/postgresql/data"]
    healthcheck:
      test: [CMD, pg_isready, --host=127.0.0.1, --username=postgres]
      interval: 30s
    restart: always
volumes:
  db:
