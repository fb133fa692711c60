"""Runs examples/postgres under guard, each copy as process 1 of its own namespaces. It needs root."""

import contextlib
import itertools
import os
import signal
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from harness import guarded, tools
from harness.tools import descendants, run

# As in containers, the same process ids occur on every machine, and a kill leaves no shared memory behind.
MACHINE = ["unshare", "--pid", "--ipc", "--uts", "--fork", "--kill-child", "--mount-proc", "sh", "-ec"]
MACHINE += ['mount -t tmpfs none /dev/shm; hostname "$0"; exec "$@"']
ENTRYPOINT = tools.ROOT / "examples/postgres/entrypoint"
READY = "ready to accept connections"
NUMBERS = itertools.count(1)
# A standby does not hold its port, so these are below the ports that the kernel assigns.
FIRST_PORT = 10_000


def programs() -> Path:
    return max(Path("/usr/lib/postgresql").glob("*/bin"))


def client(program: str, ports: Sequence[int], *words: object) -> list[str]:
    """The command of a client that tries each port in turn."""
    hosts = ",".join(f"127.0.0.1:{port}" for port in ports)
    url = f"postgresql://postgres@{hosts}/postgres?connect_timeout=10"
    return [str(word) for word in (programs() / program, *words, url)]


def sql(ports: Sequence[int], *statements: str, timeout_s: float = 3_600) -> str:
    commands = [f"--command={it}" for it in statements]
    return run(*client("psql", ports, "-XAtq", "--set=ON_ERROR_STOP=1", *commands), timeout_s=timeout_s)


@dataclass
class Machine:
    name: str
    port: int
    copy: guarded.Copy

    @property
    def guard(self) -> int:
        return tools.children(self.copy.process.pid)[0]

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
        return self.copy.metric(name)


class Database:
    """Starts the copies of one database."""

    def __init__(self, machines: guarded.Machines, name: str, options: Sequence[object], **settings: object) -> None:
        self.machines, self.name, self.options = machines, name, list(options)
        self.settings = [f"--{key}={value}" for key, value in settings.items()]
        # For the user postgres.
        machines.root.chmod(0o755)

    def start(self, *options: object, folder: Path | None = None, commit_on: str = "fsync") -> Machine:
        folder, number = folder or self.machines.empty(self.name), next(NUMBERS)
        name, port = f"machine-{number}", FIRST_PORT + number
        guard = [*self.machines.command(self.name, folder), f"--commit-on={commit_on}", "--health=127.0.0.1:0"]
        program = [ENTRYPOINT, folder, "-p", port, *self.settings]
        command = [*MACHINE, name, *guard, *self.options, *options, "--", *program]
        return Machine(name, port, self.machines.spawn(command, folder))
