"""Copies of a whole application in one guest, each with its own address, against `synod up` outside."""

import contextlib
import json
import re
from collections.abc import Iterator, Sequence
from http.client import HTTPConnection, HTTPException
from pathlib import Path

from harness import clusters
from harness.tools import OWNER, SYNOD, Json, run, running
from machine import AGENT, Machine, Project, eventually

# QEMU maps this address to our loopback.
OUTSIDE = "10.0.2.2"
HEALTH_PORT = 9180
NODE_PORT = 18081
# The default lease can run out while the emulated processor is busy.
LEASE_S = 30


class Stage:
    """The cluster, and the files that `synod compose protect` writes for it."""

    def __init__(self, machine: Machine, cluster: clusters.Cluster, folder: Path, synod_image: str) -> None:
        self.machine, self.cluster, self._folder, self._synod_image = machine, cluster, folder, synod_image

    def protect(self, name: str, text: str, *flags: str, guard: Sequence[str] = ()) -> Json:
        folder = self._folder / name
        folder.mkdir(exist_ok=True)
        (folder / "compose.yaml").write_text(text)
        options = [f"--deployment={self.cluster.data}", f"--owner={OWNER}", f"--synod-image={self._synod_image}"]
        options += [f"--variables-secret={self._folder}/secret", *flags, "--", f"--lease={LEASE_S}s", *guard]
        run(SYNOD, "compose", "protect", folder / "compose.yaml", *options)
        run(SYNOD, "compose", folder / "app-compose.json")
        return dict(json.loads((folder / "app-compose.json").read_text()))

    def variables(self) -> dict[str, str]:
        nodes = ",".join(f"https://{OUTSIDE}:{port}" for port in self.cluster.ports)
        return {"SYNOD_GUARD_NODES": nodes, "SYNOD_VARIABLES_SECRET": (self._folder / "secret").read_text().strip()}

    @contextlib.contextmanager
    def cut_off(self, *copies: "Copy") -> Iterator[None]:
        """Drops the packets from these copies to the nodes, or from all copies."""
        ports = f"{self.cluster.ports[0]}:{self.cluster.ports[-1]}"
        sources = [it.subnet for it in copies] or ["0.0.0.0/0"]
        rule = f"DOCKER-USER -s {','.join(sources)} -d {OUTSIDE} -p tcp --dport {ports} -j DROP"
        self.machine.shell(f"iptables -I {rule}")
        yield
        self.machine.shell(f"iptables -D {rule}")


@contextlib.contextmanager
def stage(machine: Machine, folder: Path, synod_image: str) -> Iterator[Stage]:
    folder.mkdir()
    cluster = clusters.Cluster(range(NODE_PORT, NODE_PORT + 1), [], folder / "up.log")
    # One node leaves the processors to the guest.
    command = [SYNOD, "up", "--nodes=1", "--apps=1", f"--data-dir={cluster.data}", f"--base-http-port={NODE_PORT}"]
    command += [f"--rpc-port={NODE_PORT + 100}", f"--udp-port-base={NODE_PORT + 200}"]
    # PostgreSQL does not fit in the default quota without a bucket.
    command = ["env", "SYNOD_KV_APP_QUOTA=256", *command]
    with (folder / "up.log").open("w") as log, running(command, stdout=log, stderr=log):
        eventually("the cluster is ready", lambda: "ready" in (folder / "up.log").read_text())
        AGENT.unlink(missing_ok=True)
        AGENT.symlink_to(cluster.data / "agents/app1.sock")
        yield Stage(machine, cluster, folder, synod_image)
        AGENT.unlink()


def get(port: int, path: str) -> str:
    """The body of any answer, or nothing."""
    with contextlib.suppress(OSError, HTTPException), contextlib.closing(HTTPConnection("127.0.0.1", port, 30)) as it:
        it.request("GET", path)
        return it.getresponse().read().decode().strip()
    return ""


class Copy:
    """Does with an app-compose.json what dstack's guest does, but publishes its ports only on this copy's address."""

    def __init__(self, stage: Stage, number: int, manifest: Json, variables: dict[str, str]) -> None:
        self._machine, self._port = stage.machine, HEALTH_PORT + number
        self.name, self.address, self.subnet = f"copy{number}", f"10.0.3.{number}", f"10.4.{number}.0/24"
        self.container = f"{self.name}-application-1"
        text = re.sub(r'(?m)^( {6}- ")(\d+:\d+")$', rf"\g<1>{self.address}:\2", manifest["docker_compose_file"])
        text += f"networks: {{default: {{ipam: {{config: [subnet: {self.subnet}]}}}}}}\n"
        allowed = {name: it for name, it in (stage.variables() | variables).items() if name in manifest["allowed_envs"]}
        self.project = Project(self._machine, self.name, text, allowed)
        self._machine.write("/etc/init-script", manifest["init_script"])

    def up(self) -> None:
        self._machine.shell(f"ip address replace {self.address}/32 dev eth0")
        self._machine.reach(self._port, f"{self.address}:{HEALTH_PORT}")
        self.project.up()

    def health(self) -> str:
        return get(self._port, "/health")

    def awaits(self, state: str) -> None:
        eventually(f"{self.name} is {state}", lambda: self.health().split("\n")[0] == state)

    def metric(self, name: str) -> float:
        (value,) = re.findall(rf"(?m)^synod_guard_{name} (\S+)", get(self._port, "/metrics"))
        return float(value)

    def pid(self) -> int:
        """Guard's, in the guest."""
        return int(self._machine.inspect(self.container)["State"]["Pid"])

    def shell(self, script: str) -> str:
        """Runs in guard's container, where `docker` speaks to the private engine."""
        enter = f"nsenter --all --target {self.pid()} env DOCKER_HOST=unix:///run/synod/engine.sock sh -e"
        return self._machine.shell(enter, script)
