name: bench
services:
  web:
    image: IMAGE
    command: [python3, /site/start.py]
    ports: ["8000:8000"]
    volumes: ["./site:/site:ro", "data:/data"]
    depends_on:
      db: { condition: service_started }
    init: true
  db:
    image: postgres:17
    environment:
      POSTGRES_PASSWORD: bench
    volumes: ["db:/var/lib/postgresql/data"]
volumes:
  data:
  db:
