#!/usr/bin/env python3
"""Runs unmodified Patroni and PostgreSQL on Synod, with a password.

The primary must survive the death of Synod's leader, and the replica must take over after the death of the primary.
It needs root, because PostgreSQL runs as the user `postgres`. SYNOD_BINARY names the synod binary.
"""

import contextlib
import json
import os
import secrets
import shutil
import signal
import subprocess
import sys
import time
from dataclasses import dataclass
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1] / "support"))

from harness import clusters, tools
from harness.clusters import Cluster
from harness.tools import say, until

# Patroni's minimum. It requires loop_wait + 2 * retry_timeout <= ttl.
TTL_S = 20
# The user `postgres` may be unable to read another installation of Python.
PYTHON = "/usr/bin/python3"
POSTGRES = max(Path("/usr/lib/postgresql").glob("*/bin"), key=lambda path: float(path.parent.name))


@dataclass
class Database:
    """One Patroni and its PostgreSQL."""

    api_port: int
    port: int
    folder: Path
    patroni: "subprocess.Popen[bytes]"

    def has_role(self, role: str) -> bool:
        with contextlib.suppress(OSError):
            return bool(clusters.request(self.api_port, f"/{role}")["state"] == "running")
        return False

    def sql(self, statement: str) -> str | None:
        command = [POSTGRES / "psql", "-AtX", "-h", "127.0.0.1", "-p", self.port, "-U", "postgres", "-c", statement]
        result = subprocess.run([str(word) for word in command], check=False, capture_output=True, text=True)
        return result.stdout.strip() if result.returncode == 0 else None

    def kill(self) -> None:
        """Ends both programs at once, as a power failure would."""
        self.patroni.kill()
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            pid_file = self.folder / "postmaster.pid"
            postmaster = int(pid_file.read_text().split()[0])
            for pid in [postmaster, *tools.children(postmaster)]:
                os.kill(pid, signal.SIGKILL)
            pid_file.unlink()


def start(stack: contextlib.ExitStack, folder: Path, name: str, synod: Cluster, api_port: int) -> Database:
    api, address = f"127.0.0.1:{api_port}", f"127.0.0.1:{api_port + 1}"
    configuration = {
        "scope": "test",
        "name": name,
        "restapi": {"listen": api, "connect_address": api},
        "etcd3": {
            "hosts": [f"127.0.0.1:{port}" for port in synod.ports],
            "username": "root",
            "password": os.environ["SYNOD_HTTP_TOKEN"],
        },
        "bootstrap": {"dcs": {"ttl": TTL_S, "loop_wait": 2, "retry_timeout": 9}},
        "postgresql": {
            "listen": address,
            "connect_address": address,
            "data_dir": str(folder / name),
            "bin_dir": str(POSTGRES),
            "pgpass": str(folder / f"{name}.pgpass"),
            "pg_hba": ["host all all 127.0.0.1/32 trust", "host replication all 127.0.0.1/32 trust"],
            "authentication": {"superuser": {"username": "postgres"}, "replication": {"username": "replicator"}},
            "parameters": {"unix_socket_directories": str(folder)},
        },
    }
    path = folder / f"{name}.yaml"
    path.write_text(json.dumps(configuration))
    log = stack.enter_context((folder / f"{name}.log").open("wb"))
    command, environment = [folder / "venv/bin/patroni", path], {"HOME": str(folder), "PATH": os.defpath}
    process = tools.running(command, stdout=log, stderr=log, cwd=folder, env=environment, user="postgres")
    database = Database(api_port, api_port + 1, folder / name, stack.enter_context(process))
    stack.callback(database.kill)
    return database


def insert(database: Database) -> None:
    if database.sql("insert into writes default values") is None:
        sys.exit("The primary refused a write.")


def scenario(stack: contextlib.ExitStack, folder: Path, synod: Cluster) -> None:
    first_port = tools.free_ports(4)
    primary = start(stack, folder, "one", synod, first_port)
    until("the primary", lambda: primary.has_role("primary") and primary.sql("create table writes (id serial)"))
    replica = start(stack, folder, "two", synod, first_port + 2)
    until("the replica", lambda: replica.has_role("replica"))
    say("Patroni runs a primary and a replica.")

    leader = synod.leader()
    os.kill(synod.pids[synod.ports.index(leader)], signal.SIGKILL)
    # The primary's lease would have run out by then if Patroni could not renew it.
    writes, deadline = 0, time.monotonic() + 1.5 * TTL_S
    while time.monotonic() < deadline:
        insert(primary)
        writes += 1
        if not (primary.has_role("primary") and replica.has_role("replica")):
            sys.exit("The roles changed after Synod's leader was killed.")
        time.sleep(tools.POLL_S)
    if synod.leader() == leader:
        sys.exit("Synod has no new leader, so the wrong process was killed.")
    say(f"Synod's leader was killed. The primary kept its role for {1.5 * TTL_S:.0f} s and accepted {writes} writes.")

    until("replication", lambda: replica.sql("select count(*) from writes") == str(writes))
    primary.kill()
    killed = time.monotonic()
    until("the failover", lambda: replica.has_role("primary"))
    # Patroni reports the new role before PostgreSQL has finished the promotion.
    until("the end of recovery", lambda: replica.sql("select pg_is_in_recovery()") == "f")
    insert(replica)
    if replica.sql("select count(*) from writes") != str(writes + 1):
        sys.exit("The new primary has lost rows.")
    say(f"The primary was killed. The replica took over after {time.monotonic() - killed:.0f} s, with every row.")


def main() -> None:
    os.environ["SYNOD_HTTP_TOKEN"] = secrets.token_hex(16)
    with tools.scratch("patroni-") as folder:
        shutil.chown(folder, "postgres")
        subprocess.run([PYTHON, "-m", "venv", folder / "venv"], check=True)
        requirements = tools.ROOT / "tests/clients/patroni/requirements.txt"
        subprocess.run([folder / "venv/bin/pip", "install", "--quiet", "-r", requirements], check=True)
        with clusters.synod() as synod, contextlib.ExitStack() as stack:
            scenario(stack, folder, synod)


if __name__ == "__main__":
    main()
