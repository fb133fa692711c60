"""Runs programs under `synod guard`, for its benchmark and its tests."""

import contextlib
import os
import re
import signal
import subprocess
import tempfile
import threading
import urllib.error
import urllib.request
from collections.abc import Iterable, Iterator, Sequence
from copy import copy as shallow_copy
from pathlib import Path

from harness import clusters, tools
from harness.tools import until

# Guard's exit codes.
MISMATCH, NEEDS_APPROVAL, FENCED, UNAVAILABLE = 120, 121, 122, 123


class Copy:
    """One guard with its program, which runs in the directory. `lines` is the output of both."""

    def __init__(self, command: Sequence[object], folder: Path) -> None:
        self.folder = folder
        self.lines: list[str] = []
        self.process = subprocess.Popen(
            [str(word) for word in command],
            # The mount of a killed guard cannot be entered.
            cwd=folder.parent,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            start_new_session=True,
        )
        self.reader = threading.Thread(target=self.read, daemon=True)
        self.reader.start()

    def read(self) -> None:
        for line in self.process.stdout or ():
            self.lines.append(line.rstrip("\n"))

    def says(self, text: str, start: int = 0) -> str:
        """Waits for a line with this text."""

        def find() -> str:
            return next((line for line in self.lines[start:] if text in line), "")

        with contextlib.suppress(tools.GaveUp):
            return until(text, find, every_s=0.01, unless=lambda: not self.reader.is_alive())
        raise AssertionError(f"{self.folder.name} did not print {text!r}: {self.lines[-20:]}")

    def address(self) -> str:
        """The address of guard's health server. The copy needs --health."""
        return self.says("health and metrics").split("http://")[1]

    def request(self, path: str, body: bytes | None = None) -> tuple[int, str]:
        """Returns the status and the text of the health server's response."""
        try:
            response = urllib.request.urlopen(f"http://{self.address()}{path}", body, tools.WAIT_S)
        except urllib.error.HTTPError as error:
            response = error
        with response:
            return response.status, response.read().decode().strip()

    def metric(self, name: str) -> float:
        return float(re.findall(rf"(?m)^synod_guard_{name} (\S+)", self.request("/metrics")[1])[0])

    def approve(self, signature: str) -> None:
        status, text = self.request("/approval", signature.encode())
        assert status == 202, text

    def ends(self, *codes: int) -> "Copy":
        code = self.process.wait(tools.WAIT_S)
        self.reader.join(tools.WAIT_S)
        assert code in codes, f"{self.folder.name} exited with {code}: {self.lines[-20:]}"
        if self.process.stdin:
            self.process.stdin.close()
        return self

    def kill(self) -> None:
        """Ends every process at once, like the loss of the machine."""
        if self.reader.is_alive():
            with contextlib.suppress(ProcessLookupError):
                os.killpg(self.process.pid, signal.SIGKILL)
        self.ends(self.process.wait())

    def stop(self) -> None:
        self.process.terminate()
        self.ends(128 + signal.SIGTERM)


class Machines:
    """Starts copies against one cluster of `synod up --apps`."""

    def __init__(self, data: Path, root: Path) -> None:
        self.data, self.root = data, root
        self.copies: list[Copy] = []
        until("guard.flags", (data / "guard.flags").exists)
        self.flags = (data / "guard.flags").read_text().split()
        self.launcher: Sequence[object] = [tools.synod_binary()]

    def running(self, *launcher: object) -> "Machines":
        """The same machines, with another command in place of `synod`."""
        other = shallow_copy(self)
        other.launcher = launcher
        return other

    def released(self, binary: object) -> "Machines":
        """The same machines with the last release, which takes the same options."""
        return self.running(binary)

    def through(self, ports: Iterable[int]) -> "Machines":
        """The same machines, which reach the nodes at these ports."""
        other = shallow_copy(self)
        other.flags = self.flags.copy()
        other.flags[self.flags.index("--node") + 1] = ",".join(f"https://127.0.0.1:{port}" for port in ports)
        return other

    def empty(self, name: str) -> Path:
        return Path(tempfile.mkdtemp(prefix=f"{name}-", dir=self.root))

    def command(self, name: str, folder: Path, app: int = 1) -> list[object]:
        own = ["--dir", folder, "--counter", name, "--dstack-socket", self.data / f"agents/app{app}.sock"]
        return [*self.launcher, "guard", *own, *self.flags]

    def spawn(self, command: Sequence[object], folder: Path) -> Copy:
        copy = Copy(command, folder)
        self.copies.append(copy)
        return copy

    def start(
        self, name: str, program: Sequence[object], *options: object, folder: Path | None = None, app: int = 1
    ) -> Copy:
        folder = folder or self.empty(name)
        run = ["--", "env", "--chdir", folder, *program] if program else []
        return self.spawn([*self.command(name, folder, app), *options, *run], folder)

    def mount(self, name: str, *options: object, app: int = 1) -> Copy:
        """A copy whose program is idle, so that the caller can use the directory."""
        copy = self.start(name, ["sh", "-c", "echo mounted; exec cat"], *options, app=app)
        copy.says("mounted")
        return copy

    def export(self, name: str, *options: object, app: int = 1) -> Path:
        return self.start(name, [], "--export", *options, app=app).ends(0).folder


def sign(line: str, key: str = tools.OWNER_KEY) -> str:
    """Signs the approval that guard has asked for."""
    return tools.run("env", f"SYNOD_KEY={key}", tools.synod_binary(), "guard", "approve", line.strip())


@contextlib.contextmanager
def machines(cluster: clusters.Cluster) -> Iterator[Machines]:
    with tempfile.TemporaryDirectory(prefix="synod-machines-") as root:
        started = Machines(cluster.data, Path(root))
        try:
            yield started
        finally:
            for copy in started.copies:
                copy.kill()
            for line in Path("/proc/self/mounts").read_text().splitlines():
                if (point := line.split()[1]).startswith(f"{root}/"):
                    subprocess.run(["fusermount3", "-uz", point], check=True)
