"""The checks of whole applications."""

import functools
import socket
from collections.abc import Iterator
from contextlib import contextmanager

import copies
from copies import Copy, Stage
from harness.tools import ROOT, SYNOD, run
from images import Images
from machine import TIMEOUT_S, Machine, eventually
from probes import increment
from rehearsal import Site
from shop import Shop

PREPARED = ROOT / "target/docker/application"
REDIS = """name: counter
services:
  redis:
    image: {image}
    entrypoint: [docker-entrypoint.sh]
    command: [redis-server, --appendonly, "yes", --appendfsync, always]
    user: "0"
    ports: ["6379:6379"]
    volumes: ["data:/data"]
volumes:
  data:
x-synod:
  engine: {engine}
  own-tls: [6379]
"""


@functools.cache
def built(images: Images) -> tuple[dict[str, str], str]:
    """A second build would have other digests, so the guest would pull it again."""
    return images.shop(PREPARED), images.engine(PREPARED)


@contextmanager
def _stage(name: str, site: Site, machine: Machine, images: Images) -> Iterator[tuple[Stage, dict[str, str], str]]:
    with copies.stage(machine, site.folder / name, images.node()) as stage:
        yield stage, *built(images)


def shop(site: Site, machine: Machine, images: Images) -> None:
    with _stage("shop", site, machine, images) as parts:
        Shop(*parts).run()


def adoption(site: Site, machine: Machine, images: Images) -> None:
    with _stage("adoption", site, machine, images) as parts:
        adopt(*parts)


def trial(site: Site, machine: Machine, images: Images) -> None:
    with _stage("trial", site, machine, images) as parts:
        try_two_copies(*parts)


def held(site: Site, machine: Machine, images: Images) -> None:
    with _stage("held", site, machine, images) as parts:
        hold_output(*parts)


def hold_output(stage: Stage, images: dict[str, str], engine: str) -> None:
    """With `--commit-on reply`, a service reaches the outside, and its reply waits for the cluster."""
    text = REDIS.format(image=images["redis"], engine=engine)
    copy = Copy(stage, 4, stage.protect("held", text, guard=["--commit-on=reply"]), {})
    copy.up()
    stage.machine.reach(16380, f"{copy.address}:6379")
    assert eventually("Redis answers", lambda: increment(16380)) == 1
    inside = "docker exec counter-redis-1"
    # This leaves through the gate, and returns through the published port.
    assert copy.shell(f"{inside} redis-cli -h {copy.address} incr other") == "1"
    assert copy.shell(f"{inside} sh -c 'seq 100000 | redis-cli -h {copy.address} -x echo | grep -c .'") == "100000"
    with socket.create_connection(("127.0.0.1", 16380), TIMEOUT_S) as client:
        client.sendall(b"incr other\r\n")
        assert client.recv(100) == b":2\r\n"
        with stage.cut_off(copy):
            client.sendall(b"incr other\r\n")
            # The freeze resets the connection.
            assert client.recv(100) == b""
    copy.awaits("serving")
    assert copy.shell(f"{inside} redis-cli get other") == "3"
    copy.project.remove()


def adopt(stage: Stage, images: dict[str, str], engine: str) -> None:
    """Redis moves from `--dir` to the whole form. The earlier file then refuses to run."""
    machine, text = stage.machine, REDIS.format(image=images["redis"], engine=engine)
    single, whole = stage.protect("redis", text, "--dir=/data"), stage.protect("redis", text)
    for expected, manifest in enumerate([single, whole], 1):
        copy = Copy(stage, 3, manifest, {})
        copy.up()
        machine.reach(16379, f"{copy.address}:6379")
        assert eventually("Redis answers", lambda: increment(16379)) == expected
        copy.project.compose("down")
    copy = Copy(stage, 3, single, {})
    copy.up()
    eventually("the earlier file is refused", lambda: "a whole application" in copy.project.compose("logs"))
    assert increment(16379) is None
    copy.project.remove()


def try_two_copies(stage: Stage, images: dict[str, str], engine: str) -> None:
    """The guest is the laptop. Tunnels give it the sockets and ports that `synod up` would have there."""
    machine, data = stage.machine, stage.cluster.data
    for name in ("guard.flags", "policy.toml"):
        machine.write(f"{data}/{name}", (data / name).read_text())
    machine.write("/srv/trial/compose.yaml", REDIS.format(image=images["redis"], engine=engine))
    machine.shell(f"mkdir {data}/agents")
    machine.expose(f"{data}/agents/app1.sock", data / "agents/app1.sock")
    for port in stage.cluster.ports:
        machine.expose(f"127.0.0.1:{port}", f"127.0.0.1:{port}")
    run("strip", SYNOD, "-o", data / "synod")
    machine.upload(data / "synod", "/srv/trial/synod")

    def start(log: str, line: str) -> str:
        command = f"./synod compose try compose.yaml --deployment={data} -- --lease={copies.LEASE_S}s"
        pid = machine.shell(f"cd /srv/trial; {command} >{log} 2>&1 </dev/null & echo $!")
        eventually(f"{log} copy: {line}", lambda: line in machine.shell(f"kill -0 {pid}; cat /srv/trial/{log}"))
        return pid

    def stop(pid: str) -> None:
        machine.shell(f"kill {pid}; while [ -e /proc/{pid} ]; do sleep 2; done")

    first = start("first", "the application is up")
    second = start("second", "Waiting as its standby")
    machine.reach(6380, "127.0.0.1:6380")
    assert (increment(6379), increment(6380)) == (1, None)
    stop(first)
    assert eventually("the standby has taken over", lambda: increment(6380)) == 2
    stop(second)
    assert not machine.shell("docker ps --all --quiet --filter=name=trial; docker network ls -q --filter=name=trial")
