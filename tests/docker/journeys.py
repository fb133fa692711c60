"""What the owner of a whole application does, with `synod deploy` on the simulator."""

import json
import shutil
from pathlib import Path

import images
import registry
import simulated
from harness.tools import run
from images import PYTHON
from machine import eventually
from probes import fetch, increment
from simulated import NAME
from whole import REDIS

# Each start adds a line to the file that the service serves.
STARTS = """services:
  web:
    image: python:3.13-slim
    init: true
    command: [sh, -c, "echo start >>/data/starts && exec python -m http.server 8000 -d /data"]
    ports: ["8000:8000"]
    volumes: ["data:/data"]
volumes:
  data:
"""
# Only `web` works. Its subnet is the one that guard would get from a new engine.
SIDE_FAILURES = """x-python: &python
  image: python:3.13-slim
  init: true
  command: [sleep, infinity]
services:
  web:
    <<: *python
    command: [python, -m, http.server, "8000"]
    ports: ["8000:8000"]
    volumes: ["data:/data"]
    depends_on:
      slow: { condition: service_completed_successfully }
  slow: { <<: *python, command: [sleep, "2"] }
  job: { <<: *python, command: [sh, -c, "echo private; exit 3"] }
  after-job:
    <<: *python
    depends_on:
      job: { condition: service_completed_successfully }
  exporter: { <<: *python, healthcheck: { test: [CMD, missing], interval: 1s, retries: 1 } }
  undecided: { <<: *python, healthcheck: { test: [CMD, missing], start_period: 1h } }
  typo: { <<: *python, init: false, command: [missing] }
  bridged: { <<: *python, network_mode: bridge }
networks:
  default: { ipam: { config: [subnet: 172.18.0.0/16] } }
volumes:
  data:
"""
# Neither a shell nor Docker Compose may read anything into it.
REGISTRY_PASSWORD = "se#cret$word"


def failover(folder: Path) -> None:
    """The standby takes over from a killed copy, with its data."""
    with simulated.deployment(folder, PYTHON) as it:
        it.write({"compose.yaml": STARTS})
        it.deploy()
        assert fetch(it.address(it.copy_that_is("serving")), 8000, "/starts") == "start"
        assert it.fail_over(8000, "/starts") == "start\nstart"


def typical(folder: Path) -> None:
    """An unedited application runs from a private registry, and fails over."""
    shutil.copytree(Path(__file__).with_name("typical"), folder, dirs_exist_ok=True)
    with (
        simulated.deployment(folder, "nginx:1.28", "postgres:17") as it,
        registry.private(it.spare_port, "owner", REGISTRY_PASSWORD),
    ):
        address = f"127.0.0.1:{it.spare_port}"
        image = images.build(f"{address}/orders:1", folder, f"--build-arg=BASE={images.python_with_pip()}")
        docker = ["docker", f"--config={folder}/docker"]
        run(*docker, "login", "--username=owner", "--password-stdin", address, stdin=REGISTRY_PASSWORD)
        run(*docker, "push", image)
        variables = f"REGISTRY={address}\nPOSTGRES_PASSWORD=hunter2\n"
        it.write({".env": variables, "web.env": "PGPASSWORD=hunter2\n"})
        assert "denies access" in it.deploy("--timeout=20s", code=1) + str(it.status())

        login = {"USERNAME": "owner", "PASSWORD": REGISTRY_PASSWORD, "REGISTRY": address}
        it.write({".env": variables + "".join(f"DSTACK_DOCKER_{name}='{it}'\n" for name, it in login.items())})
        it.deploy()
        copy = it.copy_that_is("serving")
        assert REGISTRY_PASSWORD not in it.docker(copy, "inspect", *it.docker(copy, "ps", "--all", "--quiet").split())
        assert fetch(it.address(copy), 80, body="first")
        eventually("the worker has run", lambda: json.loads(fetch(it.address(copy), 80) or "{}").get("first"))
        assert json.loads(it.fail_over(80)) == {"first": True}


def conditions(folder: Path) -> None:
    """Failing side services are shown, and keep no port closed. A port that leads nowhere is unhealthy."""
    with simulated.deployment(folder, PYTHON, copies=1) as it:
        it.write({"compose.yaml": SIDE_FAILURES})
        assert "synod app retry web job" in it.deploy(code=1)
        copy = it.copy_that_is("serving")
        assert fetch(it.address(copy), 8000)

        def named() -> set[str]:
            return {line.split()[0] for line in it.status()[copy]["details"]}

        eventually("the status names the failing services", lambda: named() == {"job", "exporter", "typo"})
        text = it.synod("app", "status", NAME)
        assert "exporter" in text and "private" not in text
        # Only the name server of guard's own container knows this name.
        lookup = f"import socket; print(socket.gethostbyname('network.{it.project(copy)}_default'))"
        for service in ("web", "bridged"):
            assert it.docker(copy, "exec", f"dstack-{service}-1", "python", "-c", lookup) == it.address(copy)

        # The service listens, but the engine's network does not lead to it.
        iptables = ["docker", "exec", it.container(copy), "sh", "-c"]
        iptables += ['nsenter -n -t "$(cat /run/synod/engine.pid)" iptables "$@"', "sh"]
        run(*iptables, "-I", "OUTPUT", "-ptcp", "--dport=8000", "-jREJECT")
        it.docker(copy, "restart", "dstack-web-1")
        eventually("the port is not reached", lambda: "does not reach" in str(it.status()))
        assert it.status()[copy]["state"] == "unhealthy"
        run(*iptables, "-D", "OUTPUT", "1")
        it.copy_that_is("serving")

        run("docker", "restart", it.container(copy))
        assert fetch(it.address(it.copy_that_is("serving")), 8000)


def restore(folder: Path) -> None:
    """Redis behind `synod connect` goes back to a volume snapshot."""
    with simulated.deployment(folder, "redis:8.2", copies=1) as it:
        it.write({"compose.yaml": REDIS.replace("own-tls", "tls")})
        it.deploy()
        with it.connected() as port:
            assert eventually("Redis answers through the proxy", lambda: increment(port)) == 1
            number = int(it.synod("app", "snapshot", NAME).split()[-1])
            assert increment(port) == 2
            it.synod("app", "restore", NAME, number, "--yes")
            assert eventually("the snapshot is back", lambda: increment(port)) == 2
        it.copy_that_is("serving")
