"""The owner's side: `deploy.toml` as `synod deploy --init simulator` writes it, and the nodes that it describes."""

import json
import os
import shutil
import signal
import ssl
import subprocess
import tomllib
from contextlib import suppress
from pathlib import Path
from typing import Any

from harness.clusters import check_tolerance
from harness.tools import OWNER_KEY, Json, request, run, toml, until

FILES = Path("deploy")
# For each step of `synod deploy`. Several clusters of debug builds can share two cores.
TIMEOUT_S = 180
PORT = 8180
HOSTS = range(1, 10)
SCHEDULE = {"to": "backups", "interval": "15s"}


class Deployment:
    """Operations edit `file`, and then call `apply`."""

    def __init__(self, binary: Path, voters: int) -> None:
        self.program = Path("synod").absolute()
        self.program.touch()
        self.install(binary)
        self.synod("deploy", "--init", "simulator")
        self.file: Json = tomllib.loads(Path("deploy.toml").read_text())
        self.file["backup"] = SCHEDULE
        self.file["node"] = {str(it): {"host": str(it)} for it in HOSTS[:voters]}
        # This is how `synod deploy --init` sets up a cluster at a real provider.
        self.synod("deploy", "--init", "dstack", "real.toml")
        self.file["options"] = tomllib.loads(Path("real.toml").read_text())["options"]
        self.tokens = len(self.nodes)
        # The host that has been unused for longest comes first, so that the clients' first addresses stay dead.
        self.free_hosts = [str(it) for it in HOSTS[self.tokens :]]
        self.plan = ""
        self.apply()
        assert ("survive_compromised_node = true" in (FILES / "follow.toml").read_text()) == (voters == 4)
        self.contract: str = json.loads((FILES / "state.json").read_text())["contract"]
        os.environ.update(SYNOD_CONTRACT=self.contract, SYNOD_RPC=f"http://127.0.0.1:{PORT}", SYNOD_KEY=OWNER_KEY)

    def install(self, binary: Path) -> None:
        """The simulator starts each node from its own path, so a node gets this binary at its next start."""
        run("mount", "--bind", binary, self.program)
        self.binary = binary

    @property
    def nodes(self) -> Json:
        return self.file["node"]

    def synod(self, *words: str | Path, code: int = 0) -> str:
        return run(self.program, *words, code=code)

    def deploy(self, *flags: str, code: int = 0) -> str:
        Path("deploy.toml").write_text(toml(self.file))
        words = [str(self.program), "deploy", *flags]
        done = subprocess.run(words, input=b"", stdout=subprocess.PIPE, stderr=subprocess.STDOUT, check=False)
        output = done.stdout.decode()
        with Path("deploy.log").open("a") as log:
            print("$ synod deploy", *flags, f"\n{output}exit code {done.returncode}", file=log)
        assert done.returncode == code, f"synod deploy exited with code {done.returncode}:\n{output[-1500:]}"
        return output

    def apply(self, *flags: str, code: int = 0) -> str:
        """Keeps what the command has shown before its first step, and returns the rest."""
        output = self.deploy("--yes", f"--timeout={TIMEOUT_S}s", "--top-up", *flags, code=code)
        self.plan, _, rest = output.partition("\n1/")
        return rest

    def announced(self, word: str) -> None:
        """A step that needs a person is allowed only if the last plan has named it."""
        tasks = [line for line in self.plan.splitlines() if line.startswith("by hand")]
        assert any(word in task for task in tasks), f"the plan does not mention `{word}` among {tasks}"

    def urls(self) -> dict[str, str]:
        return {node: f"https://127.0.0.1:{PORT + int(it['host'])}" for node, it in self.nodes.copy().items()}

    def connection(self, node: str) -> list[str]:
        return [f"--node={self.urls()[node]}", f"--tls-ca={FILES}/ca.pem"]

    def token(self) -> str:
        return (FILES / "api-token").read_text().strip()

    def get(self, node: str, path: str) -> Any:
        tls = ssl.create_default_context(cafile=FILES / "ca.pem")
        return request(self.urls()[node] + path, tls=tls, Authorization=f"Bearer {self.token()}")

    def statuses(self) -> dict[str, Json]:
        return until("each node's status", lambda: {node: self.get(node, "/status") for node in self.nodes})

    def incarnations(self) -> dict[str, int]:
        return {node: status["incarnation"] for node, status in self.statuses().items()}

    def await_health(self) -> None:
        """Exactly the nodes of the file are voters, and all of them serve."""

        def is_healthy() -> bool:
            for node in self.nodes:
                status = self.get(node, "/status")
                check_tolerance(status)
                critical = [it for it in status.get("conditions", []) if it["severity"] == "critical"]
                # The application's own checks cover its volume.
                critical = [it for it in critical if not it["code"].startswith("volume_")]
                if status["phase"] != "serving" or status["muted"] or critical:
                    raise OSError(f"node {node}: {status['summary']} {critical}")
                voters = [it for it in self.get(node, "/upgrade")["members"] if it["voter"]]
                if {str(it["token_id"]) for it in voters if it["caught_up"]} != self.nodes.keys():
                    raise OSError(f"node {node} knows the voters {voters}")
                if len(voters) != len(self.nodes):
                    raise OSError(f"node {node} still has {len(voters)} voters")
            return True

        until("a healthy cluster", is_healthy)

    def folder(self, node: str) -> Path:
        """The node's VM in the simulator."""
        host = int(self.nodes[node]["host"])
        files = FILES.glob("simulator/vms/synod-[0-9]*/vm.json")
        (file,) = (it for it in files if json.loads(it.read_text())["host"] == host)
        return file.parent

    def pid(self, node: str) -> int:
        flag = f"--data-dir={self.folder(node).relative_to(FILES)}/data"
        for process in Path("/proc").glob("[0-9]*"):
            with suppress(OSError):
                if flag in (process / "cmdline").read_text().split("\0"):
                    return int(process.name)
        raise AssertionError(f"node {node} does not run")

    def leader(self) -> str:
        return str(until("a leader", lambda: [node for node, it in self.statuses().items() if it["is_leader"]])[0])

    def power_off(self, node: str) -> None:
        """It stays down until the next deployment."""
        folder, pid = self.folder(node), self.pid(node)
        os.kill(pid, signal.SIGSTOP)
        stopped = json.loads((folder / "vm.json").read_text()) | {"is_started": False}
        (folder / "stopped.json").write_text(json.dumps(stopped))
        (folder / "stopped.json").rename(folder / "vm.json")
        os.kill(pid, signal.SIGKILL)
        until("the VM to stop", lambda: not json.loads((folder / "guest.json").read_text())["is_running"])

    def destroy(self, node: str) -> str:
        """Returns the name of the VM."""
        folder = self.folder(node)
        vm = json.loads((folder / "vm.json").read_text())
        self.power_off(node)
        shutil.rmtree(folder)
        return str(vm["name"])

    def kill(self, nodes: list[str]) -> None:
        """Returns when the simulator has started them again."""
        before = self.incarnations()
        for pid in [self.pid(node) for node in nodes]:
            os.kill(pid, signal.SIGKILL)
        for node in nodes:
            until(f"node {node}", lambda node=node: self.get(node, "/status")["incarnation"] > before[node])
