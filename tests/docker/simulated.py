"""An application that `synod deploy` runs on the simulator, whose hosts give its file to this machine's Docker."""

import contextlib
import json
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import images
import machine
from harness.tools import SYNOD, Json, free_ports, run, running, toml
from machine import TIMEOUT_S, eventually, report
from probes import fetch

NAME = "web"
# The first development account, with which the commands sign on the simulator.
OWNER = "0xf39Fd6e51aad88F6F4ce6aB8827279cffFb92266"


class Deployment:
    """One node, and the application `web`. Tests write its files to `folder`, and may edit `table`."""

    def __init__(self, folder: Path, copies: int) -> None:
        self.folder, self._port = folder, free_ports(20)
        # The commands' program, which the simulator also runs as the nodes and as guard.
        self.binary = SYNOD
        # The copies reach this port of the machine's loopback, and the simulator does not use it.
        self.spare_port = self._port + 9
        # Further settings at the top of deploy.toml.
        self.settings: Json = {}
        self.table: Json = {"compose": "compose.yaml", "bucket": "bucket", "quota": "256MiB"}
        self.table |= {f"host.{it}": {"host": str(it)} for it in range(1, copies + 1)}

    def write(self, files: dict[str, str]) -> None:
        for name, text in files.items():
            (self.folder / name).parent.mkdir(parents=True, exist_ok=True)
            (self.folder / name).write_text(text)

    def command(self, *words: object) -> list[str]:
        return ["env", f"--chdir={self.folder}", str(self.binary), *map(str, words)]

    def synod(self, *words: object, code: int = 0, with_errors: bool = False) -> str:
        return run(*self.command(*words), code=code, with_errors=with_errors)

    def try_deploy(self, *flags: str) -> subprocess.CompletedProcess[str]:
        """Creates or upgrades everything. The result's `stdout` has the errors too."""
        file = {"name": self.folder.name.lower().replace("_", "0"), "provider": "simulator", "delay": "1s"}
        file |= self.settings | {"port": self._port, "node.1": {"host": "1"}, f"app.{NAME}": self.table}
        self.write({"deploy.toml": toml(file)})
        flags = flags if any(it.startswith("--timeout") for it in flags) else (f"--timeout={TIMEOUT_S}s", *flags)
        streams: Json = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        done = subprocess.run(self.command("deploy", "--yes", *flags), text=True, check=False, **streams)
        report(f"synod deploy has exited with code {done.returncode}")
        return done

    def deploy(self, *flags: str, code: int = 0) -> str:
        """Returns the output of a deployment that must exit with `code`."""
        done = self.try_deploy(*flags)
        assert done.returncode == code, done.stdout
        return done.stdout.strip()

    def status(self) -> dict[str, Json]:
        """What `synod app status` says about each copy, by its name."""
        done = subprocess.run(self.command("app", "status", NAME, "--json"), capture_output=True, check=False)
        return dict(json.loads(done.stdout or "{}"))

    def copy_that_is(self, state: str) -> str:
        """Waits for a copy in that state, and returns its name."""

        def find() -> str | None:
            return next((name for name, it in self.status().items() if it["state"] == state), None)

        return eventually(f"a copy is {state}", find)

    def project(self, copy: str) -> str:
        """The name by which Docker Compose knows the copy."""
        (folder,) = (self.folder / "deploy/simulator/vms").glob(f"{copy}-*")
        return folder.name

    def container(self, copy: str, service: str = "application") -> str:
        """Guard's container."""
        return f"{self.project(copy)}-{service}-1"

    def docker(self, copy: str, *words: str) -> str:
        """Runs a command on the copy's private engine."""
        return run("docker", "exec", self.container(copy), "docker", "--host=unix:///run/synod/engine.sock", *words)

    def address(self, copy: str) -> str:
        """Where the copy has its published ports, as a gateway would reach them."""
        (network,) = machine.inspect(self.container(copy, "network"))["NetworkSettings"]["Networks"].values()
        return str(network["IPAddress"])

    @contextlib.contextmanager
    def connected(self) -> Iterator[int]:
        """Runs `synod connect`, and yields its port."""
        port = free_ports(1)
        command = self.command("connect", NAME, f"--listen={port}")
        with (self.folder / "connect.log").open("w") as log, running(command, stdout=log, stderr=log):
            yield port

    def fail_over(self, port: int, path: str = "/") -> str:
        """Kills the serving copy, and returns the standby's first answer."""
        holder, address = self.copy_that_is("serving"), self.address(self.copy_that_is("standby"))
        assert fetch(address, port, path) is None
        began = time.monotonic()
        run("docker", "kill", self.container(holder))
        answer = eventually("the standby answers", lambda: fetch(address, port, path))
        report(f"the failover took {time.monotonic() - began:.1f} s")
        return answer

    def remove(self) -> None:
        copies = [it.parent.name for it in self.folder.rglob("compose.json")]
        if (self.folder / "deploy").exists():
            self.synod("deploy", "--stop")
        for copy in copies:
            run("docker", "compose", f"--project-name={copy}", "down", "--volumes")


@contextlib.contextmanager
def deployment(folder: Path, *stock_images: str, copies: int = 2) -> Iterator[Deployment]:
    for image in (images.ENGINE, *stock_images):
        images.pull(image)
    with contextlib.ExitStack() as stack:
        it = Deployment(folder, copies)
        stack.callback(it.remove)
        yield it
