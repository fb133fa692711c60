"""Copies of a whole application on one disposable host, each with its own address, against `synod up`."""

import contextlib
import json
import re
from collections.abc import Iterator, Sequence
from http.client import HTTPConnection, HTTPException
from pathlib import Path

import images
import machine
from harness import clusters
from harness.tools import OWNER, SYNOD, Json, free_ports, run, running
from machine import Project, eventually

# The firewall maps this address to the host's loopback, where the nodes listen.
OUTSIDE = "10.0.2.2"
HEALTH_PORT = 9180


class Stage:
    """The cluster, and the files that `synod compose protect` writes for it."""

    def __init__(self, cluster: clusters.Cluster, folder: Path) -> None:
        self.cluster, self.folder = cluster, folder
        # The variables that carry the private values of each measured file.
        self._packed: dict[str, dict[str, str]] = {}

    def protect(self, name: str, text: str, *flags: str, guard: Sequence[str] = (), dotenv: str = "") -> Json:
        folder = self.folder / name
        folder.mkdir(exist_ok=True)
        (folder / "compose.yaml").write_text(text)
        (folder / ".env").write_text(dotenv)
        images.pull(images.ENGINE)
        options = [f"--deployment={self.cluster.data}", f"--synod-image={images.synod()}"]
        options += [] if "--sidecar" in flags else [f"--owner={OWNER}"]
        options += [f"--variables-secret={self.folder}/secret", *flags, "--", *guard]
        run(SYNOD, "compose", "protect", folder / "compose.yaml", *options)
        run(SYNOD, "compose", folder / "app-compose.json")
        manifest = dict(json.loads((folder / "app-compose.json").read_text()))
        machine.write(machine.INIT_SCRIPT, manifest["init_script"])
        packed = "".join(it.read_text() for it in folder.glob("app-compose.files/variables.env"))
        self._packed[manifest["docker_compose_file"]] = dict(re.findall(r"(?m)^(SYNOD_FILES_\d)=(.*)$", packed))
        return manifest

    def variables(self, manifest: Json, **own: str) -> dict[str, str]:
        """Those that dstack would pass on."""
        nodes = ",".join(f"https://{OUTSIDE}:{port}" for port in self.cluster.ports)
        own = {"SYNOD_GUARD_NODES": nodes, "SYNOD_SIDECAR_NODES": nodes} | own
        own |= self._packed.get(manifest["docker_compose_file"], {})
        own["SYNOD_VARIABLES_SECRET"] = (self.folder / "secret").read_text().strip()
        return {name: it for name, it in own.items() if name in manifest["allowed_envs"]}

    @contextlib.contextmanager
    def cut_off(self, *copies: "Copy") -> Iterator[None]:
        """Drops the packets from these copies to the nodes, or from all copies."""
        sources = [it.subnet for it in copies] or ["0.0.0.0/0"]
        rule = f"PREROUTING -t mangle -s {','.join(sources)} -d {OUTSIDE} -j DROP"
        machine.shell(f"iptables -I {rule}")
        yield
        machine.shell(f"iptables -D {rule}")


@contextlib.contextmanager
def cluster(folder: Path) -> Iterator[clusters.Cluster]:
    port = free_ports(30)
    it = clusters.Cluster(range(port, port + 1), [], folder / "up.log")
    command = [SYNOD, "up", "--nodes=1", "--apps=1", f"--data-dir={it.data}", f"--base-http-port={port}"]
    command += [f"--rpc-port={port + 10}", f"--udp-port-base={port + 20}"]
    # PostgreSQL does not fit in the default quota without a bucket.
    command = ["env", "SYNOD_KV_APP_QUOTA=256", *command]
    with (folder / "up.log").open("w") as log, running(command, stdout=log, stderr=log):
        eventually("the cluster is ready", lambda: "ready" in (folder / "up.log").read_text())
        yield it


@contextlib.contextmanager
def stage(folder: Path) -> Iterator[Stage]:
    with cluster(folder) as it:
        machine.use_agent(it.data / "agents/app1.sock")
        machine.shell(f"sysctl -w net.ipv4.conf.all.route_localnet=1; ip address replace {OUTSIDE}/32 dev lo")
        for chain in ("PREROUTING", "OUTPUT"):
            machine.shell(f"iptables -t nat -I {chain} -d {OUTSIDE} -j DNAT --to-destination 127.0.0.1")
        yield Stage(it, folder)


class Copy:
    """Does with an app-compose.json what dstack's guest does, but with a subnet and an address of its own."""

    def __init__(self, stage: Stage, number: int, manifest: Json, **variables: str) -> None:
        self.name, self.address, self.subnet = f"copy{number}", f"10.0.3.{number}", f"10.4.{number}.0/24"
        self.container = f"{self.name}-application-1"
        text = re.sub(r'(?m)^( {6}- ")(\d+:\d+")$', rf"\g<1>{self.address}:\2", manifest["docker_compose_file"])
        text, count = re.subn(r"subnet: \S+", f"subnet: {self.subnet}", text)
        text += "" if count else f"networks: {{default: {{ipam: {{config: [subnet: {self.subnet}]}}}}}}\n"
        self.project = Project(self.name, text, stage.variables(manifest, **variables))

    def up(self) -> None:
        machine.shell(f"ip address replace {self.address}/32 dev lo")
        self.project.up()

    def _get(self, path: str) -> str:
        """The body of any answer, or nothing."""
        connection = HTTPConnection(self.address, HEALTH_PORT, 30)
        with contextlib.suppress(OSError, HTTPException), contextlib.closing(connection):
            connection.request("GET", path)
            return connection.getresponse().read().decode().strip()
        return ""

    def health(self) -> str:
        return self._get("/health")

    def awaits(self, state: str) -> None:
        eventually(f"{self.name} is {state}", lambda: self.health().split("\n")[0] == state)

    def metric(self, name: str) -> float:
        (value,) = re.findall(rf"(?m)^synod_guard_{name} (\S+)", self._get("/metrics"))
        return float(value)

    def pid(self) -> int:
        """Guard's, on the host."""
        return int(machine.inspect(self.container)["State"]["Pid"])

    def shell(self, script: str) -> str:
        """Runs in guard's container, where `docker` speaks to the private engine."""
        enter = f"nsenter --all --target {self.pid()} env DOCKER_HOST=unix:///run/synod/engine.sock sh -e"
        return machine.shell(enter, script)
