"""The checks of whole applications that need no `synod deploy`."""

import contextlib
import re
import socket
from collections.abc import Iterator
from pathlib import Path

import copies
import images
import machine
from copies import Copy
from harness.tools import SYNOD, run, running
from machine import TIMEOUT_S, eventually
from probes import increment
from shop import Shop

REDIS = """name: counter
services:
  redis:
    image: redis:8.2
    command: [redis-server, --appendonly, "yes", --appendfsync, always]
    ports: ["6379:6379"]
    volumes: ["data:/data"]
volumes:
  data:
x-synod:
  own-tls: [6379]
  unsafe: [open-database]
"""


def shop(folder: Path) -> None:
    with copies.stage(folder) as stage:
        Shop(stage).run()


def held(folder: Path) -> None:
    """With `--commit-on reply`, a service reaches the outside, and its reply waits for the cluster."""
    images.pull("redis:8.2")
    with copies.stage(folder) as stage:
        copy = Copy(stage, 4, stage.protect("held", REDIS, guard=["--commit-on=reply"]))
        copy.up()
        assert eventually("Redis answers", lambda: increment(6379, copy.address)) == 1
        copy.awaits("serving")
        inside = "docker exec counter-redis-1"
        # This leaves through the gate, and returns through the published port.
        assert copy.shell(f"{inside} redis-cli -h {copy.address} incr other") == "1"
        assert copy.shell(f"{inside} sh -c 'seq 100000 | redis-cli -h {copy.address} -x echo | grep -c .'") == "100000"
        with socket.create_connection((copy.address, 6379), TIMEOUT_S) as client:
            client.sendall(b"incr other\r\n")
            assert client.recv(100) == b":2\r\n"
            with stage.cut_off(copy), contextlib.suppress(ConnectionResetError):
                client.sendall(b"incr other\r\n")
                # The freeze ends the connection.
                assert client.recv(100) == b""
        copy.awaits("serving")
        assert copy.shell(f"{inside} redis-cli get other") == "3"
        copy.project.remove()


def adoption(folder: Path) -> None:
    """Redis moves from `--dir` to the whole form. The earlier file then refuses to run."""
    images.pull("redis:8.2")
    with copies.stage(folder) as stage:
        single, whole = stage.protect("redis", REDIS, "--dir=/data"), stage.protect("redis", REDIS)
        for expected, manifest in enumerate([single, whole], 1):
            (copy := Copy(stage, 3, manifest)).up()
            assert eventually("Redis answers", lambda: increment(6379, "10.0.3.3")) == expected
            copy.project.compose("down")
        (copy := Copy(stage, 3, single)).up()
        eventually("the earlier file is refused", lambda: "a whole application" in copy.project.compose("logs"))
        assert increment(6379, copy.address) is None
        copy.project.remove()


def trial(folder: Path) -> None:
    """`synod compose try` runs twice, and the second copy takes over."""
    images.pull(images.ENGINE)
    images.pull("redis:8.2")
    (folder / "compose.yaml").write_text(REDIS)

    @contextlib.contextmanager
    def start(data: Path, name: str, line: str) -> Iterator[int]:
        log = folder / f"{name}.log"
        command = [SYNOD, "compose", "try", folder / "compose.yaml", f"--deployment={data}"]
        with log.open("w") as file, running(command, stdout=file, stderr=file):
            eventually(f"{name} copy: {line}", lambda: line in log.read_text())
            yield int(re.findall(r"port 6379 at 127.0.0.1:(\d+)", log.read_text())[0])

    with copies.cluster(folder) as cluster, contextlib.ExitStack() as first:
        holder = first.enter_context(start(cluster.data, "first", "the application is up"))
        with start(cluster.data, "second", "Waiting as its standby") as standby:
            assert (increment(holder), increment(standby)) == (1, None)
            first.close()
            assert eventually("the standby has taken over", lambda: increment(standby)) == 2
    own = "--quiet --filter=name=synod-trial-counter"
    assert not machine.shell(f"docker ps --all {own}; docker network ls {own}")
    run("docker", "volume", "rm", *machine.shell(f"docker volume ls {own}").split())
