"""Runs examples/postgres under guard, each copy as process 1 of its own namespaces. It needs root."""

import contextlib
import itertools
import os
import re
import signal
import subprocess
import sys
import urllib.request
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

import clusters
import guarded
import postgres

# As in containers, the same process ids occur on every machine, and a kill leaves no shared memory behind.
MACHINE = ["unshare", "--pid", "--ipc", "--uts", "--fork", "--kill-child", "--mount-proc", "sh", "-ec"]
MACHINE += ['mount -t tmpfs none /dev/shm; hostname "$0"; exec "$@"']
ENTRYPOINT = clusters.ROOT / "examples/postgres/entrypoint"
READY = "ready to accept connections"
NUMBERS = itertools.count(1)
# A standby does not hold its port, so these are below the ports that the kernel assigns.
FIRST_PORT = 10_000


def enter_own_network() -> None:
    """Runs this script again in a network namespace that has only loopback, where every port is free."""
    if not os.environ.get("HAS_OWN_NETWORK"):
        os.environ.update(HAS_OWN_NETWORK="1", SYNOD_BINARY=clusters.synod_binary())
        os.execvp("unshare", ["unshare", "--net", "sh", "-ec", 'ip link set lo up; exec "$@"', "sh", *sys.orig_argv])


def client(program: str, ports: Sequence[int], *words: object) -> list[str]:
    """The command of a client that tries each port in turn."""
    hosts = ",".join(f"127.0.0.1:{port}" for port in ports)
    url = f"postgresql://postgres@{hosts}/postgres?connect_timeout=10"
    return [str(word) for word in (postgres.tools() / program, *words, url)]


def run(command: Sequence[str], timeout_s: float = 3_600) -> str:
    ended = subprocess.run(command, text=True, capture_output=True, timeout=timeout_s, check=False)
    if ended.returncode:
        raise OSError(f"{Path(command[0]).name} exited with {ended.returncode}: {ended.stdout}{ended.stderr}")
    return ended.stdout.strip()


def sql(ports: Sequence[int], *statements: str, timeout_s: float = 3_600) -> str:
    commands = [f"--command={it}" for it in statements]
    return run(client("psql", ports, "-XAtq", "--set=ON_ERROR_STOP=1", *commands), timeout_s)


def descendants(pid: int) -> list[int]:
    with contextlib.suppress(OSError):
        return [it for child in clusters.children(pid) for it in (child, *descendants(child))]
    return []


@dataclass
class Machine:
    name: str
    port: int
    copy: guarded.Copy

    @property
    def guard(self) -> int:
        return clusters.children(self.copy.process.pid)[0]

    def ready(self) -> "Machine":
        self.copy.says(READY)
        return self

    def signal(self, number: int) -> None:
        """Reaches all of its processes."""
        for pid in [self.guard, *descendants(self.guard)]:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, number)

    def stop(self) -> None:
        os.kill(self.guard, signal.SIGINT)
        self.copy.ends(0)

    def metric(self, name: str) -> float:
        return metric(self.copy, name)


def metric(copy: guarded.Copy, name: str) -> float:
    """The copy needs --health."""
    url = copy.says("health and metrics are on").split()[-1]
    with urllib.request.urlopen(f"{url}/metrics", timeout=clusters.WAIT_S) as response:
        return float(re.findall(rf"(?m)^synod_guard_{name} (\S+)", response.read().decode())[0])


class Database:
    """Starts the copies of one database."""

    def __init__(self, machines: guarded.Machines, name: str, options: Sequence[object], **settings: object) -> None:
        self.machines, self.name, self.options = machines, name, list(options)
        self.settings = [f"--{key}={value}" for key, value in settings.items()]
        # For the user postgres.
        machines.root.chmod(0o755)

    def start(self, *options: object, folder: Path | None = None) -> Machine:
        folder, number = folder or self.machines.empty(self.name), next(NUMBERS)
        name, port = f"machine-{number}", FIRST_PORT + number
        guard = [*self.machines.command(self.name, folder), "--commit-on=fsync", "--health=127.0.0.1:0"]
        program = [ENTRYPOINT, folder, "-p", port, *self.settings]
        command = [*MACHINE, name, *guard, *self.options, *options, "--", *program]
        return Machine(name, port, self.machines.spawn(command, folder))
