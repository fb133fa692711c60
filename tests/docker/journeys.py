"""What the owner of a whole application does, with `synod deploy` on the simulator."""

from pathlib import Path

import simulated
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


def failover(folder: Path) -> None:
    """The standby takes over from a killed copy, with its data."""
    with simulated.deployment(folder, PYTHON) as it:
        it.write({"compose.yaml": STARTS})
        it.deploy()
        assert fetch(it.address(it.copy_that_is("serving")), 8000, "/starts") == "start"
        assert it.fail_over(8000, "/starts") == "start\nstart"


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
