# A web shop with a proxy, a web service, a worker, PostgreSQL, Redis and shared uploads. It runs with plain Docker
# Compose, and docs/applications/compose.md protects it.
name: shop
services:
  proxy:
    image: nginx:1.28
    ports: ["8000:80"]
    configs: [{ source: proxy, target: /etc/nginx/nginx.conf }]
    volumes: ["uploads:/uploads:ro"]
    depends_on:
      web: { condition: service_healthy }
    restart: always
  web: &shop
    image: registry.example/shop:1
    build: .
    command: [python3, /shop.py, web]
    environment:
      PGPASSWORD: ${POSTGRES_PASSWORD:?}
      SHOP_DOMAIN: ${DSTACK_APP_DOMAIN}
    volumes: ["uploads:/uploads"]
    healthcheck: &check
      test: [CMD, test, -e, /tmp/ready]
      interval: 30s
    depends_on:
      db: { condition: service_healthy }
      queue: { condition: service_started }
    restart: always
  worker:
    <<: *shop
    command: [python3, /shop.py, worker]
  db:
    image: postgres:17
    environment:
      POSTGRES_PASSWORD: ${POSTGRES_PASSWORD:?}
    volumes: ["db:/var/lib/postgresql/data"]
    healthcheck:
      <<: *check
      test: [CMD, pg_isready, --host=127.0.0.1, --username=postgres]
    restart: always
  queue:
    image: redis:8
    command: [redis-server, --appendonly, "yes", --appendfsync, always]
    volumes: ["queue:/data"]
    restart: always
volumes:
  uploads:
  db:
  queue:
configs:
  proxy:
    content: |
      events {}
      http {
        access_log off;
        resolver 127.0.0.11 valid=2s;
        server {
          listen 80;
          # With a variable, nginx looks the name up again after a restart of the web service.
          set $$web http://web:8000;
          location / { proxy_pass $$web; }
          location /uploads/ { root /; }
        }
      }
x-synod:
  gateway-domain: gateway.example
