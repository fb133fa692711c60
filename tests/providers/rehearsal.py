"""One site with its owner's folder, and the rules that hold after every run of `synod deploy`."""

import os
import subprocess
import time
from collections import Counter
from collections.abc import Callable
from pathlib import Path

import agent
import gateway
import kms
import network
import registry
import vmm
from chain import Chain
from client import Client
from faults import Provider
from guest import OS_IMAGE, Fleet
from harness.clusters import ROLLBACK_TOLERANCE
from harness.tools import OWNER_KEY, SYNOD, Json, run, toml
from phala import API_KEY, Phala
from phala_cloud import Cloud
from programs import FOUNDRY

LOCAL_CHAIN = 31337
TIMEOUT_S = 300


class Site:
    """Tests edit `keys`, `options`, `nodes` and `applications`. Each run first writes them to deploy.toml."""

    def __init__(
        self, provider: str, folder: Path, chain_id: int = LOCAL_CHAIN, lag_blocks: int = 2, hosts: int = 4
    ) -> None:
        self.provider, self.folder, self.programs = provider, folder, folder / "bin"
        network.set_up()
        world = agent.describe(list(range(1, hosts + 1)), Path("/run/agents"))
        self.chain = Chain(chain_id, lag_blocks)
        self.kms = kms.Kms(self.chain, world)
        rpc_tls = network.server_tls(gateway.RPC_HOSTS, folder / "rpc-ca.pem")
        self.fleet = Fleet(self.kms, gateway.Gateway(rpc_tls), folder / "guests")
        self.client = Client(folder / "deploy")
        self.programs.mkdir()
        (self.programs / "synod").symlink_to(SYNOD)
        self.stand_in: Provider = (Phala if provider == "phala" else vmm.Vmm)(self.fleet, folder)
        self.environment = dict(os.environ, PATH=f"{self.programs}:{os.environ['PATH']}", SYNOD_KEY=OWNER_KEY)
        registry.start(folder / "registry-ca.pem")
        roots = [it.read_text() for it in (folder / "registry-ca.pem", folder / "hosts-ca.pem") if it.exists()]
        (folder / "system-ca.pem").write_text("".join(roots))
        self.environment["SSL_CERT_FILE"] = str(folder / "system-ca.pem")
        self.keys: Json = {
            "name": "synod",
            "provider": provider,
            "image": f"registry.test/synod@sha256:{'a' * 64}",
            "os-image": OS_IMAGE,
            "os-image-hash": world.os_image_hash,
            "chain-id": chain_id,
            "rpc": gateway.RPC_URLS,
            "kms-contract": self.kms.contract,
            "delay": "2s",
            "tcb-grace": "none",
            "backup": "none",
        }
        self.options: Json = {"rpc-ca": (folder / "rpc-ca.pem").read_text(), "rollback-tolerance": ROLLBACK_TOLERANCE}
        self._flags = ["--rpc-ca=rpc-ca.pem"]
        if chain_id == LOCAL_CHAIN:
            self.options |= {"insecure-simulator-root": world.quote_root, "collateral": "agent"}
        else:
            self.keys["fund"] = "90d"
            self.use_keystore()
        self.nodes = {number: self.node_on(number) for number in (1, 2, 3)}
        self.applications: Json = {}
        self._log_in()

    def use_keystore(self) -> None:
        """Only the local chain takes a key from the environment."""
        flags = [f"--keystore-dir={self.folder}", f"--private-key={OWNER_KEY}", "--unsafe-password=rehearsal"]
        run(FOUNDRY / "cast", "wallet", "import", "owner.json", *flags)
        (self.folder / "password").write_text("rehearsal")
        self._flags += ["--keystore=owner.json", "--password-file=password"]

    def _log_in(self) -> None:
        """Each provider also gets a variable that `synod deploy` must not pass on."""
        if self.provider == "phala":
            self.environment |= {"PHALA_CLOUD_API_KEY": API_KEY, "PRIVATE_KEY": OWNER_KEY}
            return
        self.keys["kms-url"] = kms.URL
        self.environment["DSTACK_VMM_TOKEN"] = vmm.token(self.fleet.hosts[1])
        for number, host in self.fleet.hosts.items():
            (self.folder / f"host{number}.token").touch(0o600)
            (self.folder / f"host{number}.token").write_text(vmm.token(host) + "\n")

    @property
    def cloud(self) -> Cloud:
        assert isinstance(self.stand_in, Phala)
        return self.stand_in.cloud

    @property
    def vmm(self) -> vmm.Vmm:
        assert isinstance(self.stand_in, vmm.Vmm)
        return self.stand_in

    def use_image(self, name: str) -> None:
        self.keys["os-image"] = name
        for host in self.fleet.hosts.values():
            host.images = [name]

    def node_on(self, host_number: int) -> Json:
        host = self.fleet.hosts[host_number]
        return self.stand_in.node_table(host) | {"device": host.device, "gateway": host.gateway}

    def write_file(self) -> None:
        tables = {"options": self.options} | {f"node.{number}": it for number, it in self.nodes.items()}
        tables |= {f"app.{name}": it for name, it in self.applications.items()}
        (self.folder / "deploy.toml").write_text(toml(self.keys | tables))

    def output(self) -> str:
        """Of the current or last run."""
        return (self.folder / "deploy.log").read_text()

    def run(self, *flags: str, kill_if: Callable[[], bool] = lambda: False) -> int:
        """Returns the exit code."""
        self.write_file()
        running = [it for it in self.fleet.cvms if it.status == "running" and not it.is_application]
        command = [str(SYNOD), "deploy", *self._flags, f"--timeout={TIMEOUT_S}s", *flags]
        with (self.folder / "deploy.log").open("w") as log:
            child = subprocess.Popen(
                command, cwd=self.folder, env=self.environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )
        while child.poll() is None and not self.fleet.refused_boots and not kill_if():
            time.sleep(0.1)
        child.kill()
        code = child.wait()
        with (self.folder / "runs.log").open("a") as log:
            print("$ synod deploy", *flags, f"\n{self.output()}exit code {code}", file=log)
        assert not self.fleet.refused_boots, self.fleet.refused_boots
        assert not self.stand_in.violations, self.stand_in.violations
        assert len(set(self.fleet.orders)) == len(self.fleet.orders), f"ordered twice: {self.fleet.orders}"
        wanted = [it["device"] for it in self.nodes.values()]
        stopped = [it.name for it in running if it.status != "running" and it.host.device in wanted]
        assert not stopped, f"left stopped: {stopped}"
        return code

    def deploy(self, *flags: str, code: int = 0) -> str:
        found = self.run("--yes", *flags)
        assert found == code, f"expected exit code {code}, found {found}"
        return self.output()

    def paid(self) -> int:
        """The number of the owner's transactions, none of which may repeat another."""
        calls = Counter((it["to"], it["input"]) for it in self.chain.payments())
        repeated = [(to, data[:74]) for (to, data), count in calls.items() if count > 1]
        assert not repeated, f"paid twice: {repeated}"
        return len(calls)

    def refuses(self, word: str, *flags: str) -> str:
        """The run must fail and name its cause, before it pays for anything or changes any CVM."""

        def state() -> object:
            return self.paid(), [(it.id, it.boots, it.config) for it in self.fleet.cvms]

        before = state()
        _, _, error = self.deploy(*flags, code=1).partition("synod: ")
        assert word in error, f"the error does not name {word}"
        assert state() == before, f"the fault of {word} was noticed too late"
        return error

    def check_cluster(self) -> None:
        """Exactly the CVMs of the file exist, they run the published file, and they serve."""
        compose = (self.folder / "deploy/app-compose.json").read_text()
        assert self.keys["image"] in compose
        cvms = [it for it in self.fleet.cvms if not it.is_application]
        found = sorted((it.host.device, it.status, it.config.compose == compose) for it in cvms)
        assert found == sorted((it["device"], "running", True) for it in self.nodes.values()), found
        self.client.check()
