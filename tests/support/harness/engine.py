"""Stands in for the private Docker engine of a whole application, and runs each service as a plain program.

`engine.py serve` takes the place of `dockerd-entrypoint.sh`, and any other call that of `docker`. Each service has its
own network, but reaches no other service. There are no health checks, dependencies or restarts.
"""

import contextlib
import ctypes
import json
import os
import re
import signal
import socket
import socketserver
import subprocess
import sys
import threading
from pathlib import Path
from typing import Any

SOCKET = "/run/synod/runner-only.sock"
FILE = Path("/run/synod/compose.yaml")
HERE = Path(__file__).parent
CLONE_NEWNET = 0x40000000
POSTGRES = str(HERE / "postgres-entrypoint")
# The entrypoint, the command and the stop signal of each image, by its name.
IMAGES = {
    "postgres": ([POSTGRES], ["postgres"], signal.SIGINT),
    "notes": ([sys.executable, "-IS", str(HERE / "notes.py")], [], signal.SIGTERM),
}


def interpolate(text: str, variables: dict[str, str]) -> str:
    def expand(match: re.Match[str]) -> str:
        name, rule, fallback = match.groups()
        if name is None:
            return "$"
        if rule == "?" and not variables.get(name):
            raise ValueError(f"required variable {name} is missing a value")
        return variables.get(name) or fallback or ""

    return re.sub(r"\$\$|\$\{(\w+)(?::([-?])([^}]*))?\}", expand, text)


def environment(service: dict[str, Any], variables: dict[str, str]) -> dict[str, str]:
    """A name without a value is passed on, if it is set."""
    own = service.get("environment", {})
    passed_on = {name: variables[name] for name, it in own.items() if it is None and name in variables}
    return passed_on | {name: interpolate(str(it), variables) for name, it in own.items() if it is not None}


def _copy(source: socket.socket, target: socket.socket) -> None:
    with contextlib.suppress(OSError):
        while data := source.recv(1 << 16):
            target.sendall(data)
    with contextlib.suppress(OSError):
        target.shutdown(socket.SHUT_WR)


def _publish(server: socket.socket, pid: int, port: int) -> None:
    def relay(client: socket.socket) -> None:
        with client, contextlib.suppress(OSError), open(f"/proc/{pid}/ns/net") as network:
            ctypes.CDLL(None).setns(network.fileno(), CLONE_NEWNET)
            with socket.create_connection(("127.0.0.1", port)) as service:
                for it in (client, service):
                    it.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                threading.Thread(target=_copy, args=[client, service], daemon=True).start()
                _copy(service, client)

    while True:
        threading.Thread(target=relay, args=[server.accept()[0]], daemon=True).start()


class Engine(socketserver.StreamRequestHandler):
    services: dict[str, tuple["subprocess.Popen[bytes]", int]] = {}  # noqa: RUF012 (one engine runs in each process)
    # The variables of each container.
    created: dict[str, dict[str, str]] = {}  # noqa: RUF012

    def handle(self) -> None:
        line = self.rfile.readline().decode()
        if line.startswith("GET"):
            self.rfile.readline()
            self.wfile.write(b"HTTP/1.0 200 OK\r\n\r\n" + json.dumps(self._get(line.split()[1])).encode())
        else:
            self._compose(*json.loads(line))
            self.wfile.write(b"done")

    def _get(self, path: str) -> object:
        match path.split("/")[1:]:
            case ["containers", name, "json"] if name not in self.services:
                labels = {"com.docker.compose.service": name}
                return {"Id": name, "State": {"Status": "created"}, "RestartCount": 0, "Config": {"Labels": labels}}
            case ["containers", name, "json"]:
                process = self.services[name][0]
                code = process.poll()
                state = {"Status": "running" if code is None else "exited", "ExitCode": code or 0, "Pid": process.pid}
                labels = {"com.docker.compose.service": name}
                return {"Id": name, "State": state, "RestartCount": 0, "Config": {"Labels": labels}}
            case ["containers", _]:
                return [{"Id": it} for it in self.created]
        return {}

    def _compose(self, words: list[str], variables: dict[str, str]) -> None:
        import yaml  # type: ignore[import-untyped]

        file = yaml.safe_load(FILE.read_text())
        for name, service in file["services"].items():
            if "config" in words:
                environment(service, variables)
            if "create" in words:
                self.created[name] = environment(service, variables)
            if {"up", "start"} & set(words) and name not in self.services and words[-1] == name:
                self._start(name, service, file.get("volumes", {}), self.created[name])
            if "stop" in words and name in self.services and words[-1] in ("stop", name):
                process, stop_signal = self.services.pop(name)
                process.send_signal(stop_signal)
                process.wait()
                for mount in service["volumes"]:
                    subprocess.run(["umount", "--lazy", mount["target"]], check=True)

    def _start(self, name: str, service: dict[str, Any], volumes: dict[str, Any], variables: dict[str, str]) -> None:
        entrypoint, command, stop_signal = IMAGES[service["image"].partition(":")[0]]
        for mount in service["volumes"]:
            Path(mount["target"]).mkdir(parents=True, exist_ok=True)
            folder = volumes[mount["source"]]["driver_opts"]["device"]
            subprocess.run(["mount", "--bind", folder, mount["target"]], check=True)
        programs = max(Path("/usr/lib/postgresql").glob("*/bin"), default="/bin")
        own = {"PATH": f"{os.environ['PATH']}:{programs}", "PGDATA": "/var/lib/postgresql/data"} | variables
        alone = ["unshare", "--net", "sh", "-ec", 'ip link set lo up; exec "$@"', "sh"]
        process = subprocess.Popen([*alone, *entrypoint, *service.get("command", command)], env=own, cwd="/")
        self.services[name] = process, stop_signal
        for port in service["ports"]:
            address, private, target = port.split(":")
            server = socket.create_server((address, int(private)))
            threading.Thread(target=_publish, args=[server, process.pid, int(target)], daemon=True).start()


def main(words: list[str]) -> int:
    if words[0] == "serve":
        Path("/var/lib/docker/synod/engine").mkdir(parents=True, exist_ok=True)
        Path(SOCKET).unlink(missing_ok=True)
        socketserver.UnixStreamServer(SOCKET, Engine).serve_forever()
    with socket.socket(socket.AF_UNIX) as engine:
        engine.connect(SOCKET)
        engine.sendall(json.dumps([words, dict(os.environ)]).encode() + b"\n")
        return 0 if engine.recv(4) else 1


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
