name: files
services:
  web:
    image: registry.example/web@sha256:0000000000000000000000000000000000000000000000000000000000000000
    env_file: web.env
    environment:
      GREETING: ${GREETING}
    volumes: ["./site:/site:ro", "./uploads:/uploads"]
x-synod:
  engine: docker:dind@sha256:0000000000000000000000000000000000000000000000000000000000000000
