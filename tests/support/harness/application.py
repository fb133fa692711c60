"""Runs the outer file of a whole application without Docker, and describes the application `notes`. It needs root."""

import json
import os
import shlex
import socket
import sys
from pathlib import Path

from harness import engine
from harness.tools import SYNOD, Json

ENGINE = f"docker:29-dind@sha256:{'d' * 64}"
NOTES_PORT = 7000
NOTES = f"""services:
  notes:
    image: notes:1@sha256:{"e" * 64}
    environment: {{GREETING: "${{GREETING:?}}", VERSION: "1"}}
    ports: ["{NOTES_PORT}:{NOTES_PORT}"]
    volumes: ["data:/data"]
volumes:
  data:
x-synod:
  engine: {ENGINE}
  tls: [{NOTES_PORT}]
"""
ROOT_FILE_SYSTEM = """
mkdir -p /run/container && mount -t tmpfs -o mode=755 container /run/container && cd /run/container
share() {
  if [ -d "$1" ]; then mkdir -p ".$2"; else mkdir -p ".${2%/*}" && : > ".$2"; fi
  mount --rbind "$1" ".$2"
}
mkdir -p proc run var && mkdir -m 1777 tmp && ln -s ../run var/run && mount -t proc proc proc
for path in /bin /sbin /lib /lib64 /usr /etc /dev /sys; do [ ! -e $path ] || share $path $path; done
mount -t tmpfs none dev/shm && mount -t tmpfs none usr/local/sbin
program() { printf '#!/bin/sh\\nexec %s "$@"\\n' "$2" >"usr/local/sbin/$1" && chmod +x "usr/local/sbin/$1"; }
"""


def container(service: Json, variables: dict[str, str], disk: Path, agent: Path) -> tuple[list[str], dict[str, str]]:
    """The command and the environment of guard's container. Guard is the command's only child, and is process 1."""
    assert service["privileged"], "guard cannot run the engine"
    words = [engine.interpolate(it, variables) for it in service["entrypoint"]]
    lines = [["share", str(it), str(it)] for it in (Path(sys.base_prefix), engine.HERE.parents[1])]
    call = shlex.join([sys.executable, "-B", engine.__file__])
    lines += [["program", "docker", call], ["program", "dockerd-entrypoint.sh", f"{call} serve"]]
    for mount in service["volumes"]:
        source, target = mount.split(":")[:2] if isinstance(mount, str) else (mount["source"], mount["target"])
        if source == "/var/run/dstack.sock":
            source = str(agent)
        elif words[0].startswith(f"{target}/"):
            source, target = str(SYNOD), words[0]
        elif not source.startswith("/"):
            (disk / "volumes" / source).mkdir(parents=True, exist_ok=True)
            source = str(disk / "volumes" / source)
        lines.append(["share", source, target])
    script = ROOT_FILE_SYSTEM + "\n".join(map(shlex.join, [*lines, ["exec", "chroot", ".", *words]]))
    command = ["unshare", "--mount", "--pid", "--ipc", "--fork", "--kill-child", "sh", "-euc", script]
    return command, {"PATH": os.environ["PATH"]} | engine.environment(service, variables)


def ask_notes(note: str = "", timeout_s: float = 90) -> Json:
    """Adds a note through `synod connect`, if there is one."""
    with socket.create_connection(("127.0.0.1", NOTES_PORT), timeout_s) as server, server.makefile("rb") as answers:
        server.sendall(f"{note}\n".encode())
        if not (answer := answers.readline()):
            raise ConnectionResetError("the application has closed the connection")
        return dict(json.loads(answer))
