"""compose.yaml: the chain, the simulator and the nodes all run in containers."""

import functools
import os
from pathlib import Path

import images
import machine
from harness.tools import ROOT
from machine import Project, eventually, report
from probes import kv, request, serves, stays_out

PORTS = [8081, 8082, 8083]
MEMORY_LIMIT_MIB = 128
RESOURCE_EXHAUSTED = 8


@functools.cache
def _project() -> Project:
    """Gives the images the names under which Docker Compose would build them."""
    users = {images.chain(): "chain", images.simulator(): "simulator", images.synod(): "node1 node2 node3"}
    for image, services in users.items():
        machine.shell(f"for it in {services}; do docker tag {image} laptop-$it; done")
    report("the images of compose.yaml are loaded")
    return Project("laptop", (ROOT / "compose.yaml").read_text(), {})


def _all_serve(before: list[int]) -> list[int]:
    pairs = zip(PORTS, before, strict=True)
    return [eventually(f"the node on port {port} serves", functools.partial(serves, port, it)) for port, it in pairs]


def _has_key() -> bool:
    return bool(kv(8081, "range", key=b"kept")[1].get("kvs"))


def cluster(_: Path) -> None:
    project = _project()
    project.up()
    incarnations = _all_serve([0, 0, 0])
    eventually("a put succeeds", lambda: kv(8082, "put", key=b"kept", value=b"1")[0] == 200)

    machine.restart_engine()
    incarnations = _all_serve(incarnations)
    eventually("the key has survived the restart", _has_key)

    project.compose("stop")
    for service in ("node1", "node2", "node3", "simulator"):
        state = machine.inspect(f"laptop-{service}-1")["State"]
        assert state["ExitCode"] == 0, (service, state)
    project.compose("down")
    project.up()
    _all_serve(incarnations)
    eventually("the key has survived new containers", _has_key)

    eventually("node 3 leaves", lambda: request(8083, "/leave", {})[0] == 200)
    eventually("node 3 is restarted, and stays out", lambda: stays_out(8083))
    project.remove()


def memory(_: Path) -> None:
    """One node, whose default quota is larger than its container."""
    if machine.shell("docker info --format '{{.MemoryLimit}}'") != "true":
        return print("SKIPPED docker memory: this engine has no cgroup controller for memory", flush=True)
    project = _project()
    simulator = {"command": "up --no-nodes --nodes 1 --dev-chain 8546 --data-dir /world"}
    project.override({"simulator": simulator, "node1": {"mem_limit": f"{MEMORY_LIMIT_MIB}m"}})
    project.up("node1")
    eventually("the node accepts puts", lambda: kv(8081, "put", key=b"kept", value=b"1")[0] == 200)
    for stored_mib in range(MEMORY_LIMIT_MIB):
        code, answer = kv(8081, "put", key=b"big/%d" % stored_mib, value=os.urandom(1 << 20))
        if code != 200:
            break
    assert stored_mib > 0 and answer.get("code") == RESOURCE_EXHAUSTED, (stored_mib, code, answer)
    report(f"with {MEMORY_LIMIT_MIB} MiB of memory, the node refuses puts after {stored_mib} MiB")
    answer = kv(8081, "deleterange", key=b"big/", range_end=b"big0")[1]
    assert int(answer.get("deleted", 0)) == stored_mib and _has_key(), answer
    container = machine.inspect("laptop-node1-1")
    assert container["RestartCount"] == 0 and not container["State"]["OOMKilled"], container["State"]
    report("deletes still work, and the kernel has not killed the node")
    project.remove()
