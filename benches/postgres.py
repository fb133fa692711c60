"""Runs one PostgreSQL server that syncs every commit, and loads it with transfers between 1,000 accounts."""

import contextlib
import os
import shutil
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import clusters
from harness.postgres import programs

TABLES = """
CREATE TABLE accounts (id int PRIMARY KEY, wh bigint NOT NULL CHECK (wh >= 0));
INSERT INTO accounts SELECT n, 100000 FROM generate_series(1, 1000) n;
CREATE TABLE trades (payer int, payee int, wh bigint, at timestamptz DEFAULT now());
CREATE FUNCTION transfer(a int, b int) RETURNS void LANGUAGE plpgsql AS $$ BEGIN
    UPDATE accounts SET wh = wh - 1 WHERE id = a;
    UPDATE accounts SET wh = wh + 1 WHERE id = b;
    INSERT INTO trades (payer, payee, wh) VALUES (a, b, 1);
END $$;
"""
# The lower account is locked first, so two transfers never deadlock.
ACCOUNTS = r"""\set a random(1, 999)
\set b random(:a + 1, 1000)
"""
TRANSACTION = """BEGIN;
UPDATE accounts SET wh = wh - 1 WHERE id = :a;
UPDATE accounts SET wh = wh + 1 WHERE id = :b;
INSERT INTO trades (payer, payee, wh) VALUES (:a, :b, 1);
END;
"""
# The same transfer in one round trip.
FUNCTION_CALL = "SELECT transfer(:a, :b);"


def version() -> str:
    return subprocess.check_output([programs() / "postgres", "--version"], text=True).strip()


def serves_client(pid: int) -> bool:
    """A process that has exited but is not reaped yet has no title."""
    title = Path(f"/proc/{pid}/cmdline").read_bytes()
    return not title or b"127.0.0.1" in title


@dataclass
class Server:
    pid: int
    port: int
    folder: Path

    def command(self, program: str, *words: object) -> list[str]:
        address = ["--host", "127.0.0.1", "--port", self.port, "--username", "postgres"]
        return [str(word) for word in (programs() / program, *address, *words)]

    def transfers(self, sql: str, clients: int, seconds: int) -> list[str]:
        """The pgbench command. It logs each transaction for `latencies_ms`."""
        script, prefix = self.folder / "transfer.sql", self.folder / "latencies"
        script.write_text(ACCOUNTS + sql)
        load = ["--client", clients, "--jobs", 2, "--time", seconds, "--protocol", "prepared", "--no-vacuum"]
        return self.command("pgbench", *load, "--file", script, "--log", "--log-prefix", prefix, "postgres")

    def latencies_ms(self) -> list[float]:
        lines = (line for log in self.folder.glob("latencies.*") for line in log.read_text().splitlines())
        return sorted(int(line.split()[2]) / 1000 for line in lines)

    def cpu_s(self) -> float:
        """Waits until no client is connected, because a process's time moves to its parent when it ends."""
        clusters.until("connections to end", lambda: not any(map(serves_client, clusters.children(self.pid))))
        return clusters.cpu_s(self.pid, with_reaped=True) + sum(map(clusters.cpu_s, clusters.children(self.pid)))

    def memory_mb(self) -> float:
        """The proportional set size of all its processes, which counts shared buffers once."""
        total_kb = 0
        for pid in (self.pid, *clusters.children(self.pid)):
            # A background worker may end at any time.
            with contextlib.suppress(OSError, IndexError):
                total_kb += int(Path(f"/proc/{pid}/smaps_rollup").read_text().partition("\nPss:")[2].split()[0])
        return total_kb * 1024 / 1e6


@contextlib.contextmanager
def server() -> Iterator[Server]:
    port = clusters.free_ports(1)
    with clusters.scratch("postgres-") as folder, (folder / "postgres.log").open("wb") as log:
        options: dict[str, Any] = {"cwd": "/", "stdout": log, "stderr": log}
        # PostgreSQL refuses to run as root.
        if os.geteuid() == 0:
            shutil.chown(folder, "postgres", "postgres")
            options |= {"user": "postgres", "group": "postgres", "extra_groups": []}
        data = folder / "data"
        initdb = [programs() / "initdb", "--auth", "trust", "--locale", "C", "--username", "postgres", "-D", data]
        subprocess.run([str(word) for word in initdb], check=True, **options)
        command = [programs() / "postgres", "-D", data, "-p", port, "-k", data, "-c", "listen_addresses=127.0.0.1"]
        with clusters.running(command, **options) as process:
            found = Server(process.pid, port, folder)
            clusters.until("PostgreSQL", lambda: subprocess.call(found.command("pg_isready", "--quiet")) == 0)
            subprocess.run(found.command("psql", "--quiet", "--command", TABLES), check=True)
            yield found
