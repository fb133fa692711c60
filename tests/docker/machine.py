"""The Debian guest. QEMU emulates its processor, and SSH carries commands, ports and the guest agent's socket."""

import json
import os
import shlex
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from typing import TypeVar

import network
from harness.tools import Json, run, until

TIMEOUT_S = 900
# These ports of the guest's loopback appear on ours: the nodes' links and APIs, the examples and the sidecar.
PORTS = [6001, 8081, 8082, 8083, 8000, 9000, 6379, 2379]
KERNEL_OPTIONS = (
    "root=/dev/vda rw console=ttyS0 net.ifnames=0 no_timer_check mitigations=off norandmaps cryptomgr.notests "
    f"systemd.default_timeout_start_sec={TIMEOUT_S} init_on_alloc=0 audit=0 fsck.mode=skip loglevel=4"
)
# A private mount of the site, and short enough for a socket's name.
CONTROL = "/run/ssh-control"
# The agent that listens here is the one that the guest sees.
AGENT = Path("/run/agent.sock")
STARTED_AT = time.monotonic()
T = TypeVar("T")


def report(text: str) -> None:
    print(f"{time.monotonic() - STARTED_AT:6.0f} s  {text}", flush=True)


def eventually(what: str, attempt: Callable[[], T | None]) -> T:
    """Polls slowly, because each request takes time from the emulated processors."""
    result = until(what, attempt, TIMEOUT_S, every_s=2)
    report(what)
    return result


class Machine:
    def __init__(self, prepared: Path, work: Path) -> None:
        self._prepared, self._work = prepared, work
        self._qemu: subprocess.Popen[bytes] | None = None
        options = ["BatchMode=yes", "StrictHostKeyChecking=accept-new", "UserKnownHostsFile=/run/known-hosts"]
        self._ssh = ["ssh", "-F/dev/null", "-p2222", f"-i{prepared}/key", f"-S{CONTROL}", "root@127.0.0.1"]
        self._ssh += [f"-o{it}" for it in [*options, "LogLevel=ERROR", "ExitOnForwardFailure=yes"]]
        run("cp", "--sparse=always", prepared / "disk.raw", work)

    def boot(self) -> None:
        files = self._prepared
        usr = files / "qemu/usr"
        libraries = usr / "lib/x86_64-linux-gnu"
        options = [
            ("-L", usr / "share/qemu"),
            ("-L", usr / "share/seabios"),
            ("-accel", "tcg"),
            # Emulated AVX is slower than the plain code that programs fall back on.
            ("-cpu", "Nehalem"),
            ("-smp", "2"),
            ("-m", "4G"),
            ("-display", "none"),
            ("-serial", f"file:{self._work}/console.log"),
            ("-kernel", files / "vmlinuz"),
            ("-initrd", files / "initrd.img"),
            ("-append", KERNEL_OPTIONS),
            ("-drive", f"if=virtio,format=raw,cache=unsafe,file={self._work}/disk.raw"),
            ("-netdev", "user,id=site,ipv6=off,hostfwd=tcp:127.0.0.1:2222-:22"),
            ("-device", "virtio-net-pci,netdev=site,romfile="),
            ("-device", "virtio-rng-pci"),
        ]
        program = [libraries / "ld-linux-x86-64.so.2", usr / "bin/qemu-system-x86_64", "-nodefaults"]
        variables = {"LD_LIBRARY_PATH": str(libraries), "QEMU_MODULE_DIR": str(libraries / "qemu")}
        words = [*program, *(word for it in options for word in it)]
        self._qemu = subprocess.Popen([str(it) for it in words], env=variables)
        eventually("the guest has booted", self._connect)
        self.shell("ip route add default via 10.0.2.2; systemctl start docker")
        self.expose("/run/dstack.sock", AGENT)

    def _connect(self) -> bool:
        assert self._qemu and self._qemu.poll() is None, "QEMU has exited"
        tunnels = [f"-L127.0.0.1:{port}:127.0.0.1:{port}" for port in PORTS]
        command = [*self._ssh, "-MNf", "-oConnectTimeout=20", *tunnels]
        with (self._work / "ssh.log").open("a") as log:
            return subprocess.call(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log) == 0

    def cut_power(self) -> None:
        """The guest loses everything that it has not written to its disk."""
        assert self._qemu
        self._qemu.kill()
        self._qemu.wait()
        eventually("the power is off", lambda: not os.path.exists(CONTROL))

    def restart_engine(self) -> None:
        self.shell("systemctl restart docker")
        report("the engine has restarted")

    def shell(self, script: str, stdin: str = "") -> str:
        return run("timeout", str(TIMEOUT_S), *self._ssh, f"set -e; {script}", stdin=stdin)

    def write(self, path: str, text: str) -> None:
        self.shell(f"mkdir -p {Path(path).parent}; cat >{path}; sync {path}", text)

    def expose(self, inside: str, outside: str | Path) -> None:
        """Offers one of our ports or sockets in the guest, until the next boot."""
        run(*self._ssh, "-Oforward", f"-R{inside}:{outside}")

    def reach(self, port: int, inside: str) -> None:
        """Offers an address of the guest on one of our ports, until the next boot."""
        run(*self._ssh, "-Oforward", f"-L127.0.0.1:{port}:{inside}")

    def upload(self, program: Path, path: str) -> None:
        with program.open("rb") as file:
            subprocess.run([*self._ssh, f"cat >{path} && chmod +x {path}"], stdin=file, check=True)

    def copy_host_names(self) -> None:
        self.write("/etc/hosts", network.HOSTS.read_text())

    def inspect(self, container: str) -> Json:
        return dict(json.loads(self.shell(f"docker container inspect {container}"))[0])

    def logs(self) -> str:
        return self.shell("docker ps -a; for it in $(docker ps -aq); do echo $it; docker logs -n 30 $it 2>&1; done")


class Project:
    """A compose file in the guest, with its variables."""

    def __init__(self, machine: Machine, name: str, text: str, variables: dict[str, str]) -> None:
        self._machine, self._folder = machine, f"/srv/{name}"
        self._env = shlex.join(["env", *(f"{name}={value}" for name, value in variables.items())])
        machine.write(f"{self._folder}/compose.yaml", text)

    def override(self, services: Json) -> None:
        self._machine.write(f"{self._folder}/compose.override.yaml", json.dumps({"services": services}))

    def compose(self, arguments: str) -> str:
        return self._machine.shell(f"cd {self._folder}; {self._env} docker compose --progress plain {arguments}")

    def up(self, service: str = "") -> None:
        self.compose(f"up --detach --no-build --quiet-pull --remove-orphans {service}")

    def remove(self) -> None:
        self.compose("down --volumes")
