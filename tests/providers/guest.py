"""Hosts and their CVMs. A guest makes dstack's checks at boot, and then starts its agent and its container."""

import json
import shutil
import threading
import uuid
from dataclasses import dataclass, field
from pathlib import Path

import network
from agent import PHALA_SEED, SEED, Agent, phala_world
from container import Container
from gateway import Gateway
from harness.tools import run
from kms import Kms
from programs import sha256

OS_IMAGE = "dstack-0.6.9"
# The fields of `Requirements` in dstack-types, which denies all others.
REQUIREMENTS = {
    "ephemeral_data_disk",
    "gpu_policy",
    "health_check",
    "health_status_file",
    "launch_token_hash",
    "platforms",
    "tdx_measure_acpi_tables",
}


@dataclass
class Host:
    number: int
    device: str
    gateway: str
    images: list[str] = field(default_factory=lambda: [OS_IMAGE])
    tcb_status: str = "UpToDate"
    is_down: bool = False
    # A hosts file that its guests get in place of the site's.
    names: Path | None = None
    clock_offset_s: int = 0


@dataclass(frozen=True)
class Config:
    """A change takes effect at the next boot."""

    app: str
    compose: str
    variables: dict[str, str]
    image: str
    vcpus: int
    memory_mb: int
    disk_gb: int
    gateway_urls: list[str] = field(default_factory=list)


class Fleet:
    """All hosts, and the record of what they were asked to run."""

    def __init__(self, kms: Kms, gateway: Gateway, folder: Path) -> None:
        self.kms, self.gateway, self.folder = kms, gateway, folder
        # Host 4 is the spare. It shares a gateway with host 3, because the other nodes must know its domain.
        self.hosts = {n: Host(n, device, f"gateway{min(n, 3)}.test") for n, device in kms.world.devices.items()}
        self.cvms: list[Cvm] = []
        # The host and the app id of each.
        self.orders: list[tuple[int, str]] = []
        # The app ids under Phala's default KMS, which has no contract.
        self.phala_apps: set[str] = set()
        self.refused_boots: list[str] = []

    def order(self, name: str, host: Host, config: Config) -> "Cvm":
        self.orders.append((host.number, config.app))
        self.cvms.append(Cvm(self, name, host, config))
        return self.cvms[-1]

    def refusal(self, host: Host, config: Config) -> str | None:
        """Why this guest would not boot now."""
        compose = json.loads(config.compose)
        requirements = compose.get("requirements") or {}
        if unknown := requirements.keys() - REQUIREMENTS:
            return f"unknown field `{min(unknown)}` in requirements"
        if requirements and compose["manifest_version"] != "3":
            return 'requirements need manifest_version "3"'
        if "dstack-tdx" not in requirements.get("platforms", ["dstack-tdx"]):
            return "the platform is not among requirements.platforms"
        is_phalas = config.app in self.phala_apps
        if compose.get("key_provider_id") not in (None, "", (phala_world() if is_phalas else self.kms.world).kms_id):
            return "key_provider_id names another KMS"
        if is_phalas:
            return None
        return self.kms.refusal(config.app, sha256(config.compose), host.device, host.tcb_status)


class Cvm:
    def __init__(self, fleet: Fleet, name: str, host: Host, config: Config) -> None:
        self.id, self.name, self.host, self.config = str(uuid.uuid4()), name, host, config
        self.instance_id: str | None = None
        self.boot_error = ""
        self.boots = 0
        self._fleet = fleet
        self._namespace, self._address = network.add_guest(len(fleet.orders))
        self._disk = fleet.folder / self._namespace
        self._disk.mkdir(parents=True)
        self.log = self._disk / "node.log"
        self._shutdown, self._power_cut = threading.Event(), threading.Event()
        self._thread = threading.Thread()

    @property
    def address(self) -> str:
        return self._address

    @property
    def is_application(self) -> bool:
        return "SYNOD_GUARD_NODES" in self.config.variables

    def set_link(self, state: str) -> None:
        """While it is down, the guest sends no reset either."""
        run("ip", "link", "set", self._namespace, state)

    @property
    def status(self) -> str:
        if self._thread.is_alive():
            return "stopping" if self._shutdown.is_set() else "running"
        return "exited" if self.boot_error and not self._shutdown.is_set() else "stopped"

    def start(self) -> None:
        """Does nothing while the guest is up, even if it is shutting down."""
        if self._thread.is_alive():
            return
        self._shutdown.clear()
        self._power_cut.clear()
        self.boots += 1
        self.boot_error = self._fleet.refusal(self.host, self.config) or ""
        if self.boot_error:
            self._fleet.refused_boots.append(f"{self.name}: {self.boot_error}")
            return
        self._thread = threading.Thread(target=self._run, args=[self.config], daemon=True)
        self._thread.start()

    def shut_down(self) -> None:
        self._shutdown.set()

    def power_off(self) -> None:
        self._power_cut.set()
        self.stop()

    def stop(self) -> None:
        self.shut_down()
        if self._thread.is_alive():
            self._thread.join()

    def _run(self, config: Config) -> None:
        compose, file = json.loads(config.compose), self._disk / "app-compose.json"
        socket = Path(f"/run/{self._namespace}.sock")
        file.write_text(config.compose)
        variables = {name: value for name, value in config.variables.items() if name in compose["allowed_envs"]}
        # Init scripts do not run. This is the one effect that matters without Docker.
        if "/var/lib/docker/volumes" in str(compose.get("init_script")):
            shutil.rmtree(self._disk / "volumes", ignore_errors=True)
        try:
            container = Container(compose["docker_compose_file"], variables, self._namespace, self._disk, socket)
            seed = PHALA_SEED if config.app in self._fleet.phala_apps else SEED
            agent = Agent([self.host.number], "--socket", socket, "--compose", file, "--app-id", config.app, seed=seed)
        except (ValueError, RuntimeError) as why:
            self.boot_error = str(why)
            self._fleet.refused_boots.append(f"{self.name}: {why}")
            return
        (instance_id,) = agent.printed["instance"]
        if compose.get("gateway_enabled") or compose.get("tproxy_enabled"):
            self._fleet.gateway.register(instance_id, config.app, self.host.gateway, self._address)
            if compose.get("public_logs"):
                self._fleet.gateway.publish_log(instance_id, self.host.gateway, self.log)
        self.instance_id = instance_id
        container.set_surroundings(self.host.names, self.host.clock_offset_s)
        container.run(self._shutdown, self._power_cut)
        agent.stop()
